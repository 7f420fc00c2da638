//! Checks that no process returns to older rules, and that a request from a process with older rules does not restore a
//! counter's old limit. The bound depends on both.

use std::collections::BTreeSet;

use super::Finding;
use super::monotonic::decreases;
use crate::history::{Algorithm, Call, History, Interned, Limit, Rules, Source};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = decreases(history, "rules", |state| state.rules_version);
    for pair in history.rules.windows(2) {
        for limit in &pair[1].limits {
            found.extend(Lowered::of(pair, limit).and_then(|lowered| lowered.undone(history)));
        }
    }
    found
}

/// A bucket whose burst was lowered.
#[derive(Debug)]
struct Lowered<'a> {
    rules: &'a Rules,
    limit: &'a Limit,
    /// The old burst.
    before: u64,
}

impl<'a> Lowered<'a> {
    fn of(pair: &'a [Rules], limit: &'a Limit) -> Option<Self> {
        let same = |other: &&Limit| (&other.domain, &other.name) == (&limit.domain, &limit.name);
        let before = pair[0].limits.iter().find(same)?.burst;
        let is_bucket = matches!(limit.algorithm, Algorithm::TokenBucket | Algorithm::LeakyBucket);
        (is_bucket && limit.burst < before).then_some(Self { rules: &pair[1], limit, before })
    }

    /// Finds the first answer under the old limit that follows one under the new limit on the same counter.
    fn undone(&self, history: &History) -> Option<Finding> {
        let next = history.rules.iter().filter(|rules| rules.version > self.rules.version);
        let until = next.map(|rules| rules.sent_at).min().unwrap_or(u64::MAX);
        let calls = first_answers(history, self.limit);
        let keys: BTreeSet<Interned> = calls.iter().map(|(key, ..)| *key).collect();
        keys.into_iter().find_map(|key| {
            let of_key = || calls.iter().filter(|(of, ..)| *of == key);
            let requested_by = |at: u64| -> u64 {
                let on_key = |call: &&Call| history.keys(call.keys).contains(&key) && call.invoked <= at;
                history.calls.iter().filter(on_key).map(|call| call.cost).sum()
            };
            // The two can be told apart only if the old limit always leaves more than the new burst.
            if self.before.saturating_sub(requested_by(until)) <= self.limit.burst {
                return None;
            }
            let by_new = |left: u64| left <= self.limit.burst;
            let since = of_key()
                .filter(|(_, call, left)| call.invoked >= self.rules.sent_at && by_new(*left))
                .filter_map(|(_, call, _)| call.returned)
                .min()?;
            // An earlier request was decided later if it shows more usage than had been requested by then.
            let requested = requested_by(since);
            let late = |(_, call, left): &&(Interned, &Call, u64)| {
                let decided_later = call.invoked > since || self.before.saturating_sub(*left) > requested;
                decided_later && call.returned.is_some_and(|at| at < until) && !by_new(*left)
            };
            let (_, call, left) = of_key().find(late)?;
            let what = format!(
                "{}: {left} tokens left of {} by {}, after rules {} had been applied",
                history.text(key),
                self.limit.burst,
                history.text(call.endpoint),
                self.rules.version
            );
            Some(Finding::at(call.invoked, what))
        })
    }
}

/// The `remaining` that owners reported for a limit's counters. Retries are skipped, because they get a cached reply.
fn first_answers<'a>(history: &'a History, limit: &Limit) -> Vec<(Interned, &'a Call, u64)> {
    let mut seen = BTreeSet::new();
    let first = |call: &&Call| call.id.is_none_or(|id| seen.insert(id));
    let answer = |call: &'a Call| {
        let [key] = history.keys(call.keys) else { return None };
        let (name, _) = history.text(*key).split_once('=')?;
        let ours = name.split_once('/') == Some((limit.domain.as_str(), limit.name.as_str()));
        (ours && call.source == Some(Source::Owner) && !call.degraded)
            .then(|| Some((*key, call, call.remaining?)))?
    };
    history.calls.iter().filter(first).filter_map(answer).collect()
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::fixtures::{allowed, history_with_limits, per_second_limit};
    use crate::history::{Check, Event, State};

    #[test]
    fn no_process_returns_to_older_rules() {
        let reported = |at, number| {
            Event::State(State { at, node: "n1".to_owned(), rules_version: Some(number), ..State::default() })
        };
        let history = || history_with_limits(vec![per_second_limit("a", 10)]);
        assert_findings(&findings(&history().with(reported(1, 3)).with(reported(2, 7))), 0, "");
        assert_findings(
            &findings(&history().with(reported(1, 3)).with(reported(2, 2))),
            1,
            "n1: rules 2 after 3",
        );
    }

    /// The burst drops from 1,000 to 500 at time 50. `answers` has the reported `remaining`.
    fn findings_after_lowering(answers: &[(u64, u64, &str)]) -> Vec<Finding> {
        let rules =
            Rules { version: 2, sent_at: 50, in_force_at: None, limits: vec![per_second_limit("a", 500)] };
        let answer = |&(at, left, id): &(u64, u64, &str)| Check {
            remaining: Some(left),
            id: Some(id.to_owned()),
            ..allowed(at, 1)
        };
        findings(
            &history_with_limits(vec![per_second_limit("a", 1_000)])
                .with(Event::Rules(rules))
                .with_checks(answers.iter().map(answer)),
        )
    }

    #[test]
    fn a_counter_keeps_the_newer_limit_despite_requests_under_older_rules() {
        assert_findings(
            &findings_after_lowering(&[(5, 999, "a"), (55, 998, "b"), (60, 497, "c"), (70, 496, "d")]),
            0,
            "",
        );
        let undone =
            findings_after_lowering(&[(5, 999, "a"), (60, 498, "b"), (70, 997, "c"), (80, 496, "d")]);
        assert_findings(
            &undone,
            1,
            "shop/a=x: 997 tokens left of 500 by node-1, after rules 2 had been applied",
        );
    }

    #[test]
    fn usage_shows_that_a_request_at_a_suspended_node_was_decided_late() {
        let waited = |left| {
            let rules = Rules {
                version: 2,
                sent_at: 50,
                in_force_at: None,
                limits: vec![per_second_limit("a", 500)],
            };
            let answer = |at, left| Check { remaining: Some(left), ..allowed(at, 1) };
            let late = Check { returned: Some(90), ..answer(40, left) };
            let answers = [answer(5, 999), late, answer(60, 498), answer(70, 497)];
            findings(
                &history_with_limits(vec![per_second_limit("a", 1_000)])
                    .with(Event::Rules(rules))
                    .with_checks(answers),
            )
        };
        assert_findings(&waited(996), 1, "996 tokens left of 500");
        // It may have been decided at once, and its answer late.
        assert_findings(&waited(998), 0, "");
    }

    #[test]
    fn a_retry_may_report_the_old_remaining() {
        assert_findings(&findings_after_lowering(&[(5, 999, "a"), (60, 498, "b"), (70, 999, "a")]), 0, "");
    }
}
