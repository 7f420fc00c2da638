//! Finds the few rules that may match a descriptor, by tuple space search.
//!
//! Each condition fixes a part of a value, its [`Shape`]. Rules that fix the same parts of the same attributes form a
//! group, and a request needs one hash lookup for each group, however many rules the group has.
//!
//! Invariant: the candidates include every rule that matches. Each is then tested, so a hash collision is harmless.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use ipnet::IpNet;
use leasehold_model::hash::{PrehashedMap, combine_hashes};
use siphasher::sip::SipHasher13;

use super::normalize::{NormalizedAttributes, values_named};
use super::packed::{PackedRules, to_u32, to_usize_range};
use super::pattern::{Matcher, supernet, value_as_network};
use super::route::segments;
use super::{Matched, Pattern, Rule};
use crate::check::Attribute;

/// Most conditions of one rule that are indexed. Those on the attributes with the most distinct values come first.
const CONDITIONS_MAX: usize = 3;

/// Most index entries that combining one rule's conditions may make. Further conditions are not indexed.
const COMBINATIONS_MAX: usize = 64;

/// The part of a value that a condition fixes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Shape {
    Whole,
    Prefix(usize),
    Suffix(usize),
    /// Path segments, a bit for each position.
    Segments(u64),
    /// The leading bits of an address.
    Network(u8),
}

/// One alternative of a condition: its shape, and the hash of the part it fixes.
type Alternative = (Shape, u64);

/// An attribute, and the alternatives of the condition on it.
type AttributeAlternatives<'r> = (&'r str, Vec<Alternative>);

#[derive(Debug)]
pub(super) struct Index {
    groups: Vec<Group>,
    /// Compact copies of the rules, against which candidates are tested.
    packed: PackedRules,
    /// The most candidates for a descriptor that repeats no attribute.
    pub(super) candidates_max: usize,
}

#[derive(Debug)]
struct Group {
    parts: Vec<(Box<str>, Shape)>,
    /// Ranges of `positions`, by the hash of all parts. The hashes of leading parts have empty ranges.
    buckets: PrehashedMap<u64, Range<u32>>,
    positions: Vec<u32>,
}

/// The positions of a group's rules, by hash, while the index is built.
type Buckets = BTreeMap<u64, Vec<u32>>;

impl Index {
    pub(super) fn new(rules: &[Arc<Rule>]) -> Self {
        let conditions: Vec<_> = rules.iter().map(|rule| indexable(rule)).collect();
        let mut distinct: BTreeMap<&str, BTreeSet<Alternative>> = BTreeMap::new();
        for (attribute, alternatives) in conditions.iter().flatten() {
            distinct.entry(attribute).or_default().extend(alternatives);
        }
        let mut groups: BTreeMap<Vec<(&str, Shape)>, Buckets> = BTreeMap::new();
        for (position, mut conditions) in (0..).zip(conditions) {
            conditions.sort_by_key(|(attribute, _)| (Reverse(distinct[attribute].len()), *attribute));
            for alternatives in combinations(&conditions) {
                let parts = alternatives.iter().map(|(attribute, (shape, _))| (*attribute, *shape)).collect();
                let group = groups.entry(parts).or_default();
                let mut hash = 0;
                for (_, (_, part)) in alternatives {
                    hash = combine_hashes(hash, part);
                    group.entry(hash).or_default();
                }
                group.entry(hash).or_default().push(position);
            }
        }
        let longest = |group: &Buckets| group.values().map(Vec::len).max().unwrap_or(0);
        let candidates_max = groups.values().map(longest).sum::<usize>().min(rules.len());
        let groups = groups.into_iter().map(|(parts, buckets)| Group::new(&parts, buckets)).collect();
        Self { groups, packed: PackedRules::new(rules), candidates_max }
    }

    /// The number of rules that it was built from.
    pub(super) fn len(&self) -> usize {
        self.packed.len()
    }

    /// Those of `rules` that match, in order. There must be [`Self::len`] of them.
    pub(super) fn matching(&self, rules: &[Arc<Rule>], values: NormalizedAttributes<'_>) -> Vec<Matched> {
        let mut candidates = Vec::new();
        for group in &self.groups {
            // Look up each value both as normalized and as sent.
            group.collect(0, 0, values.all_spellings, &mut candidates);
        }
        candidates.sort_unstable();
        candidates.dedup();
        let positions = candidates.into_iter().map(|position| position as usize);
        positions.filter_map(|position| self.packed.test(position, &rules[position], values)).collect()
    }
}

impl Group {
    fn new(parts: &[(&str, Shape)], buckets: Buckets) -> Self {
        let parts = parts.iter().map(|&(attribute, shape)| (attribute.into(), shape)).collect();
        let mut group = Self { parts, buckets: PrehashedMap::default(), positions: Vec::new() };
        for (hash, bucket) in buckets {
            let start = to_u32(group.positions.len());
            group.positions.extend(bucket);
            group.buckets.insert(hash, start..to_u32(group.positions.len()));
        }
        group
    }

    fn collect(&self, depth: usize, hash: u64, attributes: &[Attribute<'_>], found: &mut Vec<u32>) {
        let Some((name, shape)) = self.parts.get(depth) else {
            found.extend(
                self.buckets.get(&hash).map_or(&[][..], |range| &self.positions[to_usize_range(range)]),
            );
            return;
        };
        let mut followed = (None, Vec::new());
        for next in values_named(attributes, name)
            .filter_map(|value| Some(combine_hashes(hash, shape.digest(value)?)))
        {
            // Each entry is followed once, so repeated attributes cannot multiply the work. The first needs no list.
            if self.buckets.contains_key(&next) && followed.0 != Some(next) && !followed.1.contains(&next) {
                followed.1.extend(followed.0.replace(next));
                self.collect(depth + 1, next, attributes, found);
            }
        }
    }
}

impl Shape {
    /// The hash of this part of `value`. `None`: it has no such part.
    fn digest(self, value: &[u8]) -> Option<u64> {
        let mut hasher = SipHasher13::new();
        match self {
            Self::Whole => hasher.write(value),
            Self::Prefix(length) => hasher.write(value.get(..length)?),
            Self::Suffix(length) => hasher.write(&value[value.len().checked_sub(length)?..]),
            Self::Segments(positions) => (0..u64::BITS - positions.leading_zeros())
                .zip(segments(value))
                .filter(|(bit, _)| (positions >> bit) & 1 == 1)
                .for_each(|(_, segment)| segment.hash(&mut hasher)),
            Self::Network(length) => supernet(value_as_network(value)?, length)?.hash(&mut hasher),
        }
        Some(hasher.finish())
    }

    fn alternatives(self, example: &[u8]) -> Option<Vec<Alternative>> {
        Some(vec![(self, self.digest(example)?)])
    }
}

/// What a rule is filed under: each combination of its conditions' alternatives.
fn combinations<'r>(conditions: &[AttributeAlternatives<'r>]) -> BTreeSet<Vec<(&'r str, Alternative)>> {
    let mut combined = BTreeSet::from([Vec::new()]);
    for (attribute, alternatives) in conditions.iter().take(CONDITIONS_MAX) {
        if combined.len() * alternatives.len() > COMBINATIONS_MAX.max(combined.len()).max(alternatives.len())
        {
            continue;
        }
        let longer = combined
            .iter()
            .flat_map(|parts| alternatives.iter().map(|one| [&parts[..], &[(*attribute, *one)]].concat()));
        combined = longer.collect();
    }
    combined
}

fn indexable(rule: &Rule) -> Vec<AttributeAlternatives<'_>> {
    let plain = rule.when.iter().map(|condition| (&*condition.attribute, of_pattern(&condition.pattern)));
    // `when` has exact values, prefixes and networks. Predicates are routes, wildcards and regexes.
    let others = rule.predicates().iter().map(|one| (one.attribute(), of_matcher(&one.matcher)));
    plain.chain(others).filter_map(|(attribute, alternatives)| Some((attribute, alternatives?))).collect()
}

fn of_pattern(pattern: &Pattern) -> Option<Vec<Alternative>> {
    match pattern {
        Pattern::Exact(text) => Shape::Whole.alternatives(text),
        // Directories have few different depths but many different lengths, so segments make fewer groups.
        Pattern::Prefix(text) if text.ends_with(b"/") => {
            let complete = (0..u64::BITS).zip(segments(text).skip(1));
            Shape::Segments(complete.map(|(bit, _)| 1 << bit).sum()).alternatives(text)
        }
        Pattern::Prefix(text) => Shape::Prefix(text.len()).alternatives(text),
        Pattern::OneOf(patterns) => of_each(patterns, of_pattern),
        Pattern::Cidr(networks) => of_each(networks, |one: &IpNet| {
            Shape::Network(one.prefix_len()).alternatives(one.to_string().as_bytes())
        }),
    }
}

fn of_matcher(matcher: &Matcher) -> Option<Vec<Alternative>> {
    match matcher {
        Matcher::Plain(pattern) => of_pattern(pattern),
        Matcher::Route(route) => Shape::Segments(route.literal_segment_mask()).alternatives(&route.example()),
        Matcher::Wildcard(wildcard) => match (wildcard.parts().next()?, wildcard.parts().next_back()?) {
            (first, last) if first.len() >= last.len() => Shape::Prefix(first.len()).alternatives(first),
            (_, last) => Shape::Suffix(last.len()).alternatives(last),
        },
        Matcher::Regex(_) => None,
        Matcher::AnyOf(matchers) => of_each(matchers, of_matcher),
    }
}

fn of_each<T>(
    items: &[T],
    alternatives: impl Fn(&T) -> Option<Vec<Alternative>>,
) -> Option<Vec<Alternative>> {
    Some(items.iter().map(alternatives).collect::<Option<Vec<_>>>()?.concat())
}
