//! Checks the thresholds in a scenario's `[expect]` section.

use std::time::Duration;

use super::undershoot::undershoot;
use crate::history::{BusyPeriods, History, Outcome, Thresholds};
use crate::meter::RuleStats;

/// The expectations that were not met, outside the `excused` periods, in which the machine was overloaded.
pub(super) fn unmet(history: &History, rules: &[RuleStats], excused: &BusyPeriods) -> Vec<String> {
    let expectations = &history.run.expectations;
    let stall = expectations.stall_max.as_ref().and_then(|(limit, most_ns)| {
        let (stall, most) = (longest_stall(history, limit, excused), Duration::from_nanos(*most_ns));
        (stall > most).then(|| format!("{limit} stalled for {stall:.2?}, and the maximum is {most:.2?}"))
    });
    let excused_percent = 100.0 * excused.within_ns(0, history.end()) as f64 / history.end().max(1) as f64;
    let undershoot = expectations
        .undershoot_max_percent
        .and_then(|most| excess_undershoot(history, most + excused_percent));
    stall
        .into_iter()
        .chain(undershoot)
        .chain(rules.iter().flat_map(|rule| exceeded(expectations, rule)))
        .collect()
}

fn exceeded(expectations: &Thresholds, rule: &RuleStats) -> Vec<String> {
    let measurements = [
        ("false denials", rule.false_denials, expectations.false_denials_max),
        ("fail-open admissions", Some(rule.fail_open), expectations.fail_open_max),
        ("ms of failover", rule.failover_ms_max, expectations.failover_max_ms),
    ];
    let over = measurements.into_iter().filter_map(|(what, value, most)| {
        let (value, most) = value.zip(most).filter(|(value, most)| value > most)?;
        Some(format!("{}/{}: {value} {what}, and the maximum is {most}", rule.domain, rule.rule))
    });
    over.collect()
}

/// Reports if too many of the tokens that an exact limiter would admit were refused.
fn excess_undershoot(history: &History, most_percent: f64) -> Option<String> {
    let (exact, missing) = undershoot(history);
    if exact == 0 {
        return Some("no load has a single bucket, so undershoot cannot be computed".to_owned());
    }
    let percent = 100.0 * missing as f64 / exact as f64;
    let what = || {
        format!(
            "{missing} of {exact} tokens that an exact limiter admits were refused: {percent:.2} %, \
             and the maximum is {most_percent} %"
        )
    };
    (percent > most_percent).then(what)
}

/// The longest time under load without a decision on any counter of a limit.
fn longest_stall(history: &History, limit: &str, excused: &BusyPeriods) -> Duration {
    let is_of =
        |name: &str| name.split_once('=').map_or(name, |(limit, _)| limit).rsplit('/').next() == Some(limit);
    let decided = |outcome| matches!(outcome, Outcome::Allowed | Outcome::OverLimit);
    let calls = history.calls.iter().filter(|call| decided(call.outcome) && !call.degraded);
    let of_limit = calls.filter(|call| history.keys(call.keys).iter().any(|key| is_of(history.text(*key))));
    let end = history.load_end();
    let mut ends: Vec<u64> =
        of_limit.filter_map(|call| call.returned).filter(|returned| *returned <= end).collect();
    ends.sort_unstable();
    let longest = ends.windows(2).map(|pair| excused.deduct(pair[0], pair[1] - pair[0])).max().unwrap_or(end);
    Duration::from_nanos(longest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::fixtures::{
        SECOND, allowed, history_10_per_second, over_limit, phase, unanswered_check,
    };
    use crate::history::{Check, PhaseName};

    #[track_caller]
    fn check(expectations: Thresholds, history: History, expected: &[&str]) {
        let mut history = history;
        history.run.expectations = expectations;
        assert_eq!(unmet(&history, &crate::meter::by_rule(&history), &BusyPeriods::NONE), expected);
    }

    #[test]
    fn a_stall_lasts_between_decisions_and_ignores_unanswered_calls() {
        let calls = || {
            [
                allowed(SECOND, 1),
                unanswered_check(2 * SECOND, 1, "x"),
                allowed(4 * SECOND, 1),
                allowed(5 * SECOND, 1),
            ]
        };
        let most = |ns| Thresholds { stall_max: Some(("a".to_owned(), ns)), ..Thresholds::default() };
        check(most(3 * SECOND), history_10_per_second().with_checks(calls()), &[]);
        let message = "a stalled for 3.00s, and the maximum is 2.00s";
        check(most(2 * SECOND), history_10_per_second().with_checks(calls()), &[message]);
        // The load stops when the harness starts to look up unanswered checks. Later time does not count.
        let stopped = phase(2 * SECOND, PhaseName::OutcomeLookups);
        check(most(2 * SECOND), history_10_per_second().with_checks(calls()).with(stopped), &[]);
    }

    #[test]
    fn a_rule_may_reach_its_threshold_and_not_exceed_it() {
        let failed_open =
            || history_10_per_second().with_checks([Check { degraded: true, source: None, ..allowed(5, 1) }]);
        let most = |count| Thresholds { fail_open_max: Some(count), ..Thresholds::default() };
        check(most(1), failed_open(), &[]);
        check(most(0), failed_open(), &["shop/a: 1 fail-open admissions, and the maximum is 0"]);
    }

    #[test]
    fn undershoot_above_the_threshold_is_reported() {
        let refused = || {
            history_10_per_second().with_checks((0..8).map(|_| allowed(5, 1))).with_checks([over_limit(6, 2)])
        };
        let most = |percent| Thresholds { undershoot_max_percent: Some(percent), ..Thresholds::default() };
        check(most(20.0), refused(), &[]);
        let message =
            "2 of 10 tokens that an exact limiter admits were refused: 20.00 %, and the maximum is 19.9 %";
        check(most(19.9), refused(), &[message]);
        check(
            most(50.0),
            history_10_per_second(),
            &["no load has a single bucket, so undershoot cannot be computed"],
        );
    }
}
