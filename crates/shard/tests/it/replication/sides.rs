//! What a region gets of a strict limit while it is cut off.

use super::*;

impl Peers {
    /// Changes the limit, as a caller's own does.
    fn set_limit(&mut self, limit: Limit) {
        self.limit = limit.with_region_copy(self.limit.region_copy().expect("a copy"));
    }

    fn would_admit(&self, region: usize, cost: u64) -> bool {
        let demands =
            vec![Demand { key: self.key, limit: 0, ask: TokenRequest::exactly(cost), shadow: false }];
        let acquire = Acquire { demands, ..Acquire::default() };
        let reply = self.shards[region].0.preview(&[self.spec(Operation::Check)], &acquire, self.at);
        matches!(reply, Reply::Acquired(acquired) if acquired.admitted)
    }
}

#[test]
fn a_side_decides_the_first_request_under_a_new_limit_by_that_limit() {
    for (old, new, cost, admitted) in
        [(900, 300, 290, 0), (900, 4, 1, 0), (900, 300, 90, 3), (300, 900, 290, 3)]
    {
        for (old, new) in yearly_limits(old).into_iter().zip(yearly_limits(new)) {
            let mut peers = Peers::new(3, old, Consistency::Strict);
            let check_everywhere = |peers: &mut Peers, cost| {
                for region in 0..3 {
                    peers.check(region, cost);
                }
                peers.rounds(100, |_, _| false);
            };
            check_everywhere(&mut peers, 1);
            peers.set_limit(new);

            check_everywhere(&mut peers, cost);

            assert_eq!(peers.total(), 3 + admitted * cost, "{cost} of {:?}", peers.limit);
        }
    }
}

#[test]
fn a_backlog_withdraws_no_claim_ahead_of_the_charge_that_spent_it() {
    // One of these ends a frame between the counter's two events.
    for others in 9_214..9_217 {
        let mut peers = Peers::new(2, quota(900), Consistency::Strict);
        let (key, strict) = (Key { high: 1 << 40, low: 1 }, peers.limit.clone());
        peers.key = key;
        peers.check(0, 600);
        peers.rounds(4, |_, _| true);
        let eventual = RegionCopy::new(0, 2, Consistency::Eventual).expect("a region");
        peers.limit = quota(900).with_region_copy(eventual);
        for high in 0..others {
            peers.key = Key { high, low: 1 };
            peers.perform(0, Operation::Report, 1);
        }
        (peers.key, peers.limit) = (key, strict);
        peers.check(0, 600);
        peers.rounds(200, |_, _| false);
        peers.check(0, 1);
        peers.rounds(20, |_, _| false);

        // A check would start a side, so the other region asks only once it seems to have room.
        for _ in 0..80 {
            peers.round(|_, _| true);
            if peers.would_admit(1, 450) {
                peers.check(1, 450);
            }
        }

        assert_eq!((peers.total(), peers.check(1, 0)), (601, 299), "behind {others} other events");
    }
}

#[test]
fn checks_that_are_rolled_back_as_a_partition_begins_take_nothing_from_a_side() {
    let alone: fn(usize, usize) -> bool = |_, _| false;
    let in_a_pair: fn(usize, usize) -> bool = |from, to| from != 2 && to != 2;
    for (is_up, caller, part) in [(alone, 0, 300), (in_a_pair, 0, 600), (in_a_pair, 1, 600)] {
        for (limit, (checks, cost)) in yearly_limits(900).into_iter().zip([(1, 300), (30, 20)].repeat(2)) {
            let mut peers = Peers::new(3, limit, Consistency::Strict);
            for _ in 0..checks {
                let rollback = peers.check_in_vain(0, cost).expect("a charge");
                peers.round(is_up);
                peers.commit(0, rollback);
            }
            peers.rounds(300, is_up);

            peers.use_up(caller, is_up);

            // A bucket does not get back the fraction of a token that it has refilled.
            assert!((part - 1..=part).contains(&peers.total()), "{}: {:?}", peers.total(), peers.limit);
        }
    }
}
