//! Generates attribute values that are likely to meet a rule's conditions. The caller checks whether they do.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use leasehold_limit::rules::{Pattern, Predicate, Rule};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};

use super::Attributes;

/// 198.18.0.0/15 is reserved for benchmarks, so no real client shares a counter with these addresses.
const BENCHMARK_NETWORK: (IpAddr, u8) = (IpAddr::V4(Ipv4Addr::new(198, 18, 0, 0)), 15);

/// How often an open-ended repetition repeats: enough for distinct keys.
const REPEATS: u32 = 6;

/// Attributes for a new key of this rule. `values` are used for the key's attributes (`per`).
pub(super) fn attributes(rule: &Rule, values: &[Box<[u8]>], random: &mut SmallRng) -> Attributes {
    let mut attributes = Attributes::new();
    let is_from_envoy_ratelimit_file = rule.ratelimit().is_some();
    if is_from_envoy_ratelimit_file {
        // A descriptor's entries are ordered, and a star in a value is a wildcard.
        for dimension in &rule.per {
            let condition = rule.when.iter().find(|condition| condition.attribute == dimension.attribute);
            let value = condition.map_or_else(|| "*".to_owned(), |one| of_pattern(&one.pattern, random));
            attributes.push((dimension.attribute.to_string(), value.replace('*', &random_word(random))));
        }
        return attributes;
    }
    attributes
        .extend(rule.per.iter().zip(values).map(|(one, value)| (one.attribute.to_string(), text(value))));
    let plain = rule.when.iter().map(|one| (one.attribute.to_string(), of_pattern(&one.pattern, random)));
    let mut sampled: Attributes = plain.collect();
    sampled
        .extend(rule.predicates().iter().map(|one| (one.attribute().to_owned(), of_predicate(one, random))));
    sampled.retain(|(name, _)| attributes.iter().all(|(given, _)| given != name));
    attributes.extend(sampled);
    for dimension in &rule.per {
        if !rule.predicates().iter().any(|predicate| predicate.captures(&dimension.attribute)) {
            fill(&mut attributes, &dimension.attribute, random);
        }
    }
    attributes
}

/// Adds the attribute with a new value, unless it is there.
pub(super) fn fill(attributes: &mut Attributes, name: &str, random: &mut SmallRng) {
    if attributes.iter().all(|(given, _)| given != name) {
        let is_address = ["ip", "addr", "address"].iter().any(|ending| name.to_lowercase().ends_with(ending));
        let value = if is_address { address(BENCHMARK_NETWORK, random) } else { random_word(random) };
        attributes.push((name.to_owned(), value));
    }
}

fn random_word(random: &mut SmallRng) -> String {
    format!("chaos{:08x}", random.random::<u32>())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn address((network, prefix): (IpAddr, u8), random: &mut SmallRng) -> String {
    let prefix = u32::from(prefix);
    match network {
        IpAddr::V4(v4) => {
            Ipv4Addr::from(v4.to_bits() | random.random::<u32>().checked_shr(prefix).unwrap_or(0)).to_string()
        }
        IpAddr::V6(v6) => {
            Ipv6Addr::from(v6.to_bits() | random.random::<u128>().checked_shr(prefix).unwrap_or(0))
                .to_string()
        }
    }
}

fn of_pattern(pattern: &Pattern, random: &mut SmallRng) -> String {
    match pattern {
        Pattern::Exact(value) => Some(text(value)),
        Pattern::Prefix(prefix) => Some(text(prefix) + &random_word(random)),
        Pattern::OneOf(patterns) => patterns.choose(random).map(|one| of_pattern(one, random)),
        Pattern::Cidr(networks) => {
            networks.choose(random).map(|one| address((one.network(), one.prefix_len()), random))
        }
    }
    .unwrap_or_default()
}

/// A value for a condition that is a route, a wildcard or a regular expression.
fn of_predicate(predicate: &Predicate, random: &mut SmallRng) -> String {
    if let Some(regex) = predicate.regex() {
        let mut value = Vec::new();
        if let Ok(hir) = ParserBuilder::new().unicode(false).utf8(false).build().parse(regex) {
            expand(&hir, &mut value, random);
        }
        return text(&value);
    }
    // The example is a matching value with `1` for each route parameter and `x` for each star. Each is replaced by a random
    // word, unless that breaks the match, as it does for a literal `1` or `x`.
    let mut value = predicate.example().unwrap_or_default();
    for at in (0..value.len()).rev() {
        if matches!(value[at], b'1' | b'x') {
            let varied = [&value[..at], random_word(random).as_bytes(), &value[at + 1..]].concat();
            if predicate.matches(&varied) {
                value = varied;
            }
        }
    }
    text(&value)
}

/// Appends a text that a regular expression matches, ignoring its assertions.
fn expand(hir: &Hir, value: &mut Vec<u8>, random: &mut SmallRng) {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => {}
        HirKind::Literal(literal) => value.extend(&literal.0),
        HirKind::Class(Class::Unicode(class)) => {
            value.extend(
                class.ranges().choose(random).iter().flat_map(|range| range.start().to_string().into_bytes()),
            );
        }
        HirKind::Class(Class::Bytes(class)) => {
            let all: Vec<u8> = class.iter().flat_map(|range| range.start()..=range.end()).collect();
            let plain: Vec<u8> = all.iter().copied().filter(u8::is_ascii_alphanumeric).collect();
            value.extend((if plain.is_empty() { all } else { plain }).choose(random));
        }
        HirKind::Repetition(repetition) => {
            let count = repetition.max.unwrap_or(REPEATS).min(REPEATS).max(repetition.min);
            (0..count).for_each(|_| expand(&repetition.sub, value, random));
        }
        HirKind::Capture(capture) => expand(&capture.sub, value, random),
        HirKind::Concat(parts) => parts.iter().for_each(|part| expand(part, value, random)),
        HirKind::Alternation(parts) => {
            parts.choose(random).into_iter().for_each(|part| expand(part, value, random))
        }
    }
}
