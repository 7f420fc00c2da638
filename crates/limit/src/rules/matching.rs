//! Whether one rule applies to a descriptor, and with which counter and limit.
//!
//! [`NormalizedAttributes`] has each attribute's `normal` form, and the `readings` of an ambiguous path: the other ways in
//! which servers may interpret it. `all_spellings` is both of those plus the values as sent.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::Key;

use super::conditions::Exemption;
use super::limit_fields::is_unlimited;
use super::normalize::{NormalizedAttributes, V6_PREFIX_DEFAULT, counted_prefix, values_named};
use super::overrides::{OverrideTable, Restriction};
use super::path;
use super::pattern::Comparison;
use super::warnings::with_braced_parameters;
use super::{Absent, Condition, Dimension, Escrow, Matched, Override, PER_MAX, Pattern, Predicate, Rule};
use crate::check::Attribute;
use crate::{Limit, RuleKeys};

/// Servers would take different parts from a path. Its sender could name one value to the server and another to the limiter.
struct Ambiguous;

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
            None => rule.options.normalizers.with_normalized(attributes, |values| Self::test(rule, values)),
        }
    }

    /// The counter that this rule keeps for the customer with these attributes. Conditions on other attributes are ignored.
    #[must_use]
    pub fn of_customer(rule: &Arc<Self>, attributes: &[Attribute<'_>]) -> Option<Matched> {
        Self::counter_of_customer(rule, attributes)
            .filter(|matched| rule.ratelimit().is_some() || !matched.is_unlimited())
    }

    /// As [`Self::of_customer`], but also while the customer is unlimited: the counter may hold earlier usage.
    #[must_use]
    pub fn counter_of_customer(rule: &Arc<Self>, attributes: &[Attribute<'_>]) -> Option<Matched> {
        if rule.ratelimit().is_some() {
            return Self::matched(rule, attributes);
        }
        let conditions =
            rule.conditions().filter(|(name, _)| values_named(attributes, name).next().is_some());
        let view = RuleView { conditions, keys: &rule.keys, common: SharedFields::of(rule) };
        // A part that is given by its name stands for what the rule would capture, unless its source is given too.
        let normalizers = &rule.options.normalizers;
        let is_given = |name| values_named(attributes, name).next().is_some();
        let as_captured = |&Attribute { name, value }: &Attribute<'_>| {
            let has_source =
                rule.predicates().iter().any(|one| one.captures(name) && is_given(one.attribute()));
            normalizers.as_captured(rule.predicates(), name, value).filter(|_| !has_source)
        };
        let parts: Vec<_> = attributes.iter().map(as_captured).collect();
        let attributes: Vec<_> = attributes
            .iter()
            .zip(&parts)
            .map(|(given, part)| Attribute { value: part.as_deref().unwrap_or(given.value), ..*given })
            .collect();
        normalizers.with_normalized(&attributes, |values| {
            rule.per.iter().find_map(|dimension| view.value(rule, values, &dimension.attribute)?.ok())?;
            view.counter(rule, values).ok()
        })
    }

    pub(super) fn test<'r>(
        rule: &'r Arc<Self>,
        values: NormalizedAttributes<'_>,
    ) -> Result<Matched, Mismatch<'r>> {
        rule.view().test(rule, values).map_err(|miss| match miss {
            Miss::Condition(position) => match rule.when.get(position) {
                Some(condition) => Mismatch::Condition(condition),
                None => Mismatch::Predicate(&rule.predicates()[position - rule.when.len()]),
            },
            Miss::Other(mismatch) => mismatch,
        })
    }

    /// The values of `per` that select the counter for these attributes: normalized, or captured by a condition.
    #[must_use]
    pub fn counted_values(&self, attributes: &[Attribute<'_>]) -> Vec<Option<Vec<u8>>> {
        let view = self.view();
        self.options.normalizers.with_normalized(attributes, |values| {
            self.per
                .iter()
                .map(|one| Some(view.value(self, values, &one.attribute)?.ok()?.into_owned()))
                .collect()
        })
    }

    fn view(&self) -> RuleView<'_, impl Iterator<Item = (&str, Comparison<'_>)> + Clone> {
        RuleView { conditions: self.conditions(), keys: &self.keys, common: SharedFields::of(self) }
    }

    /// [`Self::when`], then the predicates, each with its attribute.
    pub(super) fn conditions(&self) -> impl Iterator<Item = (&str, Comparison<'_>)> + Clone {
        let plain = self.when.iter().map(|one| (&*one.attribute, one.pattern.comparison()));
        plain.chain(self.predicates().iter().map(|one| (one.attribute(), one.matcher.comparison())))
    }

    /// Whether a condition on `ip` names a part of an IPv6 /64 network, although the file does not normalize that attribute.
    /// Callers that send the network of a client never meet it.
    #[must_use]
    pub fn names_part_of_ipv6_client(&self) -> bool {
        let is_narrow = |(attribute, comparison): (&str, Comparison<'_>)| {
            attribute == "ip"
                && matches!(comparison, Comparison::Pattern(Pattern::Cidr(networks))
                    if networks.iter().any(|&network| network.prefix_len() > counted_prefix(network, V6_PREFIX_DEFAULT)))
        };
        self.options.normalizers.configured_steps("ip").is_none()
            && self.conditions_and_exemptions().any(is_narrow)
    }

    /// If a condition on `route` has a parameter such as `:id` or `<id>`: that route with `{id}`.
    #[must_use]
    pub fn route_with_braces(&self) -> Option<String> {
        let braced = |text: &[u8]| {
            Some(with_braced_parameters(str::from_utf8(text).ok()?))
                .filter(|braced| braced.as_bytes() != text)
        };
        let mut routes = self.conditions_and_exemptions().filter(|(attribute, _)| *attribute == "route");
        routes.find_map(|(_, comparison)| comparison.literals().into_iter().find_map(braced))
    }

    fn conditions_and_exemptions(&self) -> impl Iterator<Item = (&str, Comparison<'_>)> {
        let exemptions = self.exemptions().flatten().map(|one| (one.attribute(), one.matcher.comparison()));
        self.conditions().chain(exemptions)
    }

    /// The override that gave a match its `limit`, if it is a restriction.
    #[must_use]
    pub fn restriction(&self, limit: &Arc<Limit>) -> Option<&Restriction> {
        self.options.overrides.as_ref()?.restriction(limit)
    }
}

impl Matched {
    fn is_unlimited(&self) -> bool {
        is_unlimited(&self.limit) && self.key.is_some()
    }

    /// If an override blocks it: the match under the limit beneath a stored block, or else its rule's own. `None` if that needs
    /// no counter.
    #[must_use]
    pub fn unblocked(&self) -> Option<Self> {
        self.beneath_block().filter(|own| own.fixed(0).is_none())
    }

    /// As [`Self::unblocked`], even if that limit is `blocked` or `unlimited`.
    #[must_use]
    pub fn beneath_block(&self) -> Option<Self> {
        let Self { rule, limit, key, .. } = self;
        self.fixed(0).filter(|decision| !decision.allowed)?;
        let limit = rule
            .restriction(limit)
            .map_or_else(|| Arc::clone(&rule.limit), |block| Arc::new(block.next.clone()));
        let escrow = Escrow::of(&limit, rule.local_share_ppm, rule.edges);
        Some(Self { rule: Arc::clone(rule), limit, escrow, key: *key })
    }

    /// Whether the rate, burst and queue come from the rule. They do under an override that sets only `billing_day` or
    /// `block_for`, but not under one that repeats the rule's numbers.
    #[must_use]
    pub fn has_default_numbers(&self) -> bool {
        let Self { rule, limit, .. } = self;
        !rule.options.overrides.as_ref().is_some_and(|table| table.sets_rate_or_capacity(limit))
            && Limit::clone(limit).with_timing_of(&rule.limit) == *rule.limit
    }
}

/// What matching reads of a rule, borrowed from the rule or from its compact copy in the index.
pub(super) struct RuleView<'r, C> {
    pub(super) conditions: C,
    pub(super) keys: &'r RuleKeys,
    pub(super) common: SharedFields<'r>,
}

/// The parts of a rule that are often the same as in other rules of its domain.
pub(super) struct SharedFields<'r> {
    pub(super) per: &'r [Dimension],
    pub(super) exemptions: &'r [Exemption],
    pub(super) limit: &'r Arc<Limit>,
    pub(super) escrow: &'r Option<Escrow>,
    pub(super) overrides: Option<&'r OverrideTable>,
    /// Used if there is no table, as in a rule that was not read from a file.
    written: &'r BTreeMap<Key, Override>,
}

/// Why a [`RuleView`] does not apply.
pub(super) enum Miss<'r> {
    /// The condition at this position does not hold.
    Condition(usize),
    Other(Mismatch<'r>),
}

impl<'r> SharedFields<'r> {
    pub(super) fn of(rule: &'r Rule) -> Self {
        let Rule { per, limit, escrow, overrides: written, options, .. } = rule;
        Self {
            per,
            exemptions: &options.exemptions,
            limit,
            escrow,
            overrides: options.overrides.as_ref(),
            written,
        }
    }
}

impl<'r, C: Iterator<Item = (&'r str, Comparison<'r>)> + Clone> RuleView<'r, C> {
    /// The match of `rule`, of which this is a view.
    pub(super) fn test(
        &self,
        rule: &Arc<Rule>,
        values: NormalizedAttributes<'_>,
    ) -> Result<Matched, Miss<'r>> {
        let matched = self.counter(rule, values)?;
        if matched.is_unlimited() { Err(Miss::Other(Mismatch::Unlimited)) } else { Ok(matched) }
    }

    /// The same, even if its limit is `unlimited`.
    fn counter(&self, rule: &Arc<Rule>, values: NormalizedAttributes<'_>) -> Result<Matched, Miss<'r>> {
        self.check_conditions(values)?;
        let SharedFields { per, limit, escrow, overrides, written, .. } = self.common;
        let mut parts = [const { None }; PER_MAX];
        let mut refused = false;
        for (part, dimension) in parts.iter_mut().zip(per) {
            match (self.value(rule, values, &dimension.attribute), dimension.absent) {
                (Some(Ok(value)), _) => *part = Some(value),
                (None, Absent::Skip) => return Err(Miss::Other(Mismatch::Absent(dimension))),
                (None, Absent::Deny) | (Some(Err(Ambiguous)), _) => refused = true,
                // All requests without the attribute share one counter.
                (None, Absent::Share) => {}
            }
        }
        let parts = parts.each_ref().map(Option::as_deref);
        let parts = &parts[..per.len().min(PER_MAX)];
        let key = (!refused).then(|| self.keys.key(parts.iter().copied()));
        let overridden = key.and_then(|key| match overrides {
            Some(table) => table.find(self.keys, key, parts).map(|found| (&found.limit, &found.escrow)),
            None => written.get(&key).map(|found| (&found.limit, &found.escrow)),
        });
        let (limit, escrow) = overridden.unwrap_or((limit, escrow));
        Ok(Matched { rule: rule.clone(), limit: limit.clone(), escrow: escrow.clone(), key })
    }

    fn check_conditions(&self, values: NormalizedAttributes<'_>) -> Result<(), Miss<'r>> {
        let fails = |(attribute, comparison): (&str, Comparison<'_>)| {
            !values_named(values.all_spellings, attribute).any(|value| comparison.matches(value))
        };
        if let Some(position) = self.conditions.clone().position(fails) {
            return Err(Miss::Condition(position));
        }
        let exempt =
            self.common.exemptions.iter().find(|all| all.iter().all(|predicate| predicate.exempts(values)));
        exempt.map_or(Ok(()), |predicates| Err(Miss::Other(Mismatch::Exempt(predicates))))
    }

    /// What a name in `per` stands for: a part that a condition captures, or else the first attribute of that name.
    fn value<'a>(
        &self,
        rule: &Rule,
        values: NormalizedAttributes<'a>,
        name: &str,
    ) -> Option<Result<Cow<'a, [u8]>, Ambiguous>> {
        let captured = |last_resort: &[Attribute<'a>]| {
            self.conditions.clone().find_map(|(attribute, comparison)| {
                // A whole URL keeps its query, so it is tried in its normal form first unless that has `;parameters`.
                let comes_first = |reading: &&[u8]| {
                    let mut queries =
                        values_named(values.normal, attribute).filter_map(path::query_after_parameters);
                    reading.starts_with(b"/") || queries.any(|query| query == path::split_query(reading).1)
                };
                let first = values_named(values.readings, attribute).filter(comes_first);
                // Where the normal form meets the condition, a segment that `..` removes must not select a counter.
                let may_select = |original: &&[u8]| {
                    path::normalize(original).is_none()
                        || !values_named(values.normal, attribute).any(|normal| comparison.matches(normal))
                };
                let spellings = first
                    .chain(values_named(values.normal, attribute))
                    .chain(values_named(values.originals, attribute).filter(may_select))
                    .chain(values_named(values.readings, attribute))
                    .chain(values_named(last_resort, attribute));
                let part = comparison.capture(spellings, name)?;
                let normalize = |part| rule.options.normalizers.normalize_captured(attribute, name, part);
                let has_parent_segment = !values.readings.is_empty()
                    && values_named(values.all_spellings, attribute).any(path::has_parent_segment);
                let parts = values_named(values.readings, attribute)
                    .filter(|reading| has_parent_segment && path::split_query(reading).1.is_empty())
                    .filter_map(|reading| comparison.capture([reading].into_iter(), name));
                Some(agreed_part(parts.map(normalize)).unwrap_or_else(|| Ok(normalize(part))))
            })
        };
        let attribute = || {
            let normal = values_named(values.normal, name).next()?;
            // If the rule matches only an alternative interpretation of an ambiguous path, that
            // interpretation selects the counter.
            let reading = values_named(values.readings, name).find(|reading| self.accepts(name, reading));
            Some(Ok(reading.filter(|_| !self.accepts(name, normal)).unwrap_or(normal).into()))
        };
        // Any other spelling's part is better than none, which could skip the rule.
        let has_other_spellings = values.all_spellings.len() > values.normal.len();
        captured(&[])
            .or_else(attribute)
            .or_else(|| has_other_spellings.then(|| captured(values.all_spellings))?)
    }

    /// Whether `value` meets the conditions on the attribute `name`.
    fn accepts(&self, name: &str, value: &[u8]) -> bool {
        self.conditions.clone().all(|(attribute, comparison)| attribute != name || comparison.matches(value))
    }
}

/// The part that the readings of a path with `..` agree on. A part that is itself unresolved names nothing.
fn agreed_part<'a>(parts: impl Iterator<Item = Cow<'a, [u8]>>) -> Option<Result<Cow<'a, [u8]>, Ambiguous>> {
    let mut resolved = parts.filter(|part| !path::has_parent_segment(part) && !part.contains(&b';'));
    let first = resolved.next()?;
    let is_same = |part: Cow<'_, [u8]>| part == first || first.strip_suffix(b"/") == Some(&part);
    Some(if resolved.all(is_same) { Ok(first) } else { Err(Ambiguous) })
}
