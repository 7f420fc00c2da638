//! What matching reads of each rule, packed into a few contiguous arrays.
//!
//! A [`Rule`] is some ten heap allocations, and in a large domain each is a cache miss. Here a rule is 40 bytes, its
//! conditions and their text, and what many rules have in common is stored once.
//!
//! Invariant: a packed rule gives the same result as the rule itself. Both are read through a [`RuleView`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::matching::{RuleView, SharedFields};
use super::normalize::NormalizedAttributes;
use super::pattern::{Comparison, Matcher};
use super::route::{Route, Wildcard};
use super::{Matched, Pattern, Rule};
use crate::RuleKeys;

/// The rules of one domain, by position.
#[derive(Debug, Default)]
pub(super) struct PackedRules {
    rules: Vec<Entry>,
    conditions: Vec<Condition>,
    text: Vec<u8>,
    attributes: Vec<Box<str>>,
    /// Comparisons that are more than a text.
    /// Wildcards, routes and regular expressions, and `Plain` patterns such as lists and networks.
    matchers: Vec<Matcher>,
    /// Many rules have the same [`SharedFields`]: `per`, exemptions, limit and overrides. This has the first rule with
    /// each distinct set.
    common: Vec<Arc<Rule>>,
}

#[derive(Debug)]
struct Entry {
    rule: Arc<Rule>,
    /// Derives the rule's counter keys from attribute values.
    keys: RuleKeys,
    conditions: Range<u32>,
    common: u32,
}

#[derive(Debug)]
struct Condition {
    attribute: u32,
    operand: Operand,
}

/// A range of [`PackedRules::text`], or a position in [`PackedRules::matchers`].
#[derive(Debug)]
enum Operand {
    Exact(Range<u32>),
    Prefix(Range<u32>),
    Wildcard(Range<u32>),
    /// A pattern over the segments of a URL path.
    Route(Range<u32>),
    Matcher(u32),
}

impl PackedRules {
    pub(super) fn new(rules: &[Arc<Rule>]) -> Self {
        let (mut packed, mut attributes, mut common) = (Self::default(), BTreeMap::new(), BTreeMap::new());
        for rule in rules {
            let start = to_u32(packed.conditions.len());
            for (name, comparison) in rule.conditions() {
                let attribute =
                    *attributes.entry(name).or_insert_with(|| push(&mut packed.attributes, name.into()));
                let operand = packed.operand(comparison);
                packed.conditions.push(Condition { attribute, operand });
            }
            let common =
                *common.entry(identity(rule)).or_insert_with(|| push(&mut packed.common, Arc::clone(rule)));
            let conditions = start..to_u32(packed.conditions.len());
            packed.rules.push(Entry { rule: Arc::clone(rule), keys: rule.keys, conditions, common });
        }
        packed
    }

    fn operand(&mut self, comparison: Comparison<'_>) -> Operand {
        let mut store = |text: &[u8]| {
            self.text.extend_from_slice(text);
            to_u32(self.text.len() - text.len())..to_u32(self.text.len())
        };
        let mut keep = |matcher| Operand::Matcher(push(&mut self.matchers, matcher));
        match comparison {
            Comparison::Exact(text) => Operand::Exact(store(text)),
            Comparison::Prefix(text) => Operand::Prefix(store(text)),
            Comparison::Wildcard(Wildcard(text)) => Operand::Wildcard(store(text)),
            Comparison::Route(Route(text)) => Operand::Route(store(text)),
            Comparison::Pattern(pattern) => keep(Matcher::Plain(Pattern::clone(pattern))),
            Comparison::Matcher(matcher) => keep(matcher.clone()),
        }
    }

    /// The number of rules.
    pub(super) fn len(&self) -> usize {
        self.rules.len()
    }

    /// Tests `rule`, which is at `position` in its domain.
    pub(super) fn test(
        &self,
        position: usize,
        rule: &Arc<Rule>,
        values: NormalizedAttributes<'_>,
    ) -> Option<Matched> {
        let entry = &self.rules[position];
        // A domain's rules are public, so a caller may have replaced this one.
        if !Arc::ptr_eq(&entry.rule, rule) {
            return Rule::test(rule, values).ok();
        }
        let conditions =
            self.conditions[to_usize_range(&entry.conditions)].iter().map(|condition| self.unpack(condition));
        let common = SharedFields::of(&self.common[entry.common as usize]);
        RuleView { conditions, keys: &entry.keys, common }.test(rule, values).ok()
    }

    fn unpack(&self, condition: &Condition) -> (&str, Comparison<'_>) {
        let text = |range| &self.text[to_usize_range(range)];
        let comparison = match &condition.operand {
            Operand::Exact(range) => Comparison::Exact(text(range)),
            Operand::Prefix(range) => Comparison::Prefix(text(range)),
            Operand::Wildcard(range) => Comparison::Wildcard(Wildcard(text(range))),
            Operand::Route(range) => Comparison::Route(Route(text(range))),
            Operand::Matcher(position) => self.matchers[*position as usize].comparison(),
        };
        (&self.attributes[condition.attribute as usize], comparison)
    }
}

/// Equal for two rules of a file only if their [`SharedFields`] are interchangeable.
fn identity(rule: &Rule) -> impl Ord {
    let SharedFields { per, exemptions, limit, escrow, overrides, .. } = SharedFields::of(rule);
    let per: Vec<_> = per.iter().map(|dimension| (&dimension.attribute, dimension.absent as u8)).collect();
    let exemptions: Vec<_> = exemptions.iter().map(|exemption| exemption.as_ptr()).collect();
    let escrow = escrow.as_ref().map(|_| (rule.local_share_ppm, rule.edges));
    (per, exemptions, limit, escrow, overrides.map(|table| table.identity()))
}

/// Appends an item and returns its position.
fn push<T>(items: &mut Vec<T>, item: T) -> u32 {
    items.push(item);
    to_u32(items.len() - 1)
}

pub(super) fn to_u32(position: usize) -> u32 {
    u32::try_from(position).expect("a rule file is far smaller than 4 GiB, also with its aliases expanded")
}

pub(super) const fn to_usize_range(range: &Range<u32>) -> Range<usize> {
    range.start as usize..range.end as usize
}
