//! Reported usage is always recorded, also as debt; refunds give it back; a rollback revokes its cached reply.

use leasehold_lease::{EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LeaseRequest, MilliRate};
use leasehold_limit::{Decision, Operation, RetryAfter, State, Window};
use leasehold_shard::Refusal;

use super::*;

const CHECK: u32 = 0;
const OVERDRAW: u32 = 1;
const REPORT: u32 = 2;
const COUNT: u32 = 3;
const REFUND: u32 = 4;

/// One limit under each operation, at the indexes above.
fn operations(spec: &LimitSpec) -> Vec<LimitSpec> {
    let all = [Operation::Check, Operation::Overdraw, Operation::Report, Operation::Count, Operation::Refund];
    all.map(|operation| LimitSpec { limit: spec.limit.clone().with_operation(operation), ..*spec }).into()
}

/// `n` a minute by every algorithm that has debt.
fn benches(n: u64) -> [Bench; 5] {
    [
        Algorithm::TokenBucket { burst: n },
        Algorithm::LeakyBucket { burst: n },
        Algorithm::FixedWindow(Window::Epoch),
        Algorithm::SlidingLog,
        Algorithm::SlidingCounter,
    ]
    .map(|algorithm| Bench::new(operations(&spec(algorithm, n))))
}

fn perform(bench: &mut Bench, after: Nanos, operation: u32, cost: u64) -> Decision {
    bench.acquire(after, [under(operation, take(1, cost))]).decisions[0]
}

/// The retry time of a peek, after checking that it is exact.
#[track_caller]
fn blocked_for(bench: &mut Bench, after: Nanos) -> Nanos {
    let Some(RetryAfter::In(wait)) = perform(bench, after, CHECK, 0).retry_after else {
        panic!("not blocked")
    };
    assert_eq!(bench.left(Nanos(after.0 + wait.0 - 1), 1), 0);
    assert_ne!(bench.left(Nanos(after.0 + wait.0), 1), 0);
    wait
}

#[test]
fn a_budget_of_1000_serves_four_requests_of_300() {
    for operation in [REPORT, OVERDRAW] {
        for (mut bench, seconds) in benches(1_000).into_iter().zip([13, 13, 60, 60, 71]) {
            let mut served = 0;
            while perform(&mut bench, secs(0), CHECK, 0).allowed && served < 20 {
                assert!(perform(&mut bench, secs(0), operation, 300).allowed);
                served += 1;
            }
            assert!(!perform(&mut bench, secs(0), OVERDRAW, 300).allowed);
            bench.restart();
            assert_eq!((served, blocked_for(&mut bench, secs(0)).secs_ceil()), (4, seconds));
        }
    }
}

#[test]
fn a_refund_repays_debt_first_and_stops_at_zero_usage() {
    for mut bench in benches(10) {
        assert!(perform(&mut bench, secs(0), REFUND, 5).allowed);
        assert_eq!(bench.shard.keys(), 0);
        assert!(perform(&mut bench, secs(0), REPORT, 15).allowed);
        assert!(!perform(&mut bench, secs(1), REPORT, 5).allowed);
        for (cost, left) in [(4, 0), (9, 3), (u64::MAX, 10)] {
            let refunded = perform(&mut bench, secs(2), REFUND, cost);
            assert_eq!((refunded.allowed, refunded.remaining, bench.left(secs(2), 1)), (true, left, left));
        }
    }
}

#[test]
fn counted_hits_stay_counted_when_they_or_their_request_are_refused() {
    for mut bench in benches(10) {
        assert!(perform(&mut bench, secs(0), COUNT, 10).allowed);
        assert!(perform(&mut bench, secs(0), COUNT, 0).allowed, "exactly at the limit");
        let demands =
            [under(COUNT, take(2, 4)), take(3, 1), under(OVERDRAW, take(4, 50)), under(COUNT, take(1, 4))];
        let refused = bench.acquire(secs(0), demands);
        let seen: Vec<_> =
            refused.decisions.iter().map(|one| (one.allowed, one.granted, one.remaining)).collect();
        assert_eq!(seen, [(true, 0, 6), (true, 0, 10), (true, 0, 10), (false, 0, 0)]);
        assert_eq!([2, 3, 4].map(|n| bench.left(secs(0), n)), [6, 10, 10]);
        assert!(!perform(&mut bench, secs(0), COUNT, 0).allowed);
        assert_eq!(perform(&mut bench, secs(0), REFUND, 5).remaining, 1);
    }
}

#[test]
fn a_report_or_refund_is_applied_once_under_its_id() {
    let mut bench = Bench::new(operations(&bucket(10)));
    let command = |seq, operation, cost| {
        let demands = vec![under(operation, take(1, cost))];
        Command::Acquire(Acquire { id: Some(id(seq)), remember_denial: false, demands })
    };
    for (seq, operation, cost) in [(1, REPORT, 10), (2, REPORT, 5), (3, REFUND, 7)] {
        let first = bench.one(secs(0), command(seq, operation, cost));
        bench.restart();
        assert_eq!(bench.one(secs(0), command(seq, operation, cost)), first);
    }
    for other in [CHECK, REFUND] {
        assert_eq!(bench.one(secs(0), command(1, other, 10)), Reply::Refused(Refusal::RequestIdReused));
    }
    assert_eq!(bench.left(secs(0), 1), 2);
}

#[test]
fn debt_survives_a_change_of_limit() {
    let mut bench = Bench::new(operations(&bucket(10)));
    perform(&mut bench, secs(0), REPORT, 100);
    bench.limits = operations(&LimitSpec { version: RulesVersion(2), ..bucket(60) });
    assert_eq!(blocked_for(&mut bench, secs(0)), secs(41));
}

#[test]
fn leased_tokens_are_not_refunded_and_their_expiry_forgives_no_debt() {
    for mut bench in benches(600) {
        let (edge, rate, lifetime, slot) =
            (EdgeId(1), MilliRate(10_000), LIFETIME_DEFAULT, FallbackSlotRequest::ANY);
        let ask =
            LeaseRequest { edge, key: key(1), need: 0, want: 10, rate, lifetime, usage: Vec::new(), slot };
        bench.one(secs(0), Command::Lease(LeaseCommand { id: None, limit: CHECK, ask }));
        assert_eq!(perform(&mut bench, secs(0), REFUND, 600).remaining, 590);
        perform(&mut bench, secs(0), REPORT, 1_190);
        assert!(blocked_for(&mut bench, secs(0)) >= secs(60));
        assert!(blocked_for(&mut bench, secs(30)) >= secs(30));
        assert_eq!(bench.shard.lease_violations(), 0);
    }
}

#[test]
fn endless_reports_overflow_nothing_and_keep_a_log_within_its_limit() {
    for mut bench in benches(3) {
        for nanos in 0..20 {
            perform(&mut bench, Nanos(nanos), REPORT, if nanos < 10 { 1 } else { u64::MAX });
        }
        bench.restart();
        blocked_for(&mut bench, secs(1));
        assert!(
            !matches!(bench.shard.counter(key(1)), Some((_, State::Log(log))) if log.entries().len() > 3)
        );
    }
}

#[test]
fn steady_reports_beyond_a_logs_limit_expire_from_feature_level_10() {
    for (shard, expected) in
        [(Shard::standalone(Bounds::default()), 60..=64), (Shard::new(Bounds::default()), 600..=600)]
    {
        let mut bench = Bench { shard, ..Bench::new(operations(&spec(Algorithm::SlidingLog, 3))) };
        for second in 0..600 {
            perform(&mut bench, secs(second), REPORT, 1);
        }
        let Some((_, State::Log(log))) = bench.shard.counter(key(1)) else { panic!("no log") };
        assert!(expected.contains(&log.entries().iter().map(|(_, units)| units).sum::<u64>()), "{log:?}");
        assert!(log.entries().len() <= 3 + 16, "{log:?}");
        assert_eq!(blocked_for(&mut bench, secs(599)), secs(58));
    }
}

#[test]
fn a_full_domain_still_records_usage_on_the_counters_it_has() {
    let bounds = Bounds { keys_per_tenant_max: 1, ..Bounds::default() };
    let mut bench = Bench::within(bounds, operations(&bucket(10)));
    let reported = bench.acquire(secs(0), [1, 2].map(|n| under(REPORT, take(n, 4))));
    assert_eq!([0, 1].map(|index| reported.decisions[index].granted), [4, 0]);
    assert_eq!((bench.left(secs(0), 1), bench.shard.keys()), (6, 1));
}

#[test]
fn a_rollback_revokes_the_cached_reply_of_its_own_charge_only() {
    for (charged_at, admitted) in [(START, false), (START.before(secs(60)), true)] {
        let mut bench = Bench::new([bucket(5)]);
        bench.one(secs(0), acquire_as(1, [take(1, 1)]));
        let items = vec![RefundItem { key: key(1), cost: 1, charged_at }];
        bench.one(secs(0), Command::Refund(Refund { id: Refund::rollback_id(id(1)), items }));
        bench.restart();
        assert_eq!(acquired(bench.one(secs(0), acquire_as(1, [take(1, 1)]))).admitted, admitted);
        assert_eq!(bench.left(secs(0), 1), 5 - u64::from(admitted));
    }
}

#[test]
fn a_shaper_refuses_a_longer_wait_than_allowed_without_charging() {
    let shaper = spec(Algorithm::Shaper { queue: 10 }, 60);
    let mut bench = Bench::new([LimitSpec {
        limit: shaper.limit.with_operation(Operation::CheckWithin(secs(1))),
        ..shaper
    }]);
    let waits = [0, 0, 0, 0, 1].map(|after| perform(&mut bench, secs(after), 0, 1).wait);
    assert_eq!(waits, [Some(secs(0)), Some(secs(1)), None, None, Some(secs(1))]);
    assert_eq!(blocked_for(&mut bench, secs(1)), secs(1));
}

#[test]
fn claims_of_ids_leave_half_of_the_reply_slots_to_requests() {
    let claim = LimitSpec { limit: bucket(5).limit.with_operation(Operation::Bind), ..bucket(5) };
    let bounds = Bounds { replies_per_tenant_max: 8, ..Bounds::default() };
    let mut bench = Bench::within(bounds, [bucket(5), claim]);
    for seq in 0..20 {
        bench.one(secs(0), acquire_as(seq, [under(1, take(1, 1))]));
    }
    assert_eq!(bench.shard.replies(), 4);
    assert!(acquired(bench.one(secs(0), acquire_as(20, [take(1, 1)]))).admitted);
}

#[test]
fn a_lowered_limit_does_not_add_to_a_debt() {
    for version in [1, 2] {
        for (reported, seconds) in [(100, 6), (101, 12), (110, 66)] {
            let lowered = LimitSpec { version: RulesVersion(version), ..bucket(10) };
            let mut bench = Bench::new(operations(&bucket(100)));
            bench.shard = Shard::standalone(bench.bounds);
            perform(&mut bench, secs(0), REPORT, reported);
            bench.limits = operations(&lowered);
            let wait = perform(&mut bench, secs(0), CHECK, 1).retry_after;
            assert_eq!(wait, Some(RetryAfter::In(secs(seconds))), "{reported}, version {version}");
        }
    }
}
