//! Tests that a run fails for a broken guarantee, and for nothing that the rules or a busy machine explain.

use super::Report;
use super::Verdict::{self, Failed, Inconclusive, Passed};
use crate::check::RECOVERY_TIMED_OUT;
use crate::history::fixtures::{
    MS, SECOND, allowed, fault, history_with_limits, over_limit, per_second_limit, phase,
};
use crate::history::{
    Algorithm, Busy, Check, Event, FaultPhase, History, Limit, Mode, Outcome, PhaseName, Reached, Source,
};

/// A run under a user's rule file, with a kill after 1 s and the steady state from 10 s on.
fn run(limit: Limit, checks: impl IntoIterator<Item = Check>) -> History {
    let other_key = Check { keys: vec!["shop/a=y".to_owned()], ..allowed(0, 1) };
    let mut history = history_with_limits(vec![limit])
        .with(fault(SECOND, "kill", "node-1", FaultPhase::Once))
        .with(phase(5 * SECOND, PhaseName::Recovery))
        .with(phase(10 * SECOND, PhaseName::Steady))
        .with(phase(60 * SECOND, PhaseName::End))
        .with_checks(checks.into_iter().chain([other_key]));
    (history.run.mode, history.run.began_unix_ns) = (Mode::UserRules, Some(100 * SECOND + 500 * MS));
    history
}

fn verdict(history: &History) -> Verdict {
    Report::of(history).verdict
}

fn timed_out(second: u64) -> Check {
    Check { outcome: Outcome::Unavailable, ..allowed(second * SECOND, 1) }
}

/// Records that the machine kept the run waiting for a CPU or the disk in these seconds.
fn busy(history: History, seconds: std::ops::Range<u64>) -> History {
    let events = seconds.map(|second| Event::Busy(Busy { from: second * SECOND, to: (second + 1) * SECOND }));
    events.fold(history, History::with)
}

#[test]
fn a_post_paid_rule_may_overdraw_by_its_last_request_only() {
    use Algorithm::{FixedWindow, SlidingCounter, SlidingLog, TokenBucket};
    for algorithm in [TokenBucket, FixedWindow, SlidingLog, SlidingCounter] {
        let admitting = |requests, post_paid| {
            verdict(&run(
                Limit { algorithm, post_paid, ..per_second_limit("a", 10) },
                vec![allowed(0, 4); requests],
            ))
        };
        let verdicts = [admitting(3, true), admitting(4, true), admitting(3, false)];
        assert_eq!(verdicts, [Passed, Failed, Failed], "{algorithm:?}");
    }
}

#[test]
fn a_denial_is_not_false_during_debt_or_a_lockout() {
    let denied = |second, cost| Check { retry_after_ns: Some(SECOND), ..over_limit(second * SECOND, cost) };
    for (second, expected) in [(30, (Passed, Some(0))), (59, (Failed, Some(1)))] {
        let post_paid = Limit { post_paid: true, ..per_second_limit("a", 10) };
        let report = Report::of(&run(post_paid, [allowed(10 * SECOND, 300), denied(second, 1)]));
        assert_eq!((report.verdict, report.rules[0].false_denials), expected);
    }
    let locking = Limit { block_for_ns: 5 * SECOND, ..per_second_limit("a", 10) };
    assert_eq!(verdict(&run(locking, [allowed(40 * SECOND, 6), denied(40, 6), denied(41, 1)])), Passed);
}

#[test]
fn answers_from_max_overshoot_neither_show_nor_hide_an_outage() {
    let from_max_overshoot =
        |second| Check { degraded: true, source: Some(Source::Fallback), ..allowed(second * SECOND, 1) };
    let with = |max_overshoot| {
        run(Limit { max_overshoot, ..per_second_limit("a", 10) }, (2..50).map(from_max_overshoot))
    };
    let report = Report::of(&with(0.5));
    assert_eq!((report.verdict, report.rules[0].failover_ms_max), (Passed, None));
    assert_eq!(verdict(&with(0.0)), Failed);
    assert_eq!(verdict(&with(0.5).with_checks([timed_out(20)])), Failed);
}

#[test]
fn a_busy_machine_explains_only_the_timeouts_of_its_own_time() {
    let outage = || run(per_second_limit("a", 10), (20..25).map(timed_out));
    let verdicts = [0..0, 19..25, 30..50, 19..21].map(|seconds| verdict(&busy(outage(), seconds)));
    assert_eq!(verdicts, [Failed, Inconclusive, Failed, Failed]);

    let slow_failover = |seconds| {
        let mut history =
            run(per_second_limit("a", 10), [Check { returned: Some(5 * SECOND), ..allowed(SECOND, 1) }]);
        history.run.expectations.failover_max_ms = Some(2_000);
        verdict(&busy(history, seconds))
    };
    assert_eq!([1..2, 1..4].map(slow_failover), [Failed, Inconclusive]);
}

#[test]
fn a_busy_machine_explains_neither_overshoot_nor_a_crash() {
    assert_eq!(verdict(&busy(run(per_second_limit("a", 10), [allowed(SECOND, 11)]), 0..60)), Failed);
    let unrecovered = |note: &str| {
        let late = Reached { at: 9 * SECOND, name: RECOVERY_TIMED_OUT.to_owned(), note: note.to_owned() };
        verdict(&busy(run(per_second_limit("a", 10), []).with(Event::Reached(late)), 0..60))
    };
    assert_eq!(["node-1 is not ready", "node-1 has exited"].map(unrecovered), [Inconclusive, Failed]);
}
