//! Generates a sample request that matches a rule.

use std::collections::BTreeMap;

use leasehold_limit::rules::{Pattern, Rule};

/// Attributes that satisfy the rule's conditions. Key attributes without a condition get `ip_value` if they
/// are named `ip`, and otherwise `other_value`.
pub(super) fn attributes(rule: &Rule, ip_value: &str, other_value: &str) -> BTreeMap<String, String> {
    let mut attributes = BTreeMap::new();
    for condition in &rule.when {
        attributes.insert(condition.attribute.to_string(), accepted(&condition.pattern));
    }
    // Predicates are the conditions with a route, wildcard or regular expression.
    for predicate in rule.predicates() {
        let example = predicate.example().unwrap_or_default();
        attributes.insert(predicate.attribute().to_owned(), String::from_utf8_lossy(&example).into_owned());
    }
    for dimension in &rule.per {
        let value = if &*dimension.attribute == "ip" { ip_value } else { other_value };
        attributes.entry(dimension.attribute.to_string()).or_insert_with(|| value.to_owned());
    }
    attributes
}

/// A value that a pattern accepts.
fn accepted(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Exact(bytes) | Pattern::Prefix(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Pattern::OneOf(patterns) => patterns.first().map(accepted).unwrap_or_default(),
        Pattern::Cidr(networks) => networks.first().map(|net| net.addr().to_string()).unwrap_or_default(),
    }
}
