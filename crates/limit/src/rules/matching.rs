//! Whether one rule applies to a descriptor, and with which counter and numbers.

use std::sync::Arc;

use super::normalize::{Values, named};
use super::numbers::is_unlimited;
use super::{Absent, Condition, Dimension, Matched, PER_MAX, Predicate, Rule};
use crate::check::Attribute;

/// Why a rule does not apply.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Mismatch<'r> {
    /// This condition does not hold.
    Condition(&'r Condition),
    /// This route, wildcard or regular expression does not match.
    Predicate(&'r Predicate),
    /// These predicates exempt the request.
    Exempt(&'r [Predicate]),
    /// The request lacks this attribute of `per`.
    Absent(&'r Dimension),
    /// The limit for these values is `unlimited`.
    Unlimited,
    /// The entries lead to another descriptor of the envoyproxy/ratelimit file, or to none.
    OtherDescriptor,
}

impl Rule {
    /// This rule with its counter for these attributes. `None`: it doesn't apply.
    ///
    /// An absent attribute that says `skip` beats one that says `deny`: what doesn't apply can't refuse.
    #[must_use]
    pub fn matched(rule: &Arc<Self>, attributes: &[Attribute<'_>]) -> Option<Matched> {
        Self::explain(rule, attributes).ok()
    }

    /// As [`Self::matched`], with the reason.
    ///
    /// # Errors
    /// The first reason why the rule does not apply.
    pub fn explain<'r>(rule: &'r Arc<Self>, attributes: &[Attribute<'_>]) -> Result<Matched, Mismatch<'r>> {
        match rule.ratelimit() {
            Some(settings) => settings.matched(rule, attributes).ok_or(Mismatch::OtherDescriptor),
            None => rule.options.normalizers.with(attributes, |values| Self::test(rule, values)),
        }
    }

    pub(super) fn test<'r>(rule: &'r Arc<Self>, values: Values<'_>) -> Result<Matched, Mismatch<'r>> {
        rule.check_conditions(values)?;
        let mut parts = [None; PER_MAX];
        let mut refused = false;
        for (part, dimension) in parts.iter_mut().zip(&rule.per) {
            *part = rule.value(values, &dimension.attribute);
            match (*part, dimension.absent) {
                (None, Absent::Skip) => return Err(Mismatch::Absent(dimension)),
                (None, Absent::Deny) => refused = true,
                (None, Absent::Share) | (Some(_), _) => {}
            }
        }
        let parts = &parts[..rule.per.len().min(PER_MAX)];
        let key = (!refused).then(|| rule.keys.key(parts.iter().copied()));
        let overridden = key.and_then(|key| match &rule.options.overrides {
            Some(table) => table.find(&rule.keys, key, parts).map(|found| (&found.limit, &found.escrow)),
            None => rule.overrides.get(&key).map(|found| (&found.limit, &found.escrow)),
        });
        let (limit, escrow) = overridden.unwrap_or((&rule.limit, &rule.escrow));
        if is_unlimited(limit) && !refused {
            return Err(Mismatch::Unlimited);
        }
        Ok(Matched { rule: rule.clone(), limit: limit.clone(), escrow: escrow.clone(), key })
    }

    fn check_conditions(&self, values: Values<'_>) -> Result<(), Mismatch<'_>> {
        for condition in &self.when {
            if !named(values.all, &condition.attribute).any(|value| condition.pattern.matches(value)) {
                return Err(Mismatch::Condition(condition));
            }
        }
        if let Some(failed) = self.predicates().iter().find(|predicate| !predicate.holds(values.all)) {
            return Err(Mismatch::Predicate(failed));
        }
        let exempt = self.exemptions().find(|all| all.iter().all(|predicate| predicate.exempts(values)));
        exempt.map_or(Ok(()), |predicates| Err(Mismatch::Exempt(predicates)))
    }

    /// What a name in `per` stands for: a part that a condition captures, or else the first attribute of that name.
    fn value<'a>(&self, values: Values<'a>, name: &str) -> Option<&'a [u8]> {
        let mut capturing = self.predicates().iter().filter(|predicate| predicate.matcher.captures(name));
        let captured = capturing.find_map(|predicate| {
            let attribute = predicate.attribute();
            named(values.readings, attribute)
                .chain(named(values.all, attribute))
                .find_map(|value| predicate.matcher.capture(value, name))
        });
        captured.or_else(|| {
            let normal = named(values.normal, name).next()?;
            // A path that meets the rule in another reading only counts as that reading.
            let reading = named(values.readings, name).find(|reading| self.accepts(name, reading));
            Some(reading.filter(|_| !self.accepts(name, normal)).unwrap_or(normal))
        })
    }

    /// Whether `value` meets the conditions on the attribute `name`.
    fn accepts(&self, name: &str, value: &[u8]) -> bool {
        self.when.iter().all(|one| *one.attribute != *name || one.pattern.matches(value))
            && self.predicates().iter().all(|one| one.attribute() != name || one.matcher.matches(value))
    }
}
