//! The decisions that a sidecar reports to its node, so that operators see all traffic in one place.

use crate::proto::leasehold::v1 as proto;

/// The requests that a sidecar has decided since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decisions {
    /// By verdict.
    pub verdicts: Verdicts,
    /// By domain and rule name, which the node may not know. At most [`super::BATCH_REQUESTS_MAX`].
    pub rules: Vec<((String, String), RuleCounts)>,
}

/// Requests by verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// Allowed.
    pub allowed: u64,
    /// Denied by a limit.
    pub over_limit: u64,
    /// Denied by a rule that fails closed.
    pub unavailable: u64,
}

/// The decisions of one rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleCounts {
    /// Allowed.
    pub allowed: u64,
    /// Denied for any reason.
    pub denied: u64,
    /// Of both, those that `on_unavailable` decided.
    pub degraded: u64,
}

impl Verdicts {
    /// Combines the two, field by field.
    #[must_use]
    pub fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            allowed: combine(self.allowed, other.allowed),
            over_limit: combine(self.over_limit, other.over_limit),
            unavailable: combine(self.unavailable, other.unavailable),
        }
    }
}

impl RuleCounts {
    /// Combines the two, field by field.
    #[must_use]
    pub fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            allowed: combine(self.allowed, other.allowed),
            denied: combine(self.denied, other.denied),
            degraded: combine(self.degraded, other.degraded),
        }
    }
}

impl From<Decisions> for proto::Decisions {
    fn from(Decisions { verdicts: Verdicts { allowed, over_limit, unavailable }, rules }: Decisions) -> Self {
        let rules = rules.into_iter().map(|((domain, rule), RuleCounts { allowed, denied, degraded })| {
            proto::RuleDecisions { domain, rule, allowed, denied, degraded }
        });
        Self { allowed, over_limit, unavailable, rules: rules.collect() }
    }
}

impl From<proto::Decisions> for Decisions {
    fn from(proto::Decisions { allowed, over_limit, unavailable, rules }: proto::Decisions) -> Self {
        let rules =
            rules.into_iter().map(|proto::RuleDecisions { domain, rule, allowed, denied, degraded }| {
                ((domain, rule), RuleCounts { allowed, denied, degraded })
            });
        Self { verdicts: Verdicts { allowed, over_limit, unavailable }, rules: rules.collect() }
    }
}
