//! Replaces a rule's rate and burst with those that the caller sent, for rules with
//! `caller_limit: true`.

use std::sync::Arc;

use leasehold_limit::Limit;
use leasehold_limit::rules::{Domain, Matched, is_unlimited};

use crate::{CallerLimit, CheckError, bounds};

/// Validated limits by rule name.
pub(crate) struct CallerLimits<'a>(Vec<(&'a str, Arc<Limit>)>);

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
            limits
                .0
                .push((name, Arc::new(rule.limit_with(limit, *burst).map_err(|message| invalid(&message))?)));
        }
        Ok(limits)
    }

    pub(crate) fn get(&self, rule: &str) -> Option<&Arc<Limit>> {
        self.0.iter().find(|(name, _)| *name == rule).map(|(_, limit)| limit)
    }

    /// Applies the caller's limits to matches without an override, and drops those that become
    /// unlimited.
    pub(crate) fn apply(&self, matches: &mut Vec<Matched>) {
        matches.retain_mut(|Matched { rule, limit, key, .. }| {
            let Some((sent, key)) = self.get(&rule.name).zip(*key) else { return true };
            if *limit == rule.limit && !rule.overrides.contains_key(&key) {
                *limit = Arc::clone(sent);
            } else if *limit != rule.limit && Limit::clone(limit).with_timing_of(&rule.limit) == *rule.limit {
                *limit = Arc::new(Limit::clone(sent).with_timing_of(limit));
            }
            !is_unlimited(limit)
        });
    }
}
