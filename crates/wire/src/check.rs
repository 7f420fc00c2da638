//! Checks of `leasehold.v1`: a request becomes a borrowed [`Descriptor`], an [`Answer`] becomes a response.

use leasehold_limit::check::{Answer, Attribute, Descriptor, Outcome, RuleAnswer, Source, Verdict};
use leasehold_limit::rules::RuleError;
use leasehold_limit::{Algorithm, RetryAfter};
use leasehold_model::Nanos;

use crate::duration::to_proto;
use crate::proto::leasehold::v1;

/// The cost of a check that specifies none.
const COST_DEFAULT: u64 = 1;

/// Attributes that borrow from the message.
#[must_use]
pub fn attributes(attributes: &[v1::Attribute]) -> Vec<Attribute<'_>> {
    attributes.iter().map(|one| Attribute { name: &one.name, value: &one.value }).collect()
}

/// The one descriptor of a check, borrowed from the message. An absent cost is 1; 0 is a peek.
#[must_use]
pub fn descriptor(request: &v1::CheckRequest) -> Descriptor<'_> {
    Descriptor {
        attributes: attributes(&request.attributes),
        cost: request.cost.unwrap_or(COST_DEFAULT),
        limit_override: None,
    }
}

/// The one descriptor of a peek, borrowed from the message.
#[must_use]
pub fn peek_descriptor(request: &v1::PeekRequest) -> Descriptor<'_> {
    Descriptor { attributes: attributes(&request.attributes), cost: 0, limit_override: None }
}

/// The one descriptor of a report or refund, borrowed from the message. An absent cost is 1.
#[must_use]
pub fn usage_descriptor(request: &v1::UsageRequest) -> Descriptor<'_> {
    let cost = request.cost.unwrap_or(COST_DEFAULT);
    Descriptor { attributes: attributes(&request.attributes), cost, limit_override: None }
}

impl From<v1::CheckResponse> for v1::UsageResponse {
    fn from(response: v1::CheckResponse) -> Self {
        let v1::CheckResponse { matched, degraded, rules_version, unknown_domain, .. } = response;
        Self { matched, degraded, rules_version, unknown_domain }
    }
}

impl From<&Answer> for v1::CheckResponse {
    fn from(answer: &Answer) -> Self {
        let verdict = match answer.verdict {
            Verdict::Allowed => v1::Verdict::Allowed,
            Verdict::OverLimit => v1::Verdict::OverLimit,
            Verdict::Unavailable => v1::Verdict::Unavailable,
        };
        Self {
            verdict: verdict.into(),
            matched: answer.matched().map(v1::MatchedRule::from).collect(),
            degraded: answer.degraded,
            rules_version: answer.rules_version.0,
            unknown_domain: false,
        }
    }
}

impl From<&RuleAnswer> for v1::MatchedRule {
    fn from(matched: &RuleAnswer) -> Self {
        let outcome = match matched.outcome {
            Outcome::Decided(_) if matched.decision().is_none() => v1::Outcome::Unspecified,
            Outcome::Decided(_) => v1::Outcome::Decided,
            Outcome::Unavailable => v1::Outcome::Unavailable,
            // The request lacks an attribute that the rule counts by.
            Outcome::Unidentified => v1::Outcome::Unidentified,
        };
        let mut limit = v1::Limit::from(&*matched.limit);
        if is_concurrency_limit(matched) {
            limit.period = None;
        }
        let mut proto = Self {
            rule: matched.rule.name.as_ref().to_owned(),
            limit: Some(limit),
            shadow: matched.rule.shadow,
            outcome: outcome.into(),
            allowed: !matched.refused(),
            ..Self::default()
        };
        if let Some(decision) = matched.decision() {
            proto.source = source(matched.source).into();
            proto.remaining = decision.remaining;
            proto.retry = decision.retry_after.map(|retry| match retry {
                RetryAfter::In(time) => v1::matched_rule::Retry::RetryAfter(to_proto(time)),
                RetryAfter::Never => v1::matched_rule::Retry::Never(true),
            });
            proto.reset_after = Some(to_proto(decision.reset_after));
            let next = decision.next_unit_after;
            proto.next_unit_after = (next != Nanos::MAX).then(|| to_proto(next));
            proto.wait = decision.wait.map(to_proto);
        }
        proto
    }
}

/// Whether the limit is a number of slots. Its period is then a slot's lifetime, which clients would mistake for a rate.
pub(crate) fn is_concurrency_limit(matched: &RuleAnswer) -> bool {
    matched.rule.is_concurrency() && *matched.limit.algorithm() == Algorithm::SlidingLog
}

impl v1::Limit {
    /// The number of requests that may be in flight, if this is the limit of a concurrency rule in a response.
    #[must_use]
    pub fn concurrency(&self) -> Option<u64> {
        (self.algorithm() == v1::Algorithm::SlidingLog && self.period.is_none()).then_some(self.n)
    }
}

const fn source(source: Source) -> v1::Source {
    match source {
        Source::Owner => v1::Source::Owner,
        Source::Lease => v1::Source::Lease,
        Source::DenyCache => v1::Source::DenyCache,
        Source::Fallback => v1::Source::Fallback,
    }
}

impl From<&RuleError> for v1::RuleError {
    fn from(error: &RuleError) -> Self {
        Self {
            file: error.file.clone(),
            line: u64::try_from(error.line).unwrap_or(u64::MAX),
            column: u64::try_from(error.column).unwrap_or(u64::MAX),
            field: error.field.clone(),
            message: error.message.clone(),
            fix: error.fix.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
