//! An answer's retry time and its *binding* limit, which is the most restrictive one.

use super::*;
use crate::{KeySecret, rules};

const LIMITS: &str = "
domain: api
limits:
  - { name: first, limit: 10/min }
  - { name: second, limit: 10/min }
  - { name: shadow, limit: 10/min, shadow: true }
  - { name: fails_closed, limit: 10/min, on_unavailable: deny }
  - { name: slots, concurrency: 2 }
";

fn allowed(remaining: u64) -> Outcome {
    decided(true, remaining, None)
}

fn refused(remaining: u64, retry_after: RetryAfter) -> Outcome {
    decided(false, remaining, Some(retry_after))
}

fn decided(allowed: bool, remaining: u64, retry_after: Option<RetryAfter>) -> Outcome {
    let next_unit_after = match retry_after {
        Some(RetryAfter::In(wait)) => wait,
        Some(RetryAfter::Never) | None => Nanos::ZERO,
    };
    let (granted, reset_after, wait) = (u64::from(allowed), Nanos(60), None);
    Outcome::Decided(Decision {
        allowed,
        granted,
        remaining,
        retry_after,
        reset_after,
        next_unit_after,
        wait,
    })
}

/// An answer of these rules with these outcomes, all for one descriptor.
fn answer(outcomes: &[(&str, Outcome)]) -> Answer {
    let domain = rules::parse("api.yaml", LIMITS, &KeySecret::new([7; 16])).expect("a good file");
    let matched = outcomes.iter().map(|(name, outcome)| {
        let rule = domain.rules.iter().find(|rule| &*rule.name == *name).expect("a rule of the file").clone();
        RuleAnswer { limit: rule.limit.clone(), rule, outcome: *outcome, source: Source::Owner }
    });
    let matched: Vec<_> = matched.collect();
    let violated = matched.iter().any(RuleAnswer::violated);
    let verdict = if violated { Verdict::OverLimit } else { Verdict::Allowed };
    let descriptors = vec![DescriptorAnswer { matched }];
    Answer { verdict, descriptors, degraded: false, rules_version: RulesVersion(1) }
}

fn check(outcomes: &[(&str, Outcome)], retry_after: Option<RetryAfter>, binding: Option<&str>) {
    let answer = answer(outcomes);
    assert_eq!(answer.retry_after(), retry_after);
    assert_eq!(answer.binding().map(|answer| &*answer.rule.name), binding);
    assert_eq!(answer.descriptors[0].binding().map(|answer| &*answer.rule.name), binding);
}

const SOON: RetryAfter = RetryAfter::In(Nanos(5));
const LATER: RetryAfter = RetryAfter::In(Nanos(9));

#[test]
fn the_longest_wait_of_the_violated_counts_and_its_limit_binds() {
    check(&[("first", refused(0, LATER)), ("second", refused(0, SOON))], Some(LATER), Some("first"));
    check(&[("first", refused(0, SOON)), ("second", refused(4, LATER))], Some(LATER), Some("second"));
}

#[test]
fn never_is_longer_than_any_wait() {
    let forever = RetryAfter::In(Nanos::MAX);
    check(
        &[("first", refused(9, RetryAfter::Never)), ("second", refused(0, forever))],
        Some(RetryAfter::Never),
        Some("first"),
    );
}

#[test]
fn nothing_violated_means_no_wait() {
    check(&[("first", allowed(3)), ("second", allowed(2))], None, Some("second"));
    check(&[], None, None);
}

#[test]
fn a_violated_limit_binds_before_one_with_less_left() {
    check(&[("first", allowed(1)), ("second", refused(4, SOON))], Some(SOON), Some("second"));
}

#[test]
fn of_equals_the_first_binds() {
    check(&[("first", allowed(2)), ("second", allowed(2))], None, Some("first"));
}

#[test]
fn of_limits_that_are_used_up_the_last_to_recover_binds() {
    let used_up =
        |wait| Outcome::Decided(Decision { next_unit_after: Nanos(wait), ..Decision::NOT_EVALUATED });
    check(&[("first", used_up(5)), ("second", used_up(9))], None, Some("second"));
}

#[test]
fn a_concurrency_rule_binds_only_if_it_refuses_or_gives_a_slot_or_is_alone() {
    let peeked = Outcome::Decided(Decision { allowed: true, remaining: 2, ..Decision::NOT_EVALUATED });
    check(&[("slots", peeked), ("first", allowed(9))], None, Some("first"));
    check(&[("slots", peeked)], None, Some("slots"));
    check(&[("first", allowed(9)), ("slots", allowed(1))], None, Some("slots"));
    check(&[("first", allowed(9)), ("slots", refused(0, SOON))], Some(SOON), Some("slots"));
}

#[test]
fn shadow_rules_neither_bind_nor_delay() {
    let outcomes = [("shadow", refused(0, LATER)), ("first", allowed(2))];
    check(&outcomes, None, Some("first"));
    assert_eq!(answer(&outcomes).violated().count(), 0);
}

#[test]
fn a_request_that_lacks_its_identity_is_never_admitted() {
    check(&[("first", Outcome::Unidentified)], Some(RetryAfter::Never), Some("first"));
}

#[test]
fn an_unavailable_limit_blocks_only_if_it_fails_closed() {
    let undecided = RetryAfter::In(RETRY_UNDECIDED);
    check(
        &[("fails_closed", Outcome::Unavailable), ("first", refused(0, SOON))],
        Some(undecided),
        Some("fails_closed"),
    );
    check(&[("first", Outcome::Unavailable)], None, None);
}

#[test]
fn what_was_admitted_needs_no_wait_whatever_its_limits_say_now() {
    let admitted = Answer { verdict: Verdict::Allowed, ..answer(&[("first", refused(0, SOON))]) };
    assert_eq!(admitted.retry_after(), None);
}
