//! Predicts from a peek whether a call's hits would fit.
//!
//! Invariant: nothing is charged, and each descriptor is judged by itself.

use leasehold_limit::check::{Answer, Outcome, Request, RuleAnswer, Verdict};
use leasehold_limit::{Algorithm, Decision, Limit, RetryAfter};
use leasehold_model::Nanos;

/// The same request without costs.
pub(super) fn of<'a>(request: &Request<'a>) -> Request<'a> {
    let mut peek = request.clone();
    peek.descriptors.iter_mut().for_each(|descriptor| descriptor.cost = 0);
    peek
}

/// Makes the answer to the peek of `request` refuse each cost that exceeds what is left.
pub(super) fn refuse_excess(answer: &mut Answer, request: &Request<'_>) {
    for (descriptor, peeked) in request.descriptors.iter().zip(&mut answer.descriptors) {
        for limit in &mut peeked.matched {
            limit.outcome = refusal(limit, descriptor.cost).map_or(limit.outcome, Outcome::Decided);
        }
    }
    if answer.violated().any(|limit| limit.decision().is_some()) {
        answer.verdict = Verdict::OverLimit;
    }
}

/// Whether `cost` does not fit into what a peek found left of an envoyproxy/ratelimit limit.
pub(super) fn exceeds_ratelimit(peeked: &RuleAnswer, cost: u64) -> bool {
    // A peek at an unused limit of 0 may carry no decision.
    let (allowed, remaining) =
        peeked.decision().map_or((true, peeked.limit.n()), |left| (left.allowed, left.remaining));
    peeked.rule.ratelimit().is_some() && (!allowed || remaining < cost)
}

/// `None` if the peek's own outcome stands. A post-paid or concurrency rule needs one token, whatever the cost is.
fn refusal(peeked: &RuleAnswer, cost: u64) -> Option<Decision> {
    let is_larger = cost > 1 || peeked.rule.ratelimit().is_some();
    let needs_cost = is_larger && !peeked.rule.post_paid() && !peeked.rule.is_concurrency();
    let left = peeked.decision().filter(|left| needs_cost && left.remaining < cost)?;
    let wait = if cost > peeked.limit.cap() {
        RetryAfter::Never
    } else {
        RetryAfter::In(time_until_room(&peeked.limit, left, cost))
    };
    // A lockout may last longer.
    Some(Decision { allowed: false, retry_after: left.retry_after.max(Some(wait)), ..*left })
}

/// Exact for buckets and fixed windows. A sliding limit may have room before it is full again.
fn time_until_room(limit: &Limit, left: &Decision, cost: u64) -> Nanos {
    match limit.algorithm() {
        Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
            Nanos(left.reset_after.0.saturating_sub(limit.refill_time(limit.cap() - cost).0))
        }
        Algorithm::FixedWindow(_) | Algorithm::SlidingLog | Algorithm::SlidingCounter => left.reset_after,
    }
}
