//! One descriptor's status: its most restrictive limit, the remaining tokens and the reset time.

use leasehold_limit::RetryAfter;
use leasehold_limit::check::{Answer, DescriptorAnswer, RuleAnswer};
use leasehold_model::Nanos;

use super::unit::unit_of_rule;
use crate::duration::to_proto_secs;
use crate::proto::envoy::service::ratelimit::v3::rate_limit_response::{Code, DescriptorStatus, RateLimit};

/// A refused call's retry time, and the fewest tokens that any of its statuses shows with a limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refusal {
    retry_after: Nanos,
    remaining: u64,
}

impl Refusal {
    pub(super) fn of(answer: &Answer) -> Option<Self> {
        let RetryAfter::In(retry_after) = answer.retry_after()? else { return None };
        let shown = answer.descriptors.iter().filter_map(|descriptor| descriptor.binding()?.decision());
        Some(Self { retry_after, remaining: shown.map(|decision| decision.remaining).min()? })
    }

    /// Envoy's headers show the status with the fewest tokens, even if that is OK. Its reset must not follow the retry time.
    fn shorten(self, reset: Nanos, limit: &RuleAnswer) -> Nanos {
        let may_be_shown = limit.remaining() <= self.remaining && limit.rule.ratelimit().is_none();
        if may_be_shown { reset.min(self.retry_after) } else { reset }
    }
}

/// The status of one descriptor. Shadow rules are omitted, because they must not affect clients.
///
/// A descriptor is OK without a limit if no enforced rule matches it, or if its counters are unavailable and fail open. A
/// denial without a counter has no limit either, or Envoy would show 0 as remaining.
pub(super) fn of(answer: &DescriptorAnswer, refusal: Option<Refusal>) -> DescriptorStatus {
    // The binding limit is the most restrictive one.
    let Some(binding) = answer.binding() else {
        return DescriptorStatus { code: Code::Ok.into(), ..DescriptorStatus::default() };
    };
    let code = if binding.violated() { Code::OverLimit } else { Code::Ok };
    DescriptorStatus {
        code: code.into(),
        current_limit: binding.decision().map(|_| rate_limit(binding)),
        limit_remaining: u32::try_from(binding.remaining()).unwrap_or(u32::MAX),
        duration_until_reset: until_reset(binding)
            .map(|time| refusal.map_or(time, |refusal| refusal.shorten(time, binding)))
            .map(to_proto_secs),
        quota: None,
    }
}

/// If denied, the time until it would be admitted. If exhausted, until the next token. Otherwise, until the counter is full.
fn until_reset(matched: &RuleAnswer) -> Option<Nanos> {
    let decision = matched.decision()?;
    let time = match decision.retry_after {
        Some(RetryAfter::In(time)) => time,
        Some(RetryAfter::Never) | None if decision.remaining > 0 => decision.reset_after,
        Some(RetryAfter::Never) | None => decision.next_unit_after,
    };
    (time != Nanos::MAX).then_some(time)
}

/// A burst above the rate is shown with the time that refills it, so that what remains never exceeds the limit.
fn rate_limit(matched: &RuleAnswer) -> RateLimit {
    let limit = &matched.limit;
    // `n` is the tokens per period, and `cap` the capacity.
    let (quota, period) = if limit.cap() > limit.n() {
        let refill =
            (u128::from(limit.cap()) * u128::from(limit.period().0)).div_ceil(limit.n().max(1).into());
        (limit.cap(), Nanos::from_secs(Nanos(u64::try_from(refill).unwrap_or(u64::MAX)).secs_ceil()))
    } else {
        (limit.n(), limit.period())
    };
    let period = unit_of_rule(matched, period);
    RateLimit {
        requests_per_unit: u32::try_from(quota).unwrap_or(u32::MAX),
        unit: period.unit.into(),
        name: matched.rule.name.as_ref().to_owned(),
        unit_multiplier: (period.count != 1).then_some(period.count),
    }
}
