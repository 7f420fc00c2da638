//! The arguments and results of reservations, callers' own limits and usage queries.

use std::borrow::Cow;
use std::sync::Arc;

use leasehold_limit::Limit;
use leasehold_limit::check::Answer;
use leasehold_limit::rules::Rule;
use leasehold_model::Nanos;

use crate::Reservation;

/// A caller's rate and burst for a rule with `caller_limit: true`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerLimit<'a> {
    pub(crate) rule: Cow<'a, str>,
    pub(crate) limit: Cow<'a, str>,
    pub(crate) burst: Option<u64>,
}

impl<'a> CallerLimit<'a> {
    /// `limit` is spelled as in a rule file, such as `500/min`.
    pub fn new(rule: impl Into<Cow<'a, str>>, limit: impl Into<Cow<'a, str>>, burst: Option<u64>) -> Self {
        Self { rule: rule.into(), limit: limit.into(), burst }
    }
}

/// The result of [`Decider::reserve`](crate::Decider::reserve).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Reserved {
    /// As for a check.
    pub answer: Answer,
    /// Absent if the request was refused, or asked for slots only and needs none. A degraded refusal under a request id
    /// has one, because it may have been charged: retry the request, or settle it for 0.
    pub reservation: Option<Reservation>,
}

/// The true cost of a reservation. By default the estimates stand.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settlement<'a> {
    pub(crate) cost: Option<u64>,
    pub(crate) by_rule: &'a [(&'a str, u64)],
}

impl<'a> Settlement<'a> {
    /// `cost` is for the rules that `by_rule` does not name.
    #[must_use]
    pub const fn new(cost: Option<u64>, by_rule: &'a [(&'a str, u64)]) -> Self {
        Self { cost, by_rule }
    }
}

/// What a customer has used of one rule.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RuleUsage {
    /// The rule.
    pub rule: Arc<Rule>,
    /// The customer's limit.
    pub limit: Arc<Limit>,
    /// Includes debt and open reservations.
    pub used: u64,
    /// The part of `used` that an owner's crash charged to every key, for usage that it may have lost.
    pub crash_charge: u64,
    /// Zero during a lockout.
    pub remaining: u64,
    /// Time until the counter is fully replenished.
    pub reset_after: Nanos,
    /// What is left of a lockout.
    pub locked_for: Nanos,
}
