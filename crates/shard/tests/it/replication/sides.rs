//! What a region gets of a strict limit while it is cut off.

use super::*;

pub(super) const NO_LINKS: fn(usize, usize) -> bool = |_, _| false;
const WITHOUT_REGION_2: fn(usize, usize) -> bool = |from, to| from != 2 && to != 2;

impl Peers {
    /// Changes the limit, as a caller's own does.
    pub(super) fn set_limit(&mut self, limit: Limit) {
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
                peers.rounds(100, NO_LINKS);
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
        peers.rounds(200, NO_LINKS);
        peers.check(0, 1);
        peers.rounds(20, NO_LINKS);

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
    for (is_up, caller, part) in [(NO_LINKS, 0, 300), (WITHOUT_REGION_2, 0, 600), (WITHOUT_REGION_2, 1, 600)]
    {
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

#[test]
fn the_survivors_share_one_side_if_only_some_have_a_lost_regions_last_charge() {
    for seed in 0..if is_nightly() { 2_000 } else { 60 } {
        let mut index = seeded_indices(seed);
        let (regions, limit) = (3 + index(2), yearly_limits(900)[index(4)].clone());
        let mut peers = Peers::new(regions, limit, Consistency::Strict);
        let (informed, caller, other_caller) =
            (1 + index(regions - 1), 1 + index(regions - 1), index(regions));
        let is_up = |from, to| from != 0 && to != 0;
        peers.check(0, 3);
        peers.round(|from, to| is_up(from, to) || (from, to) == (0, informed));
        peers.rounds([0, 30, 60, 200][index(4)], is_up);
        peers.check(other_caller, 1);

        peers.use_up(caller, is_up);

        let (admitted, part) = (peers.total() - 4, 900 * (regions as u64 - 1) / regions as u64);
        assert!((part - 10..=part).contains(&admitted), "seed {seed}: {admitted} of {part}");
    }
}

#[test]
fn a_late_credit_frees_no_newer_usage_of_a_side() {
    for (algorithm, credited_after) in [(Algorithm::SlidingLog, 780), (Algorithm::SlidingCounter, 1_150)] {
        for is_reset in [false, true] {
            let mut peers = Peers::new(2, limit(algorithm.clone(), 900, 60), Consistency::Strict);
            for _ in 0..20 {
                peers.check(0, 20);
                peers.round(|_, _| true);
            }
            peers.admitted.clear();
            peers.rounds(credited_after - 20, |_, _| true);
            if is_reset {
                peers.reset(0);
            } else {
                peers.perform(0, Operation::Refund, 400);
            }
            peers.rounds(40, NO_LINKS);
            peers.use_up(1, NO_LINKS);

            peers.rounds(20, |from, _| from == 0);

            for region in [1, 1, 0] {
                peers.use_up(region, NO_LINKS);
            }
            assert!(peers.is_within_limit(), "{algorithm:?}, {is_reset}: {}", peers.total());
        }
    }
}

#[test]
fn a_reset_within_a_side_reaches_its_other_member() {
    for limit in yearly_limits(900) {
        let mut peers = Peers::new(3, limit, Consistency::Strict);
        peers.use_up(0, |_, _| true);
        peers.perform(0, Operation::Refund, 3);
        peers.rounds(200, |_, _| true);
        peers.check(0, 1);
        peers.rounds(100, WITHOUT_REGION_2);
        peers.reset(0);
        peers.admitted.clear();

        peers.use_up(1, WITHOUT_REGION_2);

        assert!((590..=600).contains(&peers.total()), "{}: {:?}", peers.total(), peers.limit);
    }
}

#[test]
fn a_side_begins_under_its_counters_limit_although_a_node_lags_behind_the_rules() {
    let [old, ..] = yearly_limits(300);
    let [new, ..] = yearly_limits(900);
    let mut peers = Peers::new(3, new.clone(), Consistency::Strict);
    peers.version = RulesVersion(2);
    while peers.total() < 600 {
        peers.check(0, 10);
        peers.round(|_, _| true);
    }
    peers.rounds(400, |_, _| true);
    for (limit, version, cost) in [(old, 1, 1), (new, 2, 0)] {
        peers.set_limit(limit);
        peers.version = RulesVersion(version);
        peers.check(1, cost);
    }
    peers.round(|from, _| from == 1);
    peers.rounds(100, NO_LINKS);

    (0..3).for_each(|region| peers.use_up(region, NO_LINKS));

    assert!((890..=900).contains(&peers.total()), "{}", peers.total());
}

#[test]
fn a_refused_request_under_a_callers_limit_frees_nothing_of_a_side() {
    for (algorithm, lower) in algorithms(900).into_iter().zip(algorithms(400)) {
        let own = limit(algorithm.clone(), 900, YEAR);
        for (sent, cost) in [(limit(lower, 400, YEAR), 50), (limit(algorithm.clone(), 900, 2), 301)] {
            let mut peers = Peers::new(3, own.clone(), Consistency::Strict);
            (0..3).for_each(|region| peers.use_up(region, NO_LINKS));
            peers.set_limit(sent);
            peers.check(0, cost);
            peers.rounds(200, NO_LINKS);
            peers.set_limit(own.clone());

            peers.use_up(0, NO_LINKS);

            assert_eq!(peers.total(), 900, "{algorithm:?}");
        }
    }
}

#[test]
fn a_side_claims_under_a_callers_new_limit() {
    let shorter = algorithms(900).map(|algorithm| limit(algorithm, 900, 60));
    for (old, new) in yearly_limits(90).into_iter().cycle().zip(yearly_limits(900).into_iter().chain(shorter))
    {
        let mut peers = Peers::new(3, old, Consistency::Strict);
        peers.use_up(0, WITHOUT_REGION_2);
        peers.set_limit(new);

        peers.rounds(4, WITHOUT_REGION_2);
        for _ in 0..10 {
            peers.check(0, 400);
            peers.round(WITHOUT_REGION_2);
        }

        assert_eq!(peers.total(), 460, "{:?}", peers.limit);
    }
}

#[test]
fn a_used_up_side_refills_under_a_callers_shorter_period() {
    for (algorithm, refused_cost) in
        algorithms(900).into_iter().flat_map(|one| [(one.clone(), 0), (one, 400)])
    {
        let own = limit(algorithm.clone(), 900, YEAR);
        let mut peers = Peers::new(3, own.clone(), Consistency::Strict);
        peers.use_up(0, NO_LINKS);
        peers.admitted.clear();

        for _ in 0..200 {
            for (sent, cost) in [(own.clone(), refused_cost), (limit(algorithm.clone(), 900, 2), 100)] {
                peers.set_limit(sent);
                peers.check(0, cost);
            }
            peers.round(NO_LINKS);
        }

        assert!((700..=1_800).contains(&peers.total()), "{algorithm:?}, {refused_cost}: {}", peers.total());
    }
}

#[test]
fn a_stalled_frame_credits_no_later_window() {
    for algorithm in [Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingCounter] {
        for credit in [Operation::Refund, Operation::Settle { hold: 8, cost: 0 }] {
            let mut peers = Peers::new(2, limit(algorithm.clone(), 900, 60), Consistency::Strict);
            peers.pass(58_000);
            peers.reserve(0, 200);
            peers.rounds(10, |_, _| true);
            peers.pass(50);
            peers.perform(0, credit, 200);
            let stalled = std::mem::take(&mut peers.links[1]);
            peers.rounds(10, NO_LINKS);

            for round in 0..160 {
                if round == 60 {
                    peers.links[1].clone_from(&stalled);
                    peers.deliver(1);
                }
                peers.check(0, 10);
                peers.check(1, 10);
                peers.round(NO_LINKS);
            }

            assert!(peers.is_within_limit(), "{algorithm:?}, {credit:?}: {}", peers.total());
        }
    }
}

#[test]
fn a_stalled_frame_loses_no_credit() {
    for (algorithm, start_ms) in algorithms(900).into_iter().skip(1).zip([57_000, 9_000, 57_000]) {
        let mut peers = Peers::new(2, limit(algorithm, 900, 60), Consistency::Strict);
        peers.pass(start_ms);
        peers.check(0, 1);
        peers.rounds(10, |_, _| true);
        for operation in [Operation::Check, Operation::Refund] {
            peers.pass(50);
            peers.perform(0, operation, 200);
        }

        peers.pass(3_000);
        peers.rounds(4, |_, _| true);

        assert_eq!(peers.check(1, 0), peers.check(0, 0), "{:?}", peers.limit);
    }
}

#[test]
fn another_regions_refused_caller_frees_nothing_of_a_side() {
    for (algorithm, has_side) in
        algorithms(900).into_iter().flat_map(|one| [(one.clone(), false), (one, true)])
    {
        let own = limit(algorithm.clone(), 900, YEAR);
        let mut peers = Peers::new(3, own.clone(), Consistency::Strict);
        if has_side {
            (0..2).for_each(|region| peers.use_up(region, NO_LINKS));
        } else {
            while peers.total() < 600 {
                peers.check(0, 10);
                peers.round(|_, _| true);
            }
            peers.rounds(200, |_, _| true);
        }
        peers.set_limit(limit(algorithm.clone(), 900, 2));
        peers.check(2, 400);
        peers.rounds(100, |from, _| from == 2);
        peers.set_limit(own);

        (0..3).for_each(|region| peers.use_up(region, NO_LINKS));

        assert!(peers.total() <= 900, "{algorithm:?}, {has_side}: {}", peers.total());
    }
}

#[test]
fn the_survivors_share_one_side_if_only_one_has_a_lost_regions_last_acknowledgement() {
    for (uninformed, idle_rounds, caller) in
        [(1, 50, 0), (1, 50, 1), (1, 600, 0), (1, 600, 1), (0, 600, 0), (0, 2_000, 1)]
    {
        let mut peers = Peers::new(3, quota(900), Consistency::Strict);
        peers.check(0, 9);
        peers.rounds(10, |from, to| (from, to) != (2, uninformed));
        peers.rounds(idle_rounds, WITHOUT_REGION_2);

        peers.use_up(caller, WITHOUT_REGION_2);

        assert!((590..=609).contains(&peers.total()), "{} after {idle_rounds}", peers.total());
    }
}

#[test]
fn a_claim_is_written_off_for_the_period_of_its_callers_limit() {
    for (algorithm, sent) in algorithms(900).into_iter().zip(yearly_limits(600)) {
        let mut peers = Peers::new(3, limit(algorithm, 900, 20), Consistency::Strict);
        peers.check(0, 10);
        peers.rounds(4, |_, _| true);
        peers.set_limit(sent);
        peers.check(2, 360);
        peers.rounds(4, |_, _| true);
        peers.check(2, 360);
        peers.check(0, 220);
        assert_eq!(peers.total(), 370);
        peers.rounds(1_000, WITHOUT_REGION_2);

        [0, 2].into_iter().for_each(|region| peers.use_up(region, WITHOUT_REGION_2));

        assert!(peers.total() <= 10 + 600, "{}: {:?}", peers.total(), peers.limit);
    }
}

#[test]
fn a_region_that_misses_acknowledgements_piles_up_no_debt_while_it_is_idle() {
    let is_up = |from, to| (from, to) != (1, 2) && (from, to) != (2, 1);
    let mut peers = Peers::new(3, limit(Algorithm::TokenBucket { burst: 900 }, 900, 2), Consistency::Strict);
    for _ in 0..600 {
        peers.check(0, 5);
        peers.round(is_up);
    }
    let before = peers.total();

    peers.check(1, 5);

    assert_eq!(peers.total(), before + 5);
}

#[test]
fn a_peer_that_resumes_with_its_clock_behind_is_soon_redated() {
    let mut peers = Peers::new(2, limit(Algorithm::SlidingLog, 900, 2), Consistency::Strict);
    peers.check(1, 1);
    peers.rounds(40, |_, _| true);
    peers.pass(10_000);
    let mut remaining = 0;
    for _ in 0..30 {
        peers.at = peers.at.before(Nanos::from_secs(10));
        peers.check(1, 1);
        peers.pass(10_050);
        (0..peers.links[2].len()).for_each(|_| peers.deliver(2));
        remaining = peers.check(0, 0);
    }
    assert!(remaining < 885, "{remaining}");
}

#[test]
fn the_survivors_keep_one_side_under_sparse_requests() {
    for seed in 0..if is_nightly() { 8_000 } else { 200 } {
        let mut index = seeded_indices(seed);
        let (regions, seconds, gap) = (3 + index(3), [2, 60, YEAR][index(3)], [20, 100, 120, 160][index(4)]);
        let limit = limit(algorithms(900)[index(4)].clone(), 900, seconds);
        let mut peers = Peers::new(regions, limit, Consistency::Strict);
        let is_up = |from, to| from != 0 && to != 0;
        // Region 0 is lost just after a request, and only some get its last frames.
        peers.check(index(regions), 1);
        peers.rounds(index(3) as u64, |_, _| true);
        let informed = index(1 << regions);
        peers.round(|from, to| is_up(from, to) || informed >> to & 1 == 1);
        for _ in 0..10 {
            peers.rounds(gap + index(20) as u64, is_up);
            peers.check(1 + index(regions - 1), 1);
        }
        let (before, caller) = (peers.total(), 1 + index(regions - 1));
        let most_of_their_part = 900 * (regions as u64 - 1) / regions as u64 - 60;

        for _ in 0..120 {
            peers.round(is_up);
            peers.check(caller, if peers.total() == before { most_of_their_part } else { 0 });
        }

        assert!(peers.total() > before, "seed {seed}");
    }
}

#[test]
fn a_survivor_stays_on_its_side_for_a_charge_that_has_expired_on_its_way() {
    let limit = limit(Algorithm::FixedWindow(Window::Epoch), 900, 2);
    for windows in 2..6 {
        let mut peers = Peers::new(3, limit.clone(), Consistency::Strict);
        peers.check(0, 1);
        peers.rounds(19 + 40 * windows, WITHOUT_REGION_2);
        peers.check(0, 1);
        peers.rounds(90, WITHOUT_REGION_2);

        for _ in 0..120 {
            peers.check(0, if peers.total() == 2 { 500 } else { 0 });
            peers.round(WITHOUT_REGION_2);
        }

        assert_eq!(peers.total(), 502, "after {windows} windows");
    }
}

#[test]
fn a_shorter_period_does_not_free_a_claim_that_is_written_off_after_the_change() {
    for (old, new) in
        yearly_limits(900).into_iter().flat_map(|old| algorithms(900).map(|new| (old.clone(), new)))
    {
        for version in [1, 2] {
            let mut peers = Peers::new(3, old.clone(), Consistency::Strict);
            peers.pass(56_000);
            peers.check(2, 600);
            peers.rounds(4, |_, _| true);
            peers.check(0, 1);
            peers.check(1, 1);
            peers.rounds(50, NO_LINKS);
            peers.set_limit(limit(new.clone(), 900, 60));
            (peers.version, peers.since) = (RulesVersion(version), peers.at);
            peers.admitted.clear();
            // The claim is spent just after the next minute has begun.
            peers.rounds(8, NO_LINKS);
            peers.check(2, 600);
            peers.rounds(110, NO_LINKS);

            for region in [0, 1, 2].repeat(90) {
                peers.check(region, 10);
            }

            assert!(peers.is_within_limit(), "{old:?}, {new:?}, {version}: {}", peers.total());
        }
    }
}

#[test]
fn idle_survivors_stop_announcing_sides() {
    for seed in 0..if is_nightly() { 2_000 } else { 250 } {
        let mut index = seeded_indices(seed);
        let (regions, limit) = (4 + index(2), limit(algorithms(900)[index(4)].clone(), 900, 2));
        let mut peers = Peers::new(regions, limit, Consistency::Strict);
        let pass = |peers: &mut Peers, steps: usize, step_ms: u64, away: usize| {
            for _ in 0..steps {
                peers.pass(step_ms);
                peers.round(|from, to| ![from, to].iter().any(|region| [0, away].contains(region)));
            }
            peers.shards.iter().map(|(shard, _)| shard.replication().backlog()).sum::<usize>()
        };
        for _ in 0..4 {
            peers.check(index(regions), 1);
            pass(&mut peers, index(16), 150, index(regions));
            pass(&mut peers, index(40), 150, 0);
        }

        let [earlier, later] = [500, 200].map(|steps| pass(&mut peers, steps, 450, 0));

        assert_eq!(earlier, later, "seed {seed}");
    }
}
