//! Lockouts that cross a rollback or settlement between regions.

use super::*;

const HOUR: Nanos = Nanos::from_secs(3_600);

/// A reservation, which its own region rolls back or settles.
#[derive(Clone, Copy)]
struct Open {
    region: usize,
    tokens: u64,
    hold: u64,
    charged_at: Stamp,
}

/// Runs `test` in three regions that allow 10 tokens, under each algorithm.
fn under_each_algorithm(test: impl Fn(&mut Peers)) {
    for algorithm in [
        Algorithm::FixedWindow(Window::Epoch),
        Algorithm::SlidingLog,
        Algorithm::SlidingCounter,
        Algorithm::TokenBucket { burst: 10 },
    ] {
        test(&mut Peers::new(3, limit(algorithm, 10, YEAR).with_block_for(HOUR), Consistency::Eventual));
    }
}

impl Peers {
    /// Takes a millisecond, and names the region's copy in the limit, as a planner does.
    fn enter(&mut self, region: usize) {
        let copy = RegionCopy::new(region.try_into().expect("few"), 3, Consistency::Eventual);
        self.limit = self.limit.clone().with_region_copy(copy.expect("a region"));
        self.pass(1);
    }

    fn open(&mut self, region: usize, tokens: u64) -> Open {
        self.enter(region);
        let hold = self.at.0;
        self.reserve_under(hold, region, tokens);
        Open { region, tokens, hold, charged_at: self.at }
    }

    /// Settles for `cost`, or else rolls back.
    fn close(&mut self, Open { region, tokens, hold, charged_at }: Open, cost: Option<u64>) {
        self.enter(region);
        if let Some(cost) = cost {
            self.perform(region, Operation::Settle { hold, cost }, tokens);
        } else {
            let id = Refund::rollback_id(RequestId { seq: hold, ..ID });
            let items = vec![RefundItem { key: KEY, cost: tokens, charged_at }];
            self.commit(
                region,
                Batch { commands: vec![Command::Refund(Refund { id, items })], ..Batch::default() },
            );
        }
    }

    #[track_caller]
    fn lock(&mut self, region: usize, cost: u64) {
        self.enter(region);
        self.check(region, cost);
        assert!(self.is_locked(region), "{:?}", self.limit);
    }

    fn is_locked(&self, region: usize) -> bool {
        let demands = vec![Demand { key: KEY, limit: 0, ask: TokenRequest::PEEK, shadow: false }];
        let acquire = Acquire { demands, ..Acquire::default() };
        let reply = self.shards[region].0.preview(&[self.spec(Operation::Inspect)], &acquire, self.at);
        let Reply::Acquired(acquired) = reply else { panic!("{reply:?}") };
        acquired.decisions[0].next_unit_after > Nanos::ZERO
    }

    /// Delivers on these links only, for long enough to resend what was lost.
    fn connect(&mut self, links: &[(usize, usize)]) {
        self.rounds(40, |from, to| links.contains(&(from, to)));
    }

    #[track_caller]
    fn assert_locked_once_healed(&mut self, expected: bool) {
        self.heal();
        assert_eq!([0, 1, 2].map(|region| self.is_locked(region)), [expected; 3], "{:?}", self.limit);
    }
}

#[test]
fn a_lockout_ends_if_the_credit_that_crosses_it_returns_enough() {
    for (cost, stays) in [(None, false), (Some(6), false), (Some(7), true)] {
        for first in [&[(0, 1), (0, 2)][..], &[(1, 0), (1, 2)], &[(1, 0), (0, 2)]] {
            under_each_algorithm(|peers| {
                let open = peers.open(0, 10);
                peers.heal();
                peers.close(open, cost);
                peers.lock(1, 4);
                peers.connect(first);
                peers.assert_locked_once_healed(stays);
            });
        }
    }
}

#[test]
fn a_lockout_ends_although_the_rollback_arrives_after_its_window() {
    let limit = limit(Algorithm::FixedWindow(Window::Epoch), 10, 10).with_block_for(HOUR);
    let mut peers = Peers::new(3, limit, Consistency::Eventual);
    let open = peers.open(0, 10);
    peers.heal();
    peers.close(open, None);
    peers.lock(1, 1);
    peers.partition(10_000);
    peers.assert_locked_once_healed(false);
}

#[test]
fn each_settlement_counts_once_whether_or_not_it_crosses_the_lockout() {
    for crossing in 0..=2 {
        for (cost, stays) in [(3, false), (4, true)] {
            under_each_algorithm(|peers| {
                let settlements = [(peers.open(0, 5), 3), (peers.open(2, 5), cost)];
                peers.heal();
                peers.lock(1, 4);
                for (index, (open, cost)) in settlements.into_iter().enumerate() {
                    if index == crossing {
                        peers.heal();
                    }
                    peers.close(open, Some(cost));
                }
                peers.assert_locked_once_healed(stays);
            });
        }
    }
}

#[test]
fn a_lockout_stays_if_a_crossing_settlement_takes_what_another_returns() {
    for (higher, stays) in [(7, false), (8, true)] {
        under_each_algorithm(|peers| {
            let (first, second) = (peers.open(0, 5), peers.open(0, 5));
            peers.heal();
            peers.lock(1, 2);
            peers.close(first, Some(higher));
            peers.close(second, Some(1));
            peers.assert_locked_once_healed(stays);
        });
    }
}

#[test]
fn a_lockout_stays_if_it_had_not_counted_the_charge_that_is_credited() {
    for (cost, is_reset) in [None, Some(0)].into_iter().flat_map(|cost| [(cost, false), (cost, true)]) {
        under_each_algorithm(|peers| {
            let open = peers.open(0, 5);
            if is_reset {
                peers.heal();
                peers.reset(1);
            }
            peers.open(1, 10);
            peers.lock(1, 1);
            peers.close(open, cost);
            peers.assert_locked_once_healed(true);
        });
    }
}

#[test]
fn a_lockout_stays_if_the_credit_preceded_it_and_reaches_a_third_region_later() {
    under_each_algorithm(|peers| {
        let open = peers.open(0, 10);
        peers.heal();
        peers.close(open, Some(6));
        peers.connect(&[(0, 1)]);
        peers.lock(1, 5);
        peers.connect(&[(1, 2)]);
        peers.assert_locked_once_healed(true);
    });
}

#[test]
fn the_end_of_a_lockout_spares_a_later_one_of_another_region() {
    under_each_algorithm(|peers| {
        let open = peers.open(0, 10);
        peers.heal();
        peers.lock(1, 1);
        peers.close(open, None);
        peers.open(0, 10);
        peers.lock(0, 1);
        peers.connect(&[(0, 1)]);
        peers.assert_locked_once_healed(true);
    });
}

#[test]
fn a_rollback_ends_the_lockouts_that_its_charge_caused_in_several_regions() {
    for order in [[0, 1, 2], [1, 0, 2], [2, 1, 0]] {
        for first in 0..3 {
            under_each_algorithm(|peers| {
                let open = peers.open(0, 10);
                peers.heal();
                order.into_iter().for_each(|region| peers.lock(region, 1));
                peers.close(open, None);
                peers.connect(&[0, 1, 2].map(|to| (first, to)));
                peers.assert_locked_once_healed(false);
            });
        }
    }
}

#[test]
fn a_lockout_ends_in_a_region_that_hears_of_its_end_first() {
    for is_reset in [false, true] {
        under_each_algorithm(|peers| {
            let open = peers.open(0, 10);
            peers.heal();
            peers.lock(1, 1);
            peers.connect(&[(1, 0), (0, 1)]);
            if is_reset {
                peers.reset(0);
            } else {
                peers.close(open, None);
            }
            peers.connect(&[(0, 2)]);
            peers.assert_locked_once_healed(false);
        });
    }
}

#[test]
fn a_lockout_ends_if_its_charge_was_the_first_under_a_new_limit() {
    for region in [0, 1] {
        let mut peers = Peers::new(3, quota(20).with_block_for(HOUR), Consistency::Eventual);
        peers.open(0, 5);
        peers.heal();
        peers.limit = quota(10).with_block_for(HOUR);
        let open = peers.open(0, 5);
        peers.round(|_, _| true);
        peers.lock(region, 1);
        peers.close(open, None);
        peers.assert_locked_once_healed(false);
    }
}

#[test]
fn regions_agree_on_a_lockout_after_any_schedule() {
    for seed in 0..if is_nightly() { 40_000_u64 } else { 1_000 } {
        let mut below = seeded_draws(seed);
        let index = |n: u64| usize::try_from(n).expect("small");
        let mut peers = Peers::new(3, quota(10).with_block_for(HOUR), Consistency::Eventual);
        let mut open = vec![peers.open(index(below(3)), 5), peers.open(index(below(3)), 5)];
        peers.rounds(3, |_, _| true);
        for _ in 0..16 {
            let (region, to) = (index(below(3)), index(below(3)));
            peers.enter(region);
            match below(20) {
                0 => peers.reset(region),
                1..5 => drop(peers.check(region, 1 + below(6))),
                5..9 if !open.is_empty() => peers.close(open.remove(0), below(10).checked_sub(2)),
                _ => peers.connect(&[(region, to)]),
            }
        }
        peers.heal();
        let locked = [0, 1, 2].map(|region| peers.is_locked(region));
        assert_eq!(locked, [locked[0]; 3], "seed {seed}");
    }
}

#[test]
fn a_late_unlock_spares_the_next_lockout() {
    under_each_algorithm(|peers| {
        let open = peers.open(0, 10);
        peers.heal();
        peers.lock(1, 1);
        peers.heal();
        peers.close(open, Some(8));
        peers.connect(&[(0, 1), (1, 0)]);
        peers.lock(1, 5);
        peers.connect(&[(1, 2)]);
        peers.assert_locked_once_healed(true);
    });
}

#[test]
fn a_refund_in_another_region_ends_only_a_lockout_that_began_after_it() {
    for (refunded, is_before, stays) in [(4, true, false), (3, true, true), (4, false, true)] {
        under_each_algorithm(|peers| {
            peers.open(0, 10);
            peers.heal();
            if !is_before {
                peers.lock(1, 4);
            }
            peers.enter(0);
            peers.perform(0, Operation::Refund, refunded);
            if is_before {
                peers.lock(1, 4);
            }
            peers.assert_locked_once_healed(stays);
        });
    }
}

#[test]
fn a_reset_ends_the_lockout_of_a_region_whose_clock_is_ahead() {
    under_each_algorithm(|peers| {
        peers.open(0, 10);
        peers.heal();
        let now = peers.at;
        peers.pass(1_900);
        peers.lock(1, 1);
        peers.at = now;
        peers.rounds(20, |_, _| true);
        assert!(peers.is_locked(0));
        peers.reset(0);
        peers.assert_locked_once_healed(false);
    });
}

#[test]
fn a_sliding_counters_earlier_window_shortens_a_lockout_only_by_its_weight() {
    for (refused, true_cost, is_locked) in [(5, Some(5), true), (5, None, true), (1, Some(5), false)] {
        for region in [0, 1] {
            let limit = limit(Algorithm::SlidingCounter, 10, 100).with_block_for(HOUR);
            let mut peers = Peers::new(3, limit, Consistency::Eventual);
            let reservation = peers.open(0, 10);
            peers.heal();
            // The reservation now counts as two tokens.
            peers.at = Stamp::ZERO.after(Nanos::from_secs(178));
            peers.enter(region);
            peers.check(region, 8);
            peers.lock(region, refused);

            peers.close(reservation, true_cost);

            peers.assert_locked_once_healed(is_locked);
        }
    }
}
