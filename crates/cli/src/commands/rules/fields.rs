//! Renders a rule field by field, for `rules diff` and for the redacted rules in a debug bundle.

use leasehold_limit::rules::{Absent, Lease, OnUnavailable, Override, Pattern, Predicate, Rule, Scope};

pub(in crate::commands) type NameAndValue = (&'static str, String);

/// Whether to show attribute values. Unlike attribute names, they can identify a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Values {
    Unredacted,
    Hidden,
}

/// The placeholder for a hidden value.
const HIDDEN: &str = "(value)";

/// A rule's fields in file order, with defaults filled in.
pub(in crate::commands) fn rule_fields(rule: &Rule, values: Values) -> Vec<NameAndValue> {
    vec![
        ("when", when(rule, values)),
        (
            "unless",
            or_none(rule.exemptions().map(|all| exemption(all, values)).collect::<Vec<_>>().join(" or ")),
        ),
        ("normalize", or_none(rule.normalization())),
        ("per", per(rule)),
        ("limit", rule.describe(&rule.limit)),
        ("algorithm", rule.algorithm_name(&rule.limit).to_owned()),
        ("lease", lease(rule.lease).to_owned()),
        ("max_overshoot", format!("{} ppm", rule.max_overshoot_ppm)),
        ("on_unavailable", on_unavailable(rule).to_owned()),
        ("local_share", format!("{} ppm", rule.local_share_ppm)),
        ("edges", rule.edges.to_string()),
        ("scope", scope(rule.scope).to_owned()),
        ("shadow", rule.shadow.to_string()),
        ("post_paid", rule.post_paid().to_string()),
        // The rule on whose shards its counters are stored.
        ("shard_with", or_none(rule.shard_with().unwrap_or_default().to_owned())),
        // Whether a request may bring its own rate and burst.
        ("caller_limit", rule.caller_limit().to_string()),
        ("reservation_ttl", rule.reservation_ttl().to_string()),
        // From envoyproxy/ratelimit: it refuses only if all of a request's quota-mode rules do.
        ("quota_mode", rule.quota_mode().to_string()),
        // Also from there: the limits that a request skips if it matches this one.
        (
            "replaces",
            or_none(rule.ratelimit().map(|settings| settings.replaces().join(", ")).unwrap_or_default()),
        ),
        ("overrides", overrides(rule, values)),
    ]
}

/// All conditions of the rule. Its *predicates* are those with a route, wildcard or regular expression.
pub(super) fn when(rule: &Rule, values: Values) -> String {
    let mut conditions: Vec<_> = rule
        .when
        .iter()
        .map(|condition| format!("{}: {}", condition.attribute, pattern(&condition.pattern, values)))
        .chain(rule.predicates().iter().map(|one| predicate(one, values)))
        .collect();
    conditions.sort();
    if conditions.is_empty() { "always".to_owned() } else { conditions.join(", ") }
}

fn or_none(text: String) -> String {
    if text.is_empty() { "none".to_owned() } else { text }
}

/// One alternative of `unless`: a request that meets all its predicates skips the rule.
pub(super) fn exemption(all: &[Predicate], values: Values) -> String {
    all.iter().map(|one| predicate(one, values)).collect::<Vec<_>>().join(", ")
}

fn predicate(predicate: &Predicate, values: Values) -> String {
    format!("{}: {}", predicate.attribute(), shown(predicate.written().as_bytes(), values))
}

/// The attributes of the rule's key. Requests that lack one skip the rule, share one counter, or are denied.
fn per(rule: &Rule) -> String {
    let dimensions: Vec<_> = rule
        .per
        .iter()
        .map(|dimension| match dimension.absent {
            Absent::Skip => dimension.attribute.to_string(),
            Absent::Share => format!("{} (absent: share)", dimension.attribute),
            Absent::Deny => format!("{} (absent: deny)", dimension.attribute),
        })
        .collect();
    if dimensions.is_empty() { "one counter".to_owned() } else { dimensions.join(", ") }
}

fn overrides(rule: &Rule, values: Values) -> String {
    let mut listed: Vec<_> =
        rule.overrides.values().map(|entry| override_text(rule, entry, values)).collect();
    listed.sort();
    if listed.is_empty() { "none".to_owned() } else { listed.join("; ") }
}

fn override_text(rule: &Rule, entry: &Override, values: Values) -> String {
    let key: Vec<_> = entry.values.iter().map(|value| shown(value, values)).collect();
    format!("{}: {}", key.join(" "), rule.describe(&entry.limit))
}

/// A pattern as rules write it.
pub(super) fn pattern(pattern: &Pattern, values: Values) -> String {
    match pattern {
        Pattern::Exact(value) => literal(value, values),
        Pattern::Prefix(value) => format!("{}*", literal(value, values)),
        Pattern::OneOf(patterns) if values == Values::Hidden => format!("one of {}", patterns.len()),
        Pattern::OneOf(patterns) => {
            let any: Vec<_> = patterns.iter().map(|one| self::pattern(one, values)).collect();
            format!("one of {}", any.join(", "))
        }
        Pattern::Cidr(networks) if values == Values::Hidden => {
            format!("in one of {} networks", networks.len())
        }
        Pattern::Cidr(networks) => {
            let any: Vec<_> = networks.iter().map(ToString::to_string).collect();
            format!("in {}", any.join(" or "))
        }
    }
}

/// Quotes text that would read as a pattern or a list.
fn literal(value: &[u8], values: Values) -> String {
    let text = shown(value, values);
    if text.contains(['*', ',', ' ', '{']) { format!("\"{text}\"") } else { text }
}

fn shown(value: &[u8], values: Values) -> String {
    match values {
        Values::Unredacted => escape_bytes(value),
        Values::Hidden => HIDDEN.to_owned(),
    }
}

/// Escapes control characters and non-ASCII bytes for display.
pub(super) fn escape_bytes(value: &[u8]) -> String {
    if value.is_empty() { "\"\"".to_owned() } else { value.escape_ascii().to_string() }
}

const fn lease(lease: Lease) -> &'static str {
    match lease {
        Lease::Auto => "auto",
        Lease::Never => "never",
    }
}

pub(super) const fn scope(scope: Scope) -> &'static str {
    match scope {
        Scope::Global => "global",
        Scope::Region => "region",
    }
}

const fn on_unavailable(rule: &Rule) -> &'static str {
    match rule.on_unavailable {
        OnUnavailable::Allow if rule.best_effort() => "best_effort",
        OnUnavailable::Allow => "allow",
        OnUnavailable::Deny => "deny",
        OnUnavailable::Local => "local",
    }
}
