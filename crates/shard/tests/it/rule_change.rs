//! Limit changes on counters that are in use.

use leasehold_limit::{Algorithm, Operation, RetryAfter, Window};
use leasehold_shard::{Entry, Reply, Snapshot, Streams, Topology};

use super::*;

fn version(version: u64, spec: LimitSpec) -> LimitSpec {
    LimitSpec { version: RulesVersion(version), ..spec }
}

/// A token bucket of 10 that refills `n` in `period`.
fn rate(n: u64, period: Nanos) -> LimitSpec {
    let limit = Limit::new(Algorithm::TokenBucket { burst: 10 }, n, period).expect("valid");
    LimitSpec { limit, ..bucket(1) }
}

/// 6 of 10 are taken under version 1; index 1 holds `other`.
fn six_of_ten(other: LimitSpec) -> Bench {
    let mut bench = Bench::new([bucket(10), other]);
    bench.acquire(secs(0), [take(1, 6)]);
    bench
}

fn raise_to_level_10(bench: &mut Bench) {
    let exchange =
        Streams::default().start_entry(&bench.shard, Some(Topology::new(1, (0, 1), (0, 0))), START);
    bench.shard.apply_entry_with(&Entry { at: START, ..Entry::default() }, &exchange);
}

fn remaining(bench: &mut Bench, limit: u32, cost: u64) -> u64 {
    bench.acquire(secs(0), [under(limit, take(1, cost))]).decisions[0].remaining
}

#[test]
fn used_stays_used_when_a_limit_changes() {
    let mut bench = six_of_ten(version(2, bucket(20)));
    assert_eq!(remaining(&mut bench, 1, 1), 13);
}

#[test]
fn counters_that_return_at_different_times_share_the_changed_limit() {
    let window = Algorithm::FixedWindow(Window::Epoch);
    for algorithm in
        [Algorithm::TokenBucket { burst: 50 }, Algorithm::SlidingLog, Algorithm::SlidingCounter, window]
    {
        let quota = |n| LimitSpec {
            limit: Limit::new(algorithm.clone(), n, secs(8_760 * 3_600)).expect("valid"),
            ..bucket(1)
        };
        let mut bench =
            Bench::new([quota(50), LimitSpec { since: START.after(secs(1)), ..version(2, quota(80)) }]);
        raise_to_level_10(&mut bench);
        for key in 0..100 {
            assert!(bench.acquire(secs(0), [take(key, 1)]).admitted);
        }
        for key in 0..100 {
            assert!(bench.acquire(secs(2 + key), [under(1, take(key, 1))]).admitted);
        }
        assert_eq!(bench.shard.snapshot().limits.len(), 1, "{algorithm:?}");
    }
}

#[test]
fn an_older_limit_never_replaces_a_newer_one() {
    let mut bench = six_of_ten(version(2, bucket(20)));
    bench.acquire(secs(0), [under(1, take(1, 1))]);
    assert_eq!(remaining(&mut bench, 0, 1), 12, "decided by the 20 of version 2");
    assert_eq!(bench.shard.snapshot().limits[0].spec.version, RulesVersion(2));
}

/// Takes `used` under `old`, asks one unit under `new` (in force from `since`) at each instant, and checks after how long
/// each is told to come back; `None`: it is admitted.
#[track_caller]
fn check_waits(old: LimitSpec, used: u64, new: LimitSpec, since: Nanos, asks: &[(Nanos, Option<Nanos>)]) {
    let mut bench = Bench::new([old, LimitSpec { since: START.after(since), ..version(2, new) }]);
    assert!(bench.acquire(secs(0), [take(1, used)]).admitted);
    for &(after, wait) in asks {
        let before = bench.shard.snapshot();
        let acquired = bench.acquire(after, [under(1, take(1, 1))]);
        let reported = acquired.decisions[0].retry_after;
        assert_eq!((acquired.admitted, reported), (wait.is_none(), wait.map(RetryAfter::In)), "at {after:?}");
        if wait.is_some() {
            let last = bench.shard.last();
            assert_eq!(
                bench.shard.snapshot(),
                Snapshot { last, cursor: bench.shard.snapshot().cursor, ..before }
            );
        }
    }
}

#[test]
fn retry_after_holds_under_a_lowered_limit() {
    let asks = [(secs(0), Some(secs(3))), (Nanos(2_999_999_999), Some(Nanos(1))), (secs(3), None)];
    check_waits(bucket(100), 40, bucket(20), secs(0), &asks);
}

#[test]
fn retry_after_holds_under_a_raised_limit() {
    let slow = rate(1, secs(3_600));
    let asks = [(secs(0), Some(Nanos(100_000_000))), (Nanos(100_000_000), None)];
    check_waits(slow, 10, rate(10, secs(1)), secs(0), &asks);
}

#[test]
fn a_limit_counts_from_when_it_came_into_force_however_late_a_counter_is_asked() {
    // In second 6 there are 30 used, clipped to the new 20; one is free three seconds later.
    check_waits(
        bucket(100),
        40,
        bucket(20),
        secs(6),
        &[(Nanos(8_999_999_999), Some(Nanos(1))), (secs(9), None)],
    );
    check_waits(bucket(100), 40, bucket(20), secs(6), &[(secs(9), None), (secs(9), Some(secs(3)))]);
}

#[test]
fn a_limit_from_before_a_counters_last_change_counts_from_that_change() {
    let late = LimitSpec { since: START.before(secs(50)), ..version(2, bucket(20)) };
    assert_eq!(remaining(&mut six_of_ten(late), 1, 1), 13);
}

#[test]
fn a_version_that_a_counter_never_saw_changes_nothing_about_it() {
    let mut bench = six_of_ten(version(2, bucket(1)));
    bench.limits.push(LimitSpec { since: START.after(secs(6)), ..version(3, bucket(20)) });
    assert!(!bench.acquire(secs(3), [under(1, take(1, 1))]).admitted);
    // 5 of the 10 are used in second 6 under version 1; of 20 a minute two more are free again in second 12.
    assert_eq!(bench.acquire(secs(12), [under(2, take(1, 1))]).decisions[0].remaining, 16);
}

#[test]
fn nodes_may_differ_about_when_a_version_came_into_force() {
    let mut bench = six_of_ten(LimitSpec { since: START, ..bucket(10) });
    assert_eq!(remaining(&mut bench, 1, 1), 3);
    assert_eq!(bench.shard.snapshot().limits.len(), 1);
}

#[test]
fn different_limits_of_one_version_replace_each_other() {
    let mut bench = six_of_ten(bucket(20));
    assert_eq!(remaining(&mut bench, 1, 1), 13);
    assert_eq!(remaining(&mut bench, 0, 1), 2);
}

#[test]
fn a_refund_under_a_replicas_own_rules_shows_their_limit() {
    let window = |n, operation| {
        let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), n, secs(86_400)).expect("valid");
        version(0, LimitSpec { limit: limit.with_operation(operation), ..bucket(1) })
    };
    for (n, expected) in [(1_000, 993), (5, 0)] {
        let mut bench = Bench::new([window(10, Operation::Count), window(n, Operation::Refund)]);
        raise_to_level_10(&mut bench);
        remaining(&mut bench, 0, 8);
        assert_eq!([remaining(&mut bench, 1, 1), remaining(&mut bench, 0, 1)], [expected, 2]);
    }
}

#[test]
fn an_unchanged_limit_in_a_newer_version_keeps_the_counter() {
    let mut bench = six_of_ten(version(2, bucket(10)));
    assert_eq!(remaining(&mut bench, 1, 1), 3);
    let limits = bench.shard.snapshot().limits;
    assert_eq!((limits.len(), limits[0].spec.version, limits[0].carried), (1, RulesVersion(2), Stamp::ZERO));
    assert_eq!(bench.one(secs(0), refund_as(1, 1, 6, START)), Reply::Refunded(vec![6]));
}

#[test]
fn a_counter_that_has_become_fresh_knows_no_version() {
    let mut bench = six_of_ten(version(2, bucket(20)));
    bench.acquire(secs(0), [under(1, take(1, 1))]);
    assert_eq!(bench.acquire(secs(60), [take(1, 1)]).decisions[0].remaining, 9, "decided by the 10 it asks");
}

#[test]
fn a_charge_under_a_previous_limit_is_not_refunded() {
    let mut bench = six_of_ten(version(2, bucket(20)));
    bench.acquire(secs(1), [under(1, take(1, 1))]);
    assert_eq!(bench.one(secs(1), refund_as(1, 1, 6, START)), Reply::Refunded(vec![0]));
    bench.restart();
    assert_eq!(bench.one(secs(1), refund_as(2, 1, 6, START)), Reply::Refunded(vec![0]));
    bench.acquire(secs(3), [under(1, take(1, 4))]);
    let charged_at = START.after(secs(3));
    assert_eq!(bench.one(secs(3), refund_as(3, 1, 4, charged_at)), Reply::Refunded(vec![4]));
}

#[test]
fn a_counter_may_move_to_another_algorithm_and_within_one_request() {
    let log = version(2, spec(Algorithm::SlidingLog, 10));
    let mut bench = six_of_ten(log);
    assert!(!bench.acquire(secs(0), [take(1, 2), under(1, take(1, 3))]).admitted);
    assert!(bench.acquire(secs(0), [take(1, 2), under(1, take(1, 2))]).admitted);
    let snapshot = bench.shard.snapshot();
    assert_eq!((snapshot.limits.len(), snapshot.limits[0].spec.version), (1, RulesVersion(2)));
    bench.restart();
    assert!(!bench.acquire(secs(0), [take(1, 1)]).admitted);
}

fn bucket_of(burst: u64, seconds: u64) -> LimitSpec {
    let limit = Limit::new(Algorithm::TokenBucket { burst }, burst, secs(seconds)).expect("valid");
    LimitSpec { limit, ..bucket(1) }
}

#[test]
fn a_callers_lower_rate_keeps_what_a_bucket_has_refilled() {
    let mut bench = Bench::new([bucket_of(100, 10), bucket_of(100, 86_400)]);
    bench.shard = Shard::standalone(bench.bounds);
    assert!(bench.acquire(secs(0), [take(1, 90)]).admitted);
    let remaining =
        [8, 9].map(|second| bench.acquire(secs(second), [under(1, take(1, 1))]).decisions[0].remaining);
    assert_eq!(remaining, [89, 88]);
}

#[test]
fn retry_after_holds_when_a_caller_sends_another_bucket() {
    let old = bucket_of(100, 10);
    let report = LimitSpec { limit: old.limit.clone().with_operation(Operation::Report), ..bucket(1) };
    let others = [(10, 10), (10, 1), (50, 10), (50, 1_000), (100, 100), (200, 1_000), (200, 5)];
    for ((burst, seconds), used) in others.into_iter().flat_map(|other| [(other, 100), (other, 200)]) {
        for after in (0..20_000).step_by(250).map(Nanos::from_millis) {
            let mut bench = Bench::new([report.clone(), bucket_of(burst, seconds)]);
            bench.shard = Shard::standalone(bench.bounds);
            assert!(bench.acquire(secs(0), [take(1, used)]).admitted);
            let mut check = |after| bench.acquire(after, [under(1, take(1, 1))]).decisions[0].retry_after;
            if let Some(RetryAfter::In(wait)) = check(after) {
                assert_eq!(
                    check(Nanos(after.0 + wait.0)),
                    None,
                    "{used} of {burst} in {seconds} s, after {after:?}"
                );
            }
        }
    }
}

#[test]
fn retry_after_holds_when_a_caller_sends_a_longer_window() {
    for algorithm in [Algorithm::FixedWindow(leasehold_limit::Window::Epoch), Algorithm::SlidingCounter] {
        let per = |seconds| LimitSpec {
            limit: Limit::new(algorithm.clone(), 10, secs(seconds)).expect("valid"),
            ..bucket(1)
        };
        for second in 0..70 {
            let mut bench = Bench::new([per(7), per(10)]);
            bench.shard = Shard::standalone(bench.bounds);
            assert!(bench.acquire(secs(second), [take(1, 10)]).admitted);
            let mut check = |after| bench.acquire(after, [under(1, take(1, 5))]).decisions[0].retry_after;
            let Some(RetryAfter::In(wait)) = check(secs(second)) else { panic!("it is used up") };
            assert_eq!(check(Nanos(secs(second).0 + wait.0)), None, "{algorithm:?} in second {second}");
        }
    }
}

#[test]
fn retry_after_is_the_end_of_a_callers_shorter_window_right_after_a_conversion() {
    let per = |n, seconds| LimitSpec {
        limit: Limit::new(Algorithm::FixedWindow(leasehold_limit::Window::Epoch), n, secs(seconds))
            .expect("valid"),
        ..bucket(1)
    };
    let mut bench = Bench::new([per(100, 3_600), per(1_000, 86_400), per(5, 60)]);
    bench.shard = Shard::standalone(bench.bounds);
    for (limit, after_ms) in [(0, 0), (1, 100)] {
        assert!(bench.acquire(Nanos::from_millis(after_ms), [under(limit, take(1, 5))]).admitted);
    }
    let refused = bench.acquire(Nanos::from_millis(500), [under(2, take(1, 1))]).decisions[0];
    assert_eq!(refused.retry_after, Some(RetryAfter::In(Nanos::from_millis(59_500))));
}

#[test]
fn a_longer_period_does_not_revive_the_expired_entries_of_a_log() {
    let two_slots = |ttl| LimitSpec {
        limit: Limit::new(Algorithm::SlidingLog, 2, secs(ttl)).expect("valid"),
        ..bucket(1)
    };
    let raised = LimitSpec { since: START.after(secs(40)), ..version(2, two_slots(3_600)) };
    // Below feature level 10, a replica must reach the state of older ones.
    for (shard, expected) in
        [(Shard::standalone(Bounds::default()), [true, false]), (Shard::new(Bounds::default()), [false; 2])]
    {
        let mut bench = Bench { shard, ..Bench::new([two_slots(30), raised.clone()]) };
        // Only the first has expired when the period changes.
        for second in [0, 25] {
            assert!(bench.acquire(secs(second), [take(1, 1)]).admitted);
        }
        let admitted = [50, 54].map(|second| bench.acquire(secs(second), [under(1, take(1, 1))]).admitted);
        assert_eq!(admitted, expected);
    }
}
