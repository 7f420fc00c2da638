//! Fixtures: answers for the conversion tests.

pub(crate) mod arbitrary;
pub(crate) mod arbitrary_control;

use std::sync::Arc;

use leasehold_limit::check::{Answer, DescriptorAnswer, Outcome, RuleAnswer, Source, Verdict};
use leasehold_limit::rules::{self, Rule};
use leasehold_limit::{Algorithm, Decision, KeySecret, Limit, RetryAfter, Window};
use leasehold_model::{Nanos, RulesVersion};

/// `n` tokens per `period`, in windows that are aligned to the Unix epoch.
pub(crate) fn fixed_window(n: u64, period: Nanos) -> Limit {
    Limit::new(Algorithm::FixedWindow(Window::Epoch), n, period).unwrap()
}

/// A rule of this name, 10 a minute.
pub(crate) fn rule(name: &str) -> Rule {
    let text = format!("domain: api\nlimits: [{{ name: {name}, limit: 10/60s, algorithm: fixed_window }}]\n");
    let domain = rules::parse("rules", &text, &KeySecret::new([1; 16])).unwrap();
    Rule::clone(&domain.rules[0])
}

/// A rule's answer with this outcome.
pub(crate) fn rule_answer(rule: Rule, outcome: Outcome) -> RuleAnswer {
    RuleAnswer { limit: Arc::clone(&rule.limit), rule: Arc::new(rule), outcome, source: Source::Owner }
}

pub(crate) fn allowed_with_remaining(remaining: u64) -> Outcome {
    Outcome::Decided(Decision {
        allowed: true,
        granted: 1,
        remaining,
        retry_after: None,
        reset_after: Nanos::from_millis(41_500),
        next_unit_after: if remaining == 0 { Nanos::from_millis(5_500) } else { Nanos::ZERO },
        wait: None,
    })
}

pub(crate) fn denied(retry_after: RetryAfter) -> Outcome {
    Outcome::Decided(Decision {
        allowed: false,
        granted: 0,
        remaining: 0,
        retry_after: Some(retry_after),
        reset_after: Nanos::from_secs(42),
        next_unit_after: Nanos::from_secs(3),
        wait: None,
    })
}

/// An answer with these rule answers per descriptor, and the verdict that follows from them.
pub(crate) fn answer(descriptors: Vec<Vec<RuleAnswer>>) -> Answer {
    let descriptors: Vec<_> = descriptors.into_iter().map(|matched| DescriptorAnswer { matched }).collect();
    let all = || descriptors.iter().flat_map(|descriptor| &descriptor.matched);
    let is_unavailable = |matched: &RuleAnswer| matched.outcome == Outcome::Unavailable;
    let verdict = match all().find(|matched| matched.violated()) {
        Some(matched) if is_unavailable(matched) => Verdict::Unavailable,
        Some(_) => Verdict::OverLimit,
        None => Verdict::Allowed,
    };
    let degraded = all().any(is_unavailable);
    Answer { verdict, descriptors, degraded, rules_version: RulesVersion(7) }
}
