//! A check that is retried on several sides of a partition, and rolled back on some.

use super::*;

const REPORTED: Key = Key { high: 2, low: 1 };
const HOLD: Key = hold_key(KEY, 8);

impl Peers {
    /// Reserves 100 tokens and reports 7 under one id. Returns the rollback that a router would send.
    fn attempt(&mut self, region: usize) -> Batch {
        self.pass(10);
        let spec = self.spec(Operation::Check);
        let limits = vec![spec.clone(), spec.hold(Nanos::from_secs(3_600)), self.spec(Operation::Report)];
        let demands = [(KEY, 0, 100), (HOLD, 1, 1), (REPORTED, 2, 7)].map(|(key, limit, cost)| Demand {
            key,
            limit,
            ask: TokenRequest::exactly(cost),
            shadow: false,
        });
        let acquire = Acquire { id: Some(ID), demands: demands.into(), remember_denial: true };
        self.commit(region, Batch { limits, commands: vec![Command::Acquire(acquire)], ..Batch::default() });
        let items = [(KEY, 100), (HOLD, 1), (HOLD, 0)].map(|(key, cost)| RefundItem {
            key,
            cost,
            charged_at: self.at,
        });
        let rollback = Refund { id: Refund::rollback_id(ID), items: items.into() };
        Batch { commands: vec![Command::Refund(rollback)], ..Batch::default() }
    }

    fn settle(&mut self, region: usize) {
        self.perform(region, Operation::Settle { hold: 8, cost: 30 }, 100);
    }

    /// Ends a partition, beginning with the frames of region `first`.
    fn heal_from(&mut self, first: usize) {
        self.round(|_, _| false);
        self.rounds(40, |from, _| from == first);
        self.heal();
    }

    fn used(&mut self, key: Key) -> [u64; 3] {
        self.key = key;
        let used = [0, 1, 2].map(|region| self.limit.n() - self.check(region, 0));
        self.key = KEY;
        used
    }
}

#[test]
fn a_retried_check_is_charged_once_unless_every_attempt_is_rolled_back() {
    for algorithm in [Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog] {
        for (rolled_back, first) in (0..8).flat_map(|set| [0, 1, 2].map(|first| (set, first))) {
            let mut peers = Peers::new(3, limit(algorithm.clone(), 900, YEAR), Consistency::Eventual);
            let case = format!("{algorithm:?}, rolled back in {rolled_back:03b}, healed from {first}");
            for region in 0..3 {
                let rollback = peers.attempt(region);
                if rolled_back >> region & 1 == 1 {
                    peers.commit(region, rollback);
                }
                // A new leader.
                peers.shards[region].1 = Streams::default();
            }
            peers.heal_from(first);
            let is_admitted = u64::from(rolled_back != 0b111);
            assert_eq!(peers.used(KEY), [100 * is_admitted; 3], "{case}");
            assert_eq!(peers.used(REPORTED), [7; 3], "{case}");
            peers.settle(first);
            peers.heal();
            assert_eq!(peers.used(KEY), [30 * is_admitted; 3], "{case}");
        }
    }
}

#[test]
fn a_rollback_counts_behind_more_than_a_frame_of_events() {
    let mut peers = Peers::new(3, quota(9_000), Consistency::Eventual);
    let rollback = peers.attempt(0);
    for _ in 0..1_100 {
        peers.check(0, 1);
    }
    peers.commit(0, rollback);
    peers.attempt(1);
    peers.heal_from(0);
    assert_eq!(peers.used(KEY), [1_200; 3]);
}

#[test]
fn a_retry_can_be_rolled_back_after_it_has_met_an_attempt_that_was() {
    let mut peers = Peers::new(3, quota(900), Consistency::Eventual);
    let [first, second] = [0, 1].map(|region| peers.attempt(region));
    peers.commit(0, first);
    peers.heal_from(0);
    peers.commit(1, second);
    peers.heal();
    assert_eq!((peers.used(KEY), peers.used(REPORTED)), ([0; 3], [7; 3]));
}

#[test]
fn a_reservation_that_is_settled_before_its_rollback_counts_once() {
    let mut peers = Peers::new(3, quota(900), Consistency::Eventual);
    let rollback = peers.attempt(0);
    peers.settle(0);
    peers.commit(0, rollback);
    peers.attempt(1);
    peers.heal_from(0);
    assert_eq!(peers.used(KEY), [30; 3]);
}

#[test]
fn a_retry_that_is_settled_during_the_partition_stays_settled() {
    for first in 0..3 {
        let mut peers = Peers::new(3, quota(900), Consistency::Eventual);
        let [rollback, _] = [0, 1].map(|region| peers.attempt(region));
        peers.commit(0, rollback);
        peers.settle(1);
        peers.heal_from(first);
        peers.settle(first);
        peers.heal();
        assert_eq!(peers.used(KEY), [30; 3], "healed from {first}");
    }
}
