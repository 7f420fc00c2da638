//! Changes of rules before and during a partition.

use leasehold_limit::{ConversionCause, Outstanding};

use super::sides::NO_LINKS;
use super::*;

impl Peers {
    fn change_rules(&mut self, limit: Limit) {
        self.set_limit(limit);
        (self.version, self.since) = (RulesVersion(2), self.at);
        self.admitted.clear();
    }
}

#[test]
fn an_idle_side_refills_at_a_new_rate_from_the_change_of_rules() {
    let bucket = |n| limit(Algorithm::TokenBucket { burst: 900 }, n, 3_600);
    for (old, new) in [(900, 9), (9, 900)] {
        let mut peers = Peers::new(3, bucket(old), Consistency::Strict);
        peers.use_up(0, NO_LINKS);
        peers.change_rules(bucket(new));
        peers.pass(1_180_000);

        peers.use_up(0, NO_LINKS);

        // A third of the rate, for a third of an hour.
        assert!(peers.total().abs_diff(new / 9) <= 1, "{} under {new}", peers.total());
    }
}

#[test]
fn a_longer_period_does_not_count_the_expired_usage_of_a_sides_log_again() {
    let log = |seconds| limit(Algorithm::SlidingLog, 900, seconds);
    let mut peers = Peers::new(3, log(100), Consistency::Strict);
    peers.check(0, 250);
    peers.rounds(1_200, NO_LINKS);
    peers.check(0, 10);
    assert_eq!(peers.total(), 260);
    peers.rounds(1_200, NO_LINKS);
    peers.change_rules(log(3_600));

    peers.use_up(0, NO_LINKS);

    assert_eq!(peers.total(), 900 / 3 - 10);
}

#[test]
fn a_side_in_debt_does_not_owe_the_usage_above_a_lowered_burst() {
    let bucket = |burst| limit(Algorithm::TokenBucket { burst }, 900, 3_600);
    let mut peers = Peers::new(3, bucket(900), Consistency::Strict);
    peers.use_up(0, NO_LINKS);
    peers.perform(0, Operation::Report, 10);
    peers.change_rules(bucket(90));
    peers.pass(600_000);

    peers.use_up(0, NO_LINKS);

    assert!(peers.total().abs_diff(90 / 3) <= 2, "{}", peers.total());
}

#[test]
fn sides_that_form_after_a_change_of_rules_share_what_the_counter_has_left() {
    for (old, new) in
        algorithms(900).into_iter().flat_map(|old| algorithms(900).map(|new| (old.clone(), new)))
    {
        let mut peers = Peers::new(3, limit(old.clone(), 900, 100), Consistency::Strict);
        for (costs, rounds) in [([100; 8].as_slice(), 20), (&[], 600), (&[10], 20)] {
            for &cost in costs {
                peers.check(0, cost);
                peers.rounds(10, |_, _| true);
            }
            peers.rounds(rounds, |_, _| true);
        }
        peers.change_rules(limit(new.clone(), 900, YEAR));
        peers.pass(if matches!(old, Algorithm::SlidingLog) { 75_000 } else { 40_000 });
        let left = peers.check(0, 0);

        // Such a cost waits for a claim, so it forms a side without storing the new limit.
        for region in 0..3 {
            peers.check(region, left / 2);
        }
        peers.rounds(60, NO_LINKS);
        (0..3).for_each(|region| peers.use_up(region, NO_LINKS));

        assert!(
            (left * 9 / 10..=left).contains(&peers.total()),
            "{old:?} to {new:?}: {} of {left}",
            peers.total()
        );
    }
}

/// Returns the first admission that one counter, charged with all earlier ones, would have refused.
fn overshoot_under_a_longer_period(seed: u64) -> Option<String> {
    let mut index = seeded_indices(seed);
    let (regions, algorithm) = (2 + index(3), algorithms(900)[index(4)].clone());
    let old = limit(algorithm.clone(), 900, 600);
    let new = limit(if index(2) == 0 { algorithm } else { algorithms(900)[index(4)].clone() }, 900, YEAR);
    let mut peers = Peers::new(regions, old.clone(), Consistency::Strict);
    let (mut exact, mut exact_limit, changes_in) = (old.fresh(), old, index(8));
    // A copy that refills fully under the old limit would lose usage, as any counter does.
    for _ in 0..4 {
        peers.check(0, 90);
        peers.rounds(4, |_, _| true);
    }
    for (at, cost) in peers.admitted.drain(..) {
        exact_limit.charge(&mut exact, at, cost);
    }
    for phase in 0..8 {
        if phase == changes_in {
            // A region cannot know of the change while it imports earlier usage, and would refill at the old rate until then.
            peers.heal();
            peers.change_rules(new.clone());
            new.convert(&exact_limit, ConversionCause::Rules, &mut exact, peers.at, Outstanding::NONE);
            exact_limit = new.clone();
        }
        peers.pass([0, 0, 3_000, 20_000][index(4)]);
        let (side, callers) = (index(1 << regions) * index(2), index(1 << regions));
        let cost_max = [5, 30, 300][index(3)];
        for _ in 0..index(100) {
            let region = index(regions);
            if callers >> region & 1 == 1 {
                peers.check(region, 1 + index(cost_max) as u64);
            }
            for (at, cost) in peers.admitted.drain(..) {
                if !exact_limit.acquire(&mut exact, at, TokenRequest::exactly(cost)).allowed {
                    return Some(format!("{cost} in phase {phase} of {exact:?}, under {exact_limit:?}"));
                }
            }
            peers.round(|from, to| (side >> from ^ side >> to) & 1 == 0);
        }
    }
    None
}

#[test]
fn a_strict_limit_holds_in_any_partition_after_its_period_has_grown() {
    for seed in 0..if is_nightly() { 5_000 } else { 150 } {
        assert_eq!(overshoot_under_a_longer_period(seed), None, "seed {seed}");
    }
}

#[test]
fn a_concurrent_charge_under_a_callers_former_burst_clips_no_usage() {
    let bucket = |n| limit(Algorithm::TokenBucket { burst: n }, n, YEAR);
    for (operation, first) in
        [Operation::Check, Operation::Report].into_iter().flat_map(|one| [(one, 0), (one, 1)])
    {
        let mut peers = Peers::new(3, bucket(10), Consistency::Eventual);
        peers.perform(0, operation, 1);
        peers.set_limit(bucket(100));
        peers.check(1, 30);
        peers.rounds(10, |from, _| from == first);
        peers.heal();
        assert_eq!([0, 1, 2].map(|region| peers.check(region, 0)), [69; 3], "{operation:?}, {first} first");
    }
}

#[test]
fn a_callers_lower_burst_clips_the_usage_that_its_region_has_seen() {
    let bucket = |n| limit(Algorithm::TokenBucket { burst: n }, n, YEAR);
    let mut peers = Peers::new(3, bucket(100), Consistency::Eventual);
    peers.check(1, 30);
    peers.rounds(10, |_, _| true);
    peers.set_limit(bucket(10));
    peers.perform(0, Operation::Report, 1);
    peers.heal();
    peers.set_limit(bucket(100));
    assert_eq!([0, 1, 2].map(|region| peers.check(region, 0)), [89; 3]);
}

#[test]
fn a_concurrent_rollback_under_a_callers_former_burst_clips_no_usage() {
    let bucket = |n| limit(Algorithm::TokenBucket { burst: n }, n, YEAR);
    let mut peers = Peers::new(3, bucket(10), Consistency::Eventual);
    let rollback = peers.check_in_vain(0, 1).expect("it is charged");
    peers.commit(0, rollback);
    peers.set_limit(bucket(100));
    peers.check(1, 30);
    peers.heal();
    assert_eq!([0, 1, 2].map(|region| peers.check(region, 0)), [70; 3]);
}

#[test]
fn peers_follow_a_callers_lower_burst_that_has_refilled_since_it_clipped() {
    let bucket = |n| limit(Algorithm::TokenBucket { burst: n }, n, 10);
    let mut peers = Peers::new(3, bucket(100), Consistency::Eventual);
    peers.check(1, 50);
    peers.rounds(30, |_, _| true);
    peers.set_limit(bucket(10));
    peers.check(0, 1);
    peers.rounds(80, |_, _| true);
    let left = [0, 1, 2].map(|region| peers.check(region, 0));
    assert!(left.iter().all(|&one| one.abs_diff(left[0]) <= 1 && one < 7), "{left:?}");
}
