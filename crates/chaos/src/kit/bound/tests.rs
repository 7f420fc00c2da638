//! Tests the search for intervals that admit more than a burst plus its refill, against brute force and faulty servers.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

const SECOND: u64 = 1_000_000_000;

fn admission(invoked: u64, returned: u64, cost: u64) -> Operation {
    Operation { invoked, returned, cost }
}

/// The worst excess in an interval shorter than `length`, by trying every pair of a request and a response.
/// `ticks` is the bound in fractions of a token.
fn brute_force_excess(operations: &[Operation], ticks: Ticks, length: u64) -> Option<i128> {
    let pairs = operations.iter().flat_map(|s| operations.iter().map(|t| (s.invoked, t.returned)));
    let beyond = pairs.filter(|(from, to)| from <= to && to - from < length).map(|(from, to)| {
        let admitted = i128::from(charged_within(operations, from, to)) * ticks.per_unit;
        admitted - ticks.burst - i128::from(to - from) * ticks.per_ns
    });
    let beyond = beyond.max().filter(|beyond| *beyond > 0)?;
    Some((beyond + ticks.per_unit - 1) / ticks.per_unit)
}

/// The admissions of a bucket of `units` a second that forgets `forgotten` tokens of usage halfway through.
fn served(rng: &mut SmallRng, units: u64, checks: u64, forgotten: u64) -> Vec<Operation> {
    let (mut now, mut level, mut operations) = (SECOND, 0u64, Vec::new());
    let per_unit = SECOND / units;
    for check in 0..checks {
        // Demand is three times the rate.
        let step = rng.random_range(0..2 * per_unit / 3);
        (now, level) = (now + step, level.saturating_sub(step));
        if check == checks / 2 {
            level = level.saturating_sub(forgotten * per_unit);
        }
        let cost = rng.random_range(1..3);
        if level + cost * per_unit > units * per_unit {
            continue;
        }
        level += cost * per_unit;
        // The server charges at `now`. The tester sees only the request and the response.
        operations.push(admission(
            now - rng.random_range(0..3_000_000),
            now + rng.random_range(0..3_000_000),
            cost,
        ));
    }
    operations
}

#[track_caller]
fn check(operations: &[Operation], bound: Bound, beyond: Option<u64>) {
    assert_eq!(worst_excess(operations, bound).map(|excess| excess.beyond), beyond);
}

#[test]
fn exactly_the_bound_is_no_excess_and_one_more_is() {
    let bound = Bound::bucket(10, Duration::from_secs(1));
    check(&[], bound, None);
    check(&[admission(5, 5, 10)], bound, None);
    check(&[admission(5, 5, 11)], bound, Some(1));
    check(&[admission(5, 5, 10), admission(5 + SECOND, 5 + SECOND, 10)], bound, None);
    check(&[admission(5, 5, 10), admission(5 + SECOND - 1, 5 + SECOND - 1, 10)], bound, Some(1));
    // A server clock that is one millionth fast makes up for the missing nanosecond.
    let drifting = Bound { fast_ppm: 1, ..bound };
    check(&[admission(5, 5, 10), admission(5 + SECOND - 1, 5 + SECOND - 1, 10)], drifting, None);
}

#[test]
fn a_charge_that_may_lie_outside_an_interval_does_not_count() {
    let bound = Bound::bucket(10, Duration::from_secs(1));
    check(&[admission(0, 2 * SECOND, 10), admission(SECOND, SECOND, 10)], bound, None);
    check(&[admission(SECOND - 1, SECOND + 1, 10), admission(SECOND, SECOND, 10)], bound, Some(10));
}

#[test]
fn the_worst_interval_is_named() {
    let bound = Bound::bucket(2, Duration::from_secs(1));
    let operations = [
        admission(0, 1, 2),
        admission(10 * SECOND, 10 * SECOND + 5, 2),
        admission(10 * SECOND + 2, 10 * SECOND + 9, 3),
    ];
    let excess = worst_excess(&operations, bound).expect("5 units in 9 ns");
    assert_eq!((excess.from, excess.to, excess.admitted), (10 * SECOND, 10 * SECOND + 9, 5));
    assert_eq!(excess.beyond, 3);
    assert!(excess.to_string().starts_with("5 tokens admitted within 9ns"), "{excess}");
}

#[test]
fn the_interval_search_agrees_with_brute_force() {
    for seed in 0..400 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let bound = Bound {
            burst: rng.random_range(0..20),
            units: rng.random_range(0..20),
            period: Duration::from_nanos(rng.random_range(1..100)),
            fast_ppm: rng.random_range(0..3) * 1_000,
            over_ppm: rng.random_range(0..3) * 250_000,
        };
        let length = rng.random_range(1..200);
        let operations: Vec<Operation> = (0..rng.random_range(0..60))
            .map(|_| {
                let invoked = rng.random_range(0..200);
                admission(invoked, invoked + rng.random_range(0..40), rng.random_range(0..5))
            })
            .collect();
        let without_refill = Ticks { per_unit: 1, burst: i128::from(bound.burst), per_ns: 0 };
        let found = [
            (worst_excess(&operations, bound), brute_force_excess(&operations, bound.ticks(), u64::MAX)),
            (
                worst_span(&operations, bound.burst, Duration::from_nanos(length)),
                brute_force_excess(&operations, without_refill, length),
            ),
        ];
        for (found, expected) in found {
            assert_eq!(found.map(|found| i128::from(found.beyond)), expected, "seed {seed}");
            if let Some(found) = found {
                assert_eq!(found.admitted, charged_within(&operations, found.from, found.to), "seed {seed}");
            }
        }
    }
}

#[test]
fn declared_overshoot_is_no_excess() {
    let max_overshoot_ppm = 250_000;
    let bound = Bound { over_ppm: max_overshoot_ppm, ..Bound::bucket(10, Duration::from_secs(1)) };
    check(&[admission(5, 5, 12), admission(5 + SECOND / 25, 5 + SECOND / 25, 1)], bound, None);
    check(&[admission(5, 5, 12), admission(5 + SECOND / 25 - 1, 5 + SECOND / 25 - 1, 1)], bound, Some(1));
}

#[test]
fn worst_span_bounds_only_intervals_shorter_than_its_length() {
    let twice = |apart| [admission(0, 0, 10), admission(apart, apart, 1)];
    assert_eq!(worst_span(&twice(SECOND), 10, Duration::from_secs(1)), None);
    let excess =
        worst_span(&twice(SECOND - 1), 10, Duration::from_secs(1)).expect("11 in less than a second");
    assert_eq!((excess.beyond, excess.admitted, excess.from, excess.to), (1, 11, 0, SECOND - 1));
}

#[test]
fn usage_is_reported_for_each_response() {
    let bound = Bound::bucket(10, Duration::from_secs(1));
    let operations =
        [admission(0, 0, 7), admission(SECOND / 2, SECOND / 2, 5), admission(9 * SECOND, 9 * SECOND, 1)];
    assert_eq!(burst_levels(&operations, bound), [(0, 7), (SECOND / 2, 7), (9 * SECOND, 1)]);
}

#[test]
fn the_loosest_of_two_bounds_has_the_burst_of_one_and_the_rate_of_the_other() {
    let slow = Bound { burst: 100, ..Bound::bucket(10, Duration::from_secs(10)) };
    let fast = Bound::bucket(5, Duration::from_secs(1));
    let loosest = Bound { burst: 100, ..fast };
    assert_eq!((slow.loosest(fast), fast.loosest(slow)), (loosest, loosest));
}

#[test]
fn a_correct_server_shows_no_excess() {
    for seed in 0..50 {
        let operations = served(&mut SmallRng::seed_from_u64(seed), 100, 2_000, 0);
        let found = worst_excess(&operations, Bound::bucket(100, Duration::from_secs(1)));
        assert_eq!(found, None, "seed {seed}");
    }
}

/// As when a failover loses what the former leader had taken.
#[test]
fn a_server_that_forgets_a_few_charges_is_found_out() {
    for seed in 0..50 {
        let operations = served(&mut SmallRng::seed_from_u64(seed), 100, 2_000, 5);
        let found = worst_excess(&operations, Bound::bucket(100, Duration::from_secs(1)));
        // The uncertain timing can hide a token or two.
        assert!(found.is_some_and(|excess| excess.beyond >= 2), "seed {seed}: {found:?}");
    }
}

#[test]
fn a_long_recording_is_checked_in_seconds() {
    let operations = served(&mut SmallRng::seed_from_u64(1), 10_000, 600_000, 0);
    assert!(operations.len() > 100_000, "{}", operations.len());
    check(&operations, Bound::bucket(10_000, Duration::from_secs(1)), None);
}
