//! Copies of counters under every algorithm, into fresh and leftover ones.

use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::TenantId;

use super::*;

const START: Stamp = Stamp(1_000_000 * 3_600_000_000_000);

pub(in crate::rehome) fn second(seconds: u64) -> Stamp {
    START.after(Nanos::from_secs(seconds))
}

/// A counter of `n` an hour, with charges at these seconds.
pub(in crate::rehome) fn counter(algorithm: &Algorithm, n: u64, charges: &[(u64, u64)]) -> Arc<Counter> {
    let limit = Limit::new(algorithm.clone(), n, Nanos::from_secs(3_600)).unwrap();
    let mut state = limit.fresh();
    charges.iter().for_each(|&(at, units)| limit.record_past(&mut state, second(at), units, second(at), 0));
    let spec = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
    Arc::new(Counter { key: Key::MIN, spec, state, leased: 0 })
}

pub(in crate::rehome) fn target(source: &Arc<Counter>) -> Target {
    Target { sources: vec![Arc::clone(source)], ..Target::new(source.spec.clone()) }
}

/// A peek at a key that neither a request nor a crash has charged.
fn unused(source: &Counter, at: Stamp) -> Decision {
    source.spec.limit.decide(&source.spec.limit.fresh(), at, TokenRequest::PEEK)
}

/// The state that the first pass leaves.
fn copy(source: &Arc<Counter>, leftover: Option<Arc<Counter>>, at: Stamp) -> State {
    let limit = &source.spec.limit;
    let mut state = leftover.as_ref().map_or_else(|| limit.fresh(), |leftover| leftover.state.clone());
    let peek = limit.decide(&state, at, TokenRequest::PEEK);
    let target = Target { leftover, ..target(source) };
    for (charged_at, units) in target.missing_charges(&peek, &unused(source, at), true, at) {
        limit.record_past(&mut state, at, units, charged_at, 0);
    }
    state
}

fn algorithms() -> [Algorithm; 5] {
    [
        Algorithm::TokenBucket { burst: 3 },
        Algorithm::Shaper { queue: 3 },
        Algorithm::FixedWindow(Window::Epoch),
        Algorithm::SlidingLog,
        Algorithm::SlidingCounter,
    ]
}

#[test]
fn a_copy_gives_the_answers_of_its_source() {
    for algorithm in algorithms() {
        let source = counter(&algorithm, 3, &[(0, 1), (70, 1), (100, 1)]);
        let answer = |state| source.spec.limit.decide(state, second(700), TokenRequest::exactly(2));
        assert_eq!(answer(&copy(&source, None, second(600))), answer(&source.state), "{algorithm:?}");
    }
}

#[test]
fn a_copied_bucket_refills_at_a_new_rate_from_when_that_took_effect() {
    let bucket = Algorithm::TokenBucket { burst: 100 };
    let (source, faster) =
        (counter(&bucket, 1, &[(0, 100)]), counter(&bucket, 3_600, &[]).spec.limit.clone());
    let mut state = copy(&source, None, second(60));
    faster.carry_over(&source.spec.limit, &mut state, second(10));
    assert_eq!(faster.decide(&state, second(60), TokenRequest::PEEK).remaining, 50);
}

#[test]
fn a_bucket_that_cannot_be_charged_in_the_past_gets_its_present_usage() {
    let source = counter(&Algorithm::TokenBucket { burst: 100 }, 3_600, &[(0, 100)]);
    let peek = unused(&source, second(60));
    assert_eq!(target(&source).missing_charges(&peek, &peek, false, second(60)), [(second(60), 40)]);
}

#[test]
fn a_long_log_is_copied_in_few_charges_that_are_little_later() {
    let charges: Vec<_> = [0].into_iter().chain(1_000..1_079).map(|at| (at, 1)).collect();
    let copied = target(&counter(&Algorithm::SlidingLog, 80, &charges)).newest_charges(80, second(1_100));
    assert_eq!(copied, [(second(1_078), 79), (second(0), 1)]);
}

#[test]
fn a_leftover_is_raised_into_debt() {
    for algorithm in [
        Algorithm::TokenBucket { burst: 3 },
        Algorithm::FixedWindow(Window::Epoch),
        Algorithm::SlidingCounter,
    ] {
        let source = counter(&algorithm, 3, &[(0, 1), (5, 499)]);
        let state = copy(&source, Some(counter(&algorithm, 3, &[(0, 1)])), second(10));
        assert_eq!(source.spec.limit.charged(&state, second(10), 0), 500, "{algorithm:?}");
    }
}

#[test]
fn a_leftover_only_lags_if_it_has_the_oldest_charges() {
    let lags = |algorithm: Algorithm, leftover: &[(u64, u64)]| {
        target(&counter(&algorithm, 9, &[(1, 1), (2, 1), (3, 1)]))
            .begins_with(&counter(&algorithm, 9, leftover), second(9))
    };
    assert_eq!(
        [2, 3, 4].map(|units| lags(Algorithm::FixedWindow(Window::Epoch), &[(0, units)])),
        [true, true, false]
    );
    let logs: [&[_]; 4] = [&[(1, 1)], &[(2, 2)], &[(0, 1)], &[(1, 2)]];
    assert_eq!(logs.map(|leftover| lags(Algorithm::SlidingLog, leftover)), [true, true, false, false]);
}

#[test]
fn a_copy_that_was_recreated_empty_under_newer_rules_does_not_replace_the_others() {
    let window = Algorithm::FixedWindow(Window::Epoch);
    let mut recreated = Counter::clone(&counter(&window, 1_000, &[(5, 1)]));
    recreated.spec.version = RulesVersion(2);
    let mut target = target(&Arc::new(recreated));
    target.sources.push(counter(&window, 1_000, &[(1, 900)]));
    assert_eq!(target.usage(second(9)), 900);
}

#[test]
fn a_copy_that_has_not_heard_of_a_renewal_does_not_replace_the_others() {
    let mut target = target(&counter(&Algorithm::SlidingLog, 1, &[(5, 1)]));
    target.sources.push(counter(&Algorithm::SlidingLog, 1, &[(1, 1)]));
    assert_eq!(target.charges(second(9)).0, [(second(5), 1)]);
}

#[test]
fn the_charge_of_a_crash_on_the_new_shard_hides_no_usage() {
    for (algorithm, n, used, at) in [
        (Algorithm::FixedWindow(Window::Epoch), 1_000, 1_300, 9),
        (Algorithm::SlidingCounter, 1_000, 1_000, 5_400),
        (Algorithm::FixedWindow(Window::Epoch), 20, 30, 9),
    ] {
        let (source, at) = (counter(&algorithm, n, &[(1, used)]), second(at));
        let (limit, mut state) = (&source.spec.limit, source.spec.limit.fresh());
        limit.charge(&mut state, at, 5);
        let peek = limit.decide(&state, at, TokenRequest::PEEK);
        assert_eq!(sum(&target(&source).missing_charges(&peek, &peek, true, at)), used - 5, "{algorithm:?}");
    }
}

#[test]
fn a_copy_that_lags_behind_a_lowered_limit_is_converted_first() {
    let mut lowered = Counter::clone(&counter(&Algorithm::TokenBucket { burst: 10 }, 1, &[(5, 1)]));
    (lowered.spec.version, lowered.spec.since) = (RulesVersion(2), second(3));
    let mut target = target(&Arc::new(lowered));
    target.sources.push(counter(&Algorithm::TokenBucket { burst: 1_000 }, 1, &[(1, 900)]));
    assert_eq!(target.usage(second(9)), 10);
}

#[test]
fn a_copy_that_lags_behind_a_longer_period_passes_on_no_expired_usage() {
    let lagging = counter(&Algorithm::SlidingLog, 100, &[(1, 90), (3_000, 5)]);
    let limit = Limit::new(Algorithm::SlidingLog, 100, Nanos::from_secs(86_400)).unwrap();
    let spec = LimitSpec { version: RulesVersion(2), since: second(4_000), limit, ..lagging.spec.clone() };
    assert_eq!(sum(&lagging.charges_under(&spec, second(4_001))), 5);
}

#[test]
fn a_copy_that_another_migration_has_written_needs_nothing() {
    for (algorithm, used, at) in
        [(Algorithm::SlidingCounter, 900, 7_000), (Algorithm::Shaper { queue: 1_000 }, 50, 2)]
    {
        let (source, at) = (counter(&algorithm, 1_000, &[(1, used)]), second(at));
        let peek = source.spec.limit.decide(&copy(&source, None, at), at, TokenRequest::PEEK);
        assert_eq!(
            target(&source).missing_charges(&peek, &unused(&source, at), true, at),
            [],
            "{algorithm:?}"
        );
    }
}
