//! A refusal under `block_for` locks its key out for that long, and no longer.

use leasehold_limit::{Operation, RetryAfter};

use super::*;

fn locking(seconds: u64) -> LimitSpec {
    LimitSpec { limit: bucket(2).limit.with_block_for(secs(seconds)), ..bucket(2) }
}

fn retry_after(bench: &mut Bench, after: u64, cost: u64) -> Option<RetryAfter> {
    bench.acquire(secs(after), [take(1, cost)]).decisions[0].retry_after
}

/// Counter 1 is locked out from second 0 to second 900.
fn locked_out() -> Bench {
    let mut bench = Bench::new([locking(900)]);
    assert_eq!(retry_after(&mut bench, 0, 2), None);
    assert_eq!(retry_after(&mut bench, 0, 1), Some(RetryAfter::In(secs(900))));
    bench
}

#[test]
fn a_lockout_outlasts_the_refill_and_a_snapshot_and_is_not_extended() {
    let mut bench = locked_out();
    bench.restart();
    for after in [1, 100, 899] {
        assert_eq!(retry_after(&mut bench, after, 1), Some(RetryAfter::In(secs(900 - after))));
        assert_eq!([1, 2].map(|n| bench.left(secs(after), n)), [0, 2]);
    }
    assert_eq!(retry_after(&mut bench, 900, 2), None);
}

#[test]
fn only_the_refusal_that_starts_a_lockout_needs_a_log_entry() {
    let check = Acquire { demands: vec![take(1, 1)], ..Acquire::default() };
    let mut bench = Bench::new([locking(900)]);
    retry_after(&mut bench, 0, 2);
    assert_eq!(bench.shard.settled(&bench.limits, &check, START), None);
    assert!(locked_out().shard.settled(&bench.limits, &check, START).is_some());
}

#[test]
fn a_report_of_the_last_token_passes_and_states_the_lockout_that_it_starts() {
    let report = LimitSpec { limit: locking(900).limit.with_operation(Operation::Report), ..locking(900) };
    let mut bench = Bench::new([locking(900), report]);
    bench.shard = Shard::standalone(bench.bounds);
    let reported = bench.acquire(secs(0), [under(1, take(1, 2))]).decisions[0];
    assert_eq!((reported.allowed, reported.retry_after), (true, None));
    assert_eq!([reported.reset_after, reported.next_unit_after], [secs(900); 2]);
    assert_eq!(retry_after(&mut bench, 0, 1), Some(RetryAfter::In(secs(900))));
}

#[test]
fn peeks_impossible_costs_and_refusals_by_other_limits_start_no_lockout() {
    let mut bench = Bench::new([locking(900), spec(Algorithm::SlidingLog, 0)]);
    assert!(!bench.acquire(secs(0), [take(1, 1), under(1, take(2, 1))]).admitted);
    assert_eq!(retry_after(&mut bench, 0, 3), Some(RetryAfter::Never));
    assert_eq!(retry_after(&mut bench, 0, 2), None);
    assert_eq!(retry_after(&mut bench, 0, 0), Some(RetryAfter::In(secs(30))));
    assert_eq!(retry_after(&mut bench, 30, 1), None);
}

#[test]
fn a_reset_or_a_milder_rule_ends_a_lockout() {
    let mut bench = locked_out();
    assert_eq!(bench.one(secs(100), reset([1])), Reply::Reset(1));
    assert_eq!(retry_after(&mut bench, 100, 2), None);
    for (block_for, left) in [(0, None), (120, Some(20)), (9_000, Some(800))] {
        let mut bench = locked_out();
        bench.limits = vec![LimitSpec { version: RulesVersion(2), ..locking(block_for) }];
        assert_eq!(retry_after(&mut bench, 100, 1), left.map(|left| RetryAfter::In(secs(left))));
    }
}

#[test]
fn a_rollback_ends_only_a_lockout_that_its_tokens_caused() {
    for (charged_after, refused_cost, returned, is_ended) in
        [(0, 1, 1, true), (0, 2, 2, true), (0, 2, 1, false), (2, 1, 2, false)]
    {
        let mut bench = Bench::new([locking(900)]);
        bench.shard = Shard::standalone(bench.bounds);
        assert_eq!(retry_after(&mut bench, 0, 2), None);
        assert_eq!(retry_after(&mut bench, 1, refused_cost), Some(RetryAfter::In(secs(900))));
        bench.one(secs(2), refund_as(1, 1, returned, START.after(secs(charged_after))));
        assert_eq!(retry_after(&mut bench, 100, 1), (!is_ended).then_some(RetryAfter::In(secs(801))));
    }
}

#[test]
fn a_refund_during_a_lockout_is_credited_but_shows_no_tokens() {
    let refund = LimitSpec { limit: locking(10).limit.with_operation(Operation::Refund), ..locking(10) };
    let mut bench = Bench::new([locking(10), refund]);
    bench.shard = Shard::standalone(bench.bounds);
    assert_eq!([2, 1].map(|cost| retry_after(&mut bench, 0, cost).is_some()), [false, true]);

    let refunded = bench.acquire(secs(1), [under(1, take(1, 2))]).decisions[0];

    assert_eq!((refunded.allowed, refunded.retry_after, refunded.remaining), (true, None, 0));
    assert_eq!((refunded.reset_after, refunded.next_unit_after), (secs(9), secs(9)));
    assert_eq!(retry_after(&mut bench, 10, 2), None);
}

#[test]
fn a_fraction_from_the_previous_window_is_no_debt_that_prolongs_a_lockout() {
    let sliding = spec(Algorithm::SlidingCounter, 10);
    let mut bench = Bench::new([LimitSpec { limit: sliding.limit.with_block_for(secs(900)), ..sliding }]);
    bench.shard = Shard::standalone(bench.bounds);
    // In second 80, the first four count as 2.67.
    assert_eq!([(0, 4), (80, 8)].map(|(after, cost)| retry_after(&mut bench, after, cost)), [None; 2]);
    assert_eq!(retry_after(&mut bench, 80, 1), Some(RetryAfter::In(secs(900))));
    bench.one(secs(80), refund_as(1, 1, 1, START.after(secs(80))));
    assert_eq!(retry_after(&mut bench, 80, 1), None);
}
