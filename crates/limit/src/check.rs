//! The request and answer types that all APIs share.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::sync::Arc;

use leasehold_model::{Nanos, RequestId, RulesVersion};

use crate::rules::{OnUnavailable, Rule};
use crate::{Decision, Limit, RetryAfter};

/// The retry delay for an undecided request: about the time that a failover takes.
pub const RETRY_UNDECIDED: Nanos = Nanos::from_secs(1);

/// One attribute of a request: a name and raw bytes, both case-sensitive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attribute<'a> {
    /// As rules spell it in `when` and `per`.
    pub name: &'a str,
    /// As sent. Rule matching normalizes paths, and what the rules ask for.
    pub value: &'a [u8],
}

/// One thing to be counted: attributes, and what it costs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Descriptor<'a> {
    /// In the caller's order. Of two with one name, either can meet a condition, and the first names the counter.
    pub attributes: Vec<Attribute<'a>>,
    /// Tokens to charge. 0 peeks.
    pub cost: u64,
    /// A limit sent with the request (Envoy's override). It replaces every rule for this descriptor.
    pub limit_override: Option<Limit>,
}

/// One request: charged to every limit that matches any of its descriptors, or to none of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The namespace of rules.
    pub domain: &'a str,
    /// At least one.
    pub descriptors: Vec<Descriptor<'a>>,
    /// Present: a retry under the same id is charged once and gets the same answer.
    pub request_id: Option<RequestId>,
}

/// What to do with a request as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Go ahead: everything was charged (or, for a peek, could be).
    Allowed,
    /// At least one enforced limit refused; nothing was charged.
    OverLimit,
    /// It could not be decided and a rule declares `on_unavailable: deny`; nothing was charged.
    Unavailable,
}

impl Verdict {
    /// The verdict's name in bodies, headers, tables and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::OverLimit => "over_limit",
            Self::Unavailable => "unavailable",
        }
    }
}

/// The answer to a [`Request`].
#[derive(Clone, Debug)]
pub struct Answer {
    /// The overall result.
    pub verdict: Verdict,
    /// One for each descriptor, in request order.
    pub descriptors: Vec<DescriptorAnswer>,
    /// An owner was unavailable, so a fallback reserve or a failure mode decided.
    pub degraded: bool,
    /// The rules that decided.
    pub rules_version: RulesVersion,
}

/// The results for one descriptor.
#[derive(Clone, Debug, Default)]
pub struct DescriptorAnswer {
    /// Every rule that matched, in rule order; empty when none did.
    pub matched: Vec<RuleAnswer>,
}

/// The result of one rule.
#[derive(Clone, Debug)]
pub struct RuleAnswer {
    /// The rule that matched.
    pub rule: Arc<Rule>,
    /// The effective limit: the rule's own, or an override's.
    pub limit: Arc<Limit>,
    /// The outcome.
    pub outcome: Outcome,
    /// The decision's source. Meaningless unless the outcome is a decision.
    pub source: Source,
}

/// Where a decision was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Source {
    /// The owner of the counter.
    #[default]
    Owner,
    /// A lease holder, from leased tokens.
    Lease,
    /// A lease holder, from a cached denial that is still valid.
    DenyCache,
    /// A process that could not reach the owner, from its fallback reserve or a `best_effort` counter.
    Fallback,
}

impl Source {
    /// The source's name in bodies, tables, traces and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Owner => "owner",
            Self::Lease => "lease",
            Self::DenyCache => "deny_cache",
            Self::Fallback => "fallback",
        }
    }
}

/// The outcome of checking one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The counter answered.
    Decided(Decision),
    /// The owner was unavailable, so the rule's `on_unavailable` applies.
    Unavailable,
    /// An attribute in `per` is absent, and the rule refuses such requests. Or a path is ambiguous in a part that it counts by.
    Unidentified,
}

impl RuleAnswer {
    /// The limit that the owner enforces: [`Self::limit`], less the fallback reserve.
    #[must_use]
    pub fn owners_limit(&self) -> Cow<'_, Limit> {
        self.rule.owners_part(&self.limit)
    }

    /// Whether this limit refused, shadow rules included.
    #[must_use]
    pub fn refused(&self) -> bool {
        match self.outcome {
            Outcome::Decided(decision) => !decision.allowed,
            Outcome::Unavailable => self.rule.on_unavailable != OnUnavailable::Allow,
            Outcome::Unidentified => true,
        }
    }

    /// Whether this limit blocks the request: it refused, and is not a shadow rule.
    #[must_use]
    pub fn violated(&self) -> bool {
        !self.rule.shadow && self.refused()
    }

    /// Whether it was answered without the owner, by a fallback or a failure mode.
    #[must_use]
    pub fn degraded(&self) -> bool {
        match self.outcome {
            Outcome::Decided(_) => self.source == Source::Fallback,
            Outcome::Unavailable => true,
            Outcome::Unidentified => false,
        }
    }

    /// Records that the limit is undecided because its owner has no room for another key.
    pub const fn set_at_key_bound(&mut self) {
        // `Outcome` cannot gain a variant, and `source` is otherwise unused without a decision.
        (self.outcome, self.source) = (Outcome::Unavailable, Source::DenyCache);
    }

    /// Whether the limit is undecided because its owner has no room for another key.
    #[must_use]
    pub const fn is_at_key_bound(&self) -> bool {
        matches!((self.outcome, self.source), (Outcome::Unavailable, Source::DenyCache))
    }

    /// What the counter answered, if it was asked.
    #[must_use]
    pub fn decision(&self) -> Option<&Decision> {
        match &self.outcome {
            Outcome::Decided(decision) => (*decision != Decision::NOT_EVALUATED).then_some(decision),
            Outcome::Unavailable | Outcome::Unidentified => None,
        }
    }

    /// When this limit would admit the request. `None` unless it is violated.
    #[must_use]
    pub fn retry_after(&self) -> Option<RetryAfter> {
        if !self.violated() {
            return None;
        }
        match self.outcome {
            Outcome::Decided(decision) => decision.retry_after,
            // The same request lacks the same attribute at any time.
            Outcome::Unidentified => Some(RetryAfter::Never),
            Outcome::Unavailable => Some(RetryAfter::In(RETRY_UNDECIDED)),
        }
    }

    /// If a refused request stays charged here, as reported usage does: how long that keeps out its retry.
    fn wait_after_charge(&self) -> Option<RetryAfter> {
        // A lease only estimates what is left.
        let is_known = !self.rule.shadow && self.source != Source::Lease;
        let decision = self.decision().filter(|decision| decision.granted > 0 && is_known)?;
        let wait = if self.rule.ratelimit().is_some() && decision.remaining < decision.granted {
            decision.reset_after
        } else {
            decision.next_unit_after
        };
        Some(if wait == Nanos::MAX { RetryAfter::Never } else { RetryAfter::In(wait) })
    }

    /// Units left; 0 where no counter answered.
    #[must_use]
    pub fn remaining(&self) -> u64 {
        self.decision().map_or(0, |decision| decision.remaining)
    }

    /// A sort key that puts the most restrictive limit first: violated ones by longest wait, then by fewest tokens left, then
    /// by the longest time until the next one. A concurrency rule that has room and gave the request no slot comes last.
    #[must_use]
    pub fn rank(&self) -> impl Ord + Copy + use<> {
        let next_unit_after = self.decision().map_or(Nanos::ZERO, |decision| decision.next_unit_after);
        let is_unused_slot =
            self.decision().is_some_and(|decision| decision.allowed && decision.granted == 0)
                && self.rule.is_concurrency();
        (Reverse(self.retry_after()), is_unused_slot, self.remaining(), Reverse(next_unit_after))
    }
}

impl DescriptorAnswer {
    /// The most restrictive limit: the first by [`rank`](RuleAnswer::rank), then by rule order.
    ///
    /// Ignores shadow rules and limits that failed open.
    #[must_use]
    pub fn binding(&self) -> Option<&RuleAnswer> {
        binding(self.matched.iter())
    }
}

impl Answer {
    /// Whether the request may go ahead.
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        self.verdict == Verdict::Allowed
    }

    /// Why limits are undecided, for messages to callers. Meaningful only if some are.
    #[must_use]
    pub fn unavailable_reason(&self) -> &'static str {
        if self.matched().any(RuleAnswer::is_at_key_bound) {
            "there is no room for new keys (counters.keys_per_domain_max or counters.keys_max)"
        } else {
            "the counter's owner is unavailable"
        }
    }

    /// Every matched limit, over all descriptors.
    pub fn matched(&self) -> impl Iterator<Item = &RuleAnswer> {
        self.descriptors.iter().flat_map(|descriptor| &descriptor.matched)
    }

    /// Every limit that blocks the request.
    pub fn violated(&self) -> impl Iterator<Item = &RuleAnswer> {
        let blocks = self.blocks();
        self.matched().filter(move |answer| blocks(answer))
    }

    /// Tells whether one of its limits blocks the request. Rules in quota mode are alternatives, and do so only together.
    pub fn blocks(&self) -> impl Fn(&RuleAnswer) -> bool + use<> {
        let has_quota = self.matched().any(|answer| answer.rule.quota_mode() && !answer.violated());
        move |answer| answer.violated() && !(has_quota && answer.rule.quota_mode())
    }

    /// When every limit would admit: the longest wait of those that are violated, or that the refused request's own usage has
    /// used up. One rule in quota mode is enough to admit, so only the shortest wait of those counts.
    ///
    /// `None` exactly when the request is allowed.
    #[must_use]
    pub fn retry_after(&self) -> Option<RetryAfter> {
        if self.verdict == Verdict::Allowed {
            return None;
        }
        let waits = |quota_mode| {
            self.violated()
                .filter(move |answer| answer.rule.quota_mode() == quota_mode)
                .filter_map(RuleAnswer::retry_after)
        };
        // A denial always has a retry time, even if none of its limits gives one.
        let longest = waits(false).max().max(waits(true).min()).unwrap_or(RetryAfter::In(RETRY_UNDECIDED));
        let required = self.matched().filter(|answer| !answer.rule.quota_mode());
        Some(required.filter_map(RuleAnswer::wait_after_charge).fold(longest, RetryAfter::max))
    }

    /// The most restrictive limit of all descriptors: see [`DescriptorAnswer::binding`].
    #[must_use]
    pub fn binding(&self) -> Option<&RuleAnswer> {
        binding(self.matched())
    }
}

fn binding<'a>(answers: impl Iterator<Item = &'a RuleAnswer>) -> Option<&'a RuleAnswer> {
    let enforced = answers.filter(|answer| !answer.rule.shadow);
    enforced
        .filter(|answer| answer.violated() || answer.decision().is_some())
        .min_by_key(|answer| answer.rank())
}

#[cfg(test)]
mod tests;
