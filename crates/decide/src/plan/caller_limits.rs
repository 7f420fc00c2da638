//! Replaces a rule's rate and burst with those that the caller sent, for rules with
//! `caller_limit: true`.

use std::sync::Arc;

use leasehold_limit::Limit;
use leasehold_limit::rules::{Domain, Matched, is_unlimited};

use crate::{CallerLimit, CheckError, bounds};

impl CallerLimit<'_> {
    /// Applies `limits` to matches in `domain` as a check does, and drops those that become unlimited.
    ///
    /// # Errors
    /// A limit is malformed or repeated, or names no rule with `caller_limit: true`.
    pub fn apply_all(limits: &[Self], domain: &Domain, matches: &mut Vec<Matched>) -> Result<(), CheckError> {
        CallerLimits::new(Some(domain), limits).map(|limits| limits.apply(matches))
    }
}

/// Validated limits by rule name.
pub(crate) struct CallerLimits<'a>(Vec<(&'a str, Limit)>);

impl<'a> CallerLimits<'a> {
    /// In an unknown domain nothing is limited, so they are ignored.
    pub(crate) fn new(domain: Option<&Domain>, sent: &'a [CallerLimit<'_>]) -> Result<Self, CheckError> {
        let mut limits = Self(Vec::new());
        let Some(domain) = domain else { return Ok(limits) };
        for CallerLimit { rule: name, limit, burst } in sent {
            let invalid = |message: &str| bounds::invalid(format!("limits.{name:.64}"), message);
            let rule = domain
                .rules
                .iter()
                .find(|rule| *rule.name == **name)
                .ok_or_else(|| invalid("the domain has no rule of this name"))?;
            if !rule.caller_limit() {
                return Err(invalid("the rule takes no numbers from callers; give it caller_limit: true"));
            }
            if limits.get(name).is_some() {
                return Err(invalid("it is there twice; send it once"));
            }
            limits.0.push((name, rule.limit_with(limit, *burst).map_err(|message| invalid(&message))?));
        }
        Ok(limits)
    }

    pub(crate) fn get(&self, rule: &str) -> Option<&Limit> {
        self.0.iter().find(|(name, _)| *name == rule).map(|(_, limit)| limit)
    }

    /// Applies the caller's limits to matches whose numbers no override sets, and drops those that
    /// become unlimited.
    pub(crate) fn apply(&self, matches: &mut Vec<Matched>) {
        matches.retain_mut(|matched| {
            let Some(sent) = matched.key.and(self.get(&matched.rule.name)) else { return true };
            if matched.has_default_numbers() {
                matched.limit = Arc::new(sent.clone().with_timing_of(&matched.limit));
            }
            !is_unlimited(&matched.limit)
        });
    }
}
