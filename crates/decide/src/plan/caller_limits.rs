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
#[derive(Default)]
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

    /// Applies the caller's limits to matches whose rate and burst no override sets, and drops those that
    /// become unlimited.
    pub(crate) fn apply(&self, matches: &mut Vec<Matched>) {
        matches.retain_mut(|matched| {
            let Some(sent) = matched.key.and(self.get(&matched.rule.name)) else { return true };
            let rate_comes_from_rule = matched.has_default_numbers();
            if rate_comes_from_rule {
                // The `billing_day` and `block_for` stay.
                matched.limit = Arc::new(sent.clone().with_timing_of(&matched.limit));
            }
            !is_unlimited(&matched.limit)
        });
    }

    /// As [`Matched::unblocked`], with the caller's limit applied.
    pub(crate) fn unblocked(&self, matched: &Matched) -> Option<Matched> {
        let mut beneath = vec![matched.beneath_block()?];
        self.apply(&mut beneath);
        beneath.pop().filter(|own| own.fixed(0).is_none()).or_else(|| matched.unblocked())
    }
}

#[cfg(test)]
mod tests {
    use leasehold_limit::KeySecret;
    use leasehold_limit::check::Attribute;
    use leasehold_limit::rules::{Rule, StoredOverride, StoredOverrides, parse};

    use super::*;

    const RULES: &str = "
domain: api
normalize: { user: lowercase }
limits:
  - { name: tokens, per: [user], limit: 100/month, algorithm: fixed_window, caller_limit: true }
  - { name: slots, per: [user], concurrency: 3, caller_limit: true }
overrides:
  - { limit: tokens, values: [exact, UPPER, 10.0.0.0/8], set: { limit: 100/month } }
  - { limit: tokens, values: [both], set: { limit: 100/month, billing_day: 5 } }
  - { limit: tokens, values: [day, stored, 192.0.2.0/24], set: { billing_day: 5 } }
  - { limit: tokens, values: [first], set: { billing_day: 1 } }
  - { limit: slots, values: [10.0.0.0/8], set: { concurrency: 3 } }
";

    #[test]
    fn the_billing_day_of_the_file_outlasts_a_stored_override_without_one() {
        let read = |text: &str| parse("rules", text, &KeySecret::new([0; 16])).unwrap();
        for beneath in ["unlimited", "50/day"] {
            let mut stored = StoredOverrides::of(RULES);
            for (limit, expires_at_ms) in [(beneath, None), ("900/month", Some(1))] {
                let mut new = StoredOverride::new(
                    "tokens".into(),
                    [("user".into(), "day".into())].into(),
                    limit.into(),
                );
                new.expires_at_ms = expires_at_ms;
                stored.set(&read(RULES), new);
            }
            let domain = read(&stored.append_to(RULES).unwrap());
            let matched =
                Rule::matched(&domain.rules[0], &[Attribute { name: "user", value: b"day" }]).unwrap();
            assert_eq!(matched.rule.describe(&matched.limit), "900/month from day 5", "{beneath}");
        }
    }

    #[test]
    fn an_override_that_repeats_the_default_takes_precedence_over_the_caller() {
        let read = |text: &str| parse("rules", text, &KeySecret::new([0; 16])).unwrap();
        let (mut stored, attributes) = (StoredOverrides::of(RULES), [("user".into(), "stored".into())]);
        stored.set(&read(RULES), StoredOverride::new("tokens".into(), attributes.into(), "100/month".into()));
        let domain = read(&stored.append_to(RULES).unwrap());
        let sent = [CallerLimit::new("tokens", "900/month", None), CallerLimit::new("slots", "8", None)];
        for (user, tokens, slots) in [
            ("other", "900/month", "8 in flight"),
            ("exact", "100/month", "8 in flight"),
            ("upper", "100/month", "8 in flight"),
            ("10.1.2.3", "100/month", "3 in flight"),
            ("both", "100/month from day 5", "8 in flight"),
            ("stored", "100/month from day 5", "8 in flight"),
            ("day", "900/month from day 5", "8 in flight"),
            ("192.0.2.1", "900/month from day 5", "8 in flight"),
            ("first", "900/month", "8 in flight"),
        ] {
            let attributes = [Attribute { name: "user", value: user.as_bytes() }];
            let mut matches =
                domain.rules.iter().filter_map(|rule| Rule::matched(rule, &attributes)).collect();
            CallerLimit::apply_all(&sent, &domain, &mut matches).unwrap();
            let applied: Vec<_> = matches.iter().map(|one| one.rule.describe(&one.limit)).collect();
            assert_eq!(applied, [tokens, slots], "{user}");
        }
    }
}
