//! Reads an envoyproxy/ratelimit file.
//!
//! That program accepts each of its field names at any position and ignores the misplaced ones. Such files load here
//! too, with a warning.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::Nanos;

use super::tree::{Branch, Children, Tree};
use super::{LARGE_DOMAINS_LEVEL, Metadata, RATELIMIT_DOMAIN_BYTES_MAX, RatelimitRule};
use crate::rules::error::{Position, Report, quoted};
use crate::rules::fields::{
    BOOL, Fields, expect_list, expect_one_of, expect_text, expect_whole_number, is_domain_name,
};
use crate::rules::limit_fields::{unlimited, window};
use crate::rules::options::{Lookup, positions_by_name};
use crate::rules::rate::spelling;
use crate::rules::rule::{FAILURE_MODES, FailureMode};
use crate::rules::yaml::{Entry, Node, Value};
use crate::rules::{
    Absent, Condition, DOMAIN_RULES_MAX, Dimension, Domain, DomainOptions, OnUnavailable, Pattern, Rule,
    RuleOptions,
};
use crate::{DomainSecret, Limit, RuleKeys};

const ROOT: &[&str] = &["domain", "descriptors", "on_unavailable"];
const DESCRIPTOR: &[&str] = &[
    "key",
    "value",
    "rate_limit",
    "descriptors",
    "shadow_mode",
    "quota_mode",
    "share_threshold",
    "value_to_metric",
    "detailed_metric",
    "metadata",
];
const RATE_LIMIT: &[&str] = &["unit", "requests_per_unit", "unlimited", "name", "replaces"];

/// Lengths in seconds. Windows start at multiples of them, not at calendar boundaries.
const UNITS: [(&str, u64); 7] = [
    ("second", 1),
    ("minute", 60),
    ("hour", 3_600),
    ("day", 86_400),
    ("week", 604_800),
    ("month", 2_592_000),
    ("year", 31_536_000),
];

/// Takes the place of a rule's name in counter keys. No native rule can have this name.
const KEYS: &str = "\0ratelimit";

/// Longest generated rule name. With a suffix that makes it unique, it is no longer than a native one.
const NAME_LEN_MAX: usize = 58;

/// Limits of one domain. Only YAML aliases reach it within the size of a file. More are refused.
const LIMITS_MAX: usize = 99_999;

/// A limit whose tree is not complete yet.
struct Leaf<'n> {
    /// Keys and values from the root down.
    entries: Vec<(&'n str, &'n str)>,
    limit: Limit,
    shadow: bool,
    settings: RatelimitRule,
}

pub(in crate::rules) fn is_ratelimit(root: &Node) -> bool {
    root.field("descriptors").is_some() && root.field("limits").is_none()
}

/// Reads documents that name the same domain as one tree.
pub(in crate::rules) fn read(
    documents: &[&Node],
    source: &str,
    secret: impl FnOnce(&str) -> DomainSecret,
    report: &mut Report<'_>,
) -> Option<Domain> {
    let (mut root, mut leaves, mut name, mut mode) = (Branch::default(), Vec::new(), None, None);
    for document in documents {
        // A cluster below feature level 4 refuses the file.
        report.needs_level_4(document.at, "descriptors", "the envoyproxy/ratelimit format");
        let file = fields(document, "", ROOT, report)?;
        let domain = file.require("domain", "name the domain that Envoy's filter sends", report);
        name = domain.and_then(|node| domain_name(node, report));
        mode = read_failure_mode(&file, report).or(mode);
        read_children(&file, &[], &mut root.children, &mut leaves, report);
        if leaves.len() > LIMITS_MAX {
            let message = format!("{} limits, more than {LIMITS_MAX}", leaves.len());
            report.add(file.at, "descriptors", message, "split them over several domains");
            return None;
        }
    }
    let name: Arc<str> = name?.into();
    let secret = secret(&name);
    let is_long = leaves.len().max(root.children.siblings_max()) > DOMAIN_RULES_MAX;
    let level_error =
        [(!is_domain_name(&name), "domain", "this name"), (is_long, "descriptors", "a list of this length")]
            .into_iter()
            .find(|(is_new, ..)| *is_new)
            .map(|(_, field, what)| report.level_error(LARGE_DOMAINS_LEVEL, Position::START, field, what));
    let tree = Arc::new(Tree { root, keys: RuleKeys::new(&secret, KEYS), level_error });
    // `best_effort` is stored as `Allow` plus a flag.
    let FailureMode { declared: on_unavailable, best_effort } = mode.unwrap_or_default();
    // These apply to a limit that Envoy sends with the request.
    let override_settings =
        RatelimitRule { declares_failure_mode: mode.is_some(), ..RatelimitRule::default() };
    let options = DomainOptions {
        on_unavailable,
        lookup: Lookup::Tree(Arc::clone(&tree)),
        envoy_override_options: RuleOptions {
            best_effort,
            ratelimit: Some(Arc::new(override_settings)),
            ..RuleOptions::default()
        },
        ..DomainOptions::default()
    };
    let mut domain = Domain { name, secret, rules: Vec::new(), source: source.into(), options };
    let mut taken = BTreeMap::new();
    for mut leaf in leaves {
        leaf.settings.tree_position = Some((Arc::clone(&tree), domain.rules.len()));
        leaf.settings.declares_failure_mode = mode.is_some();
        let name = rule_name(&leaf, &mut taken);
        domain.rules.push(Arc::new(rule(leaf, &name, &domain, mode.unwrap_or_default())));
    }
    domain.options.by_name = positions_by_name(&domain.rules);
    Some(domain)
}

/// Any name that a metric label can hold without escaping.
fn domain_name<'n>(node: &'n Node, report: &mut Report<'_>) -> Option<&'n str> {
    let name = expect_text(node, "domain", "a name such as api", report)?;
    let is_valid = (1..=RATELIMIT_DOMAIN_BYTES_MAX).contains(&name.len())
        && !name.contains(|c: char| c.is_control() || matches!(c, '"' | '\\'));
    if !is_valid {
        let fix = format!(
            "use 1 to {RATELIMIT_DOMAIN_BYTES_MAX} bytes without quotes, backslashes or control characters"
        );
        report.add(node.at, "domain", format!("{} is not a domain name", quoted(name)), fix);
    }
    is_valid.then_some(name)
}

fn fields<'n>(node: &'n Node, path: &str, known: &[&str], report: &mut Report<'_>) -> Option<Fields<'n>> {
    for entry in node.entries().unwrap_or_default().iter().filter(|entry| entry.precedes_merged_key) {
        let message =
            format!("this {} applies, but envoyproxy/ratelimit takes the one of the << after it", entry.key);
        report.warn(entry.at, path, message, "move it below the <<, or remove it".to_owned());
    }
    Fields::read_with(node, path, known, report, |entry, report| {
        let proper_places =
            [(DESCRIPTOR, "beside key"), (RATE_LIMIT, "into rate_limit"), (&ROOT[..1], "to the top level")];
        let proper_place = proper_places.iter().find(|(names, _)| names.contains(&entry.key.as_str()));
        if let Some((_, proper_place)) = proper_place {
            let message = format!("{} has no effect here, nor has it in envoyproxy/ratelimit", entry.key);
            report.warn(entry.at, path, message, format!("move it {proper_place}"));
        }
        proper_place.is_some()
    })
}

/// A field that has a value. An empty one counts as absent.
fn given<'n>(fields: &Fields<'n>, name: &str) -> Option<&'n Node> {
    fields.get(name).filter(|node| !matches!(node.value, Value::Null))
}

fn string<'n>(fields: &Fields<'n>, name: &str, report: &mut Report<'_>) -> &'n str {
    given(fields, name)
        .and_then(|node| expect_text(node, &fields.path(name), "a text", report))
        .unwrap_or_default()
}

fn flag(fields: &Fields<'_>, name: &str, report: &mut Report<'_>) -> bool {
    let (Some(node), path) = (given(fields, name), fields.path(name)) else { return false };
    if let Some(letter @ ("y" | "Y" | "n" | "N")) = node.text() {
        report.needs_level_10(node.at, &path, "this spelling of a flag");
        return letter.eq_ignore_ascii_case("y");
    }
    expect_one_of(node, &path, &BOOL, report).unwrap_or_default()
}

/// A number in the spellings of native files, or else in those of YAML 1.1.
fn whole_number(node: &Node, path: &str, report: &mut Report<'_>) -> Option<u64> {
    let only_yaml = node.text().filter(|text| spelling::count(text).is_none()).and_then(yaml_integer);
    match only_yaml.and_then(|n| u64::try_from(n).ok()) {
        Some(n) => {
            report.needs_level_10(node.at, path, "this spelling of a number");
            Some(n)
        }
        None => expect_whole_number(node, path, report),
    }
}

/// An integer as Go's yaml.v2 reads it: with a sign, underscores, and the prefix of a base.
fn yaml_integer(text: &str) -> Option<i64> {
    let plain = text.to_ascii_lowercase().replace('_', "");
    let (sign, unsigned) = plain.split_at(usize::from(plain.starts_with(['+', '-'])));
    let (radix, digits) = [("0x", 16), ("0o", 8), ("0b", 2)]
        .into_iter()
        .find_map(|(prefix, radix)| Some((radix, unsigned.strip_prefix(prefix)?)))
        .unwrap_or((if unsigned.starts_with('0') { 8 } else { 10 }, unsigned));
    let is_valid = !text.starts_with('_') && !digits.starts_with(['+', '-']);
    i64::from_str_radix(&format!("{sign}{digits}"), radix).ok().filter(|_| is_valid)
}

/// The maps in a list field.
fn items<'n>(parent: &Fields<'n>, name: &str, known: &[&str], report: &mut Report<'_>) -> Vec<Fields<'n>> {
    let (path, example) = (parent.path(name), format!("- {}: a", known[0]));
    let nodes = given(parent, name).and_then(|node| expect_list(node, &path, LIMITS_MAX, &example, report));
    let nodes = nodes.unwrap_or_default().iter().enumerate();
    nodes.filter_map(|(index, node)| fields(node, &format!("{path}[{index}]"), known, report)).collect()
}

fn read_failure_mode(file: &Fields<'_>, report: &mut Report<'_>) -> Option<FailureMode> {
    let modes: Vec<_> =
        FAILURE_MODES.into_iter().filter(|(_, mode)| mode.declared != OnUnavailable::Local).collect();
    expect_one_of(file.get("on_unavailable")?, "on_unavailable", &modes, report)
}

fn read_children<'n>(
    parent: &Fields<'n>,
    above: &[(&'n str, &'n str)],
    children: &mut Children,
    leaves: &mut Vec<Leaf<'n>>,
    report: &mut Report<'_>,
) {
    for descriptor in items(parent, "descriptors", DESCRIPTOR, report) {
        let entry = (string(&descriptor, "key", report), string(&descriptor, "value", report));
        if entry.0.is_empty() {
            let fix = "write the descriptor key that Envoy sends, such as key: remote_address";
            report.add(descriptor.at, &descriptor.path("key"), "the key is empty", fix);
        }
        let entries = [above, &[entry]].concat();
        let mut branch = read_branch(&descriptor, label(&entry), report);
        if let Some(leaf) = read_leaf(&descriptor, &entries, report) {
            branch.rule = Some(leaves.len());
            leaves.push(leaf);
        }
        read_children(&descriptor, &entries, &mut branch.children, leaves, report);
        if !children.insert(branch) {
            let message = format!("duplicate descriptor {}", quoted(&label(&entry)));
            report.add(descriptor.at, &descriptor.path("key"), message, "keep one of them");
        }
    }
}

fn label((key, value): &(&str, &str)) -> String {
    if value.is_empty() { (*key).to_owned() } else { format!("{key}_{value}") }
}

fn read_branch(descriptor: &Fields<'_>, label: String, report: &mut Report<'_>) -> Branch {
    // `share_threshold` gives all values that match a wildcard one counter. The other two put values into metric names.
    let [share_threshold, value_to_metric, detailed_metric] =
        ["share_threshold", "value_to_metric", "detailed_metric"].map(|name| flag(descriptor, name, report));
    if share_threshold && !label.contains('*') {
        let (at, path) = (descriptor.position("share_threshold"), descriptor.path("share_threshold"));
        report.add(at, &path, "it needs a wildcard", "put a * into the value, or leave it out");
    }
    Branch { label, share_threshold, value_to_metric, detailed_metric, ..Branch::default() }
}

fn read_leaf<'n>(
    descriptor: &Fields<'n>,
    entries: &[(&'n str, &'n str)],
    report: &mut Report<'_>,
) -> Option<Leaf<'n>> {
    // Limits in quota mode refuse a request only if all of them do.
    let [shadow, quota_mode] = ["shadow_mode", "quota_mode"].map(|name| flag(descriptor, name, report));
    let metadata = given(descriptor, "metadata").and_then(|node| {
        crate::rules::fields::expect_map(
            node,
            &descriptor.path("metadata"),
            "write name: value pairs",
            report,
        )
    });
    let policy =
        fields(given(descriptor, "rate_limit")?, &descriptor.path("rate_limit"), RATE_LIMIT, report)?;
    let name = string(&policy, "name", report);
    // A request that matches this limit is exempt from the limits that it `replaces`.
    let replaces = items(&policy, "replaces", &["name"], report).into_iter().map(|item| {
        let other = string(&item, "name", report);
        if other.is_empty() || other == name {
            let message =
                if other.is_empty() { "the name is empty" } else { "a limit cannot replace itself" };
            report.add(item.at, &item.path("name"), message, "write the name of another rate_limit");
        }
        other.into()
    });
    let replaces = replaces.collect();
    let limit = read_limit(&policy, report)?;
    let settings = RatelimitRule {
        name: name.into(),
        replaces,
        quota_mode,
        metadata: metadata_map(metadata.unwrap_or_default()),
        ..RatelimitRule::default()
    };
    Some(Leaf { entries: entries.to_vec(), limit, shadow, settings })
}

fn read_limit(policy: &Fields<'_>, report: &mut Report<'_>) -> Option<Limit> {
    if flag(policy, "unlimited", report) {
        let unit = string(policy, "unit", report);
        if UNITS.iter().any(|(name, _)| name.eq_ignore_ascii_case(unit)) {
            report.add(
                policy.position("unit"),
                &policy.path("unit"),
                "an unlimited limit has no unit",
                "leave it out",
            );
        }
        return Some(unlimited());
    }
    let unit = policy.require("unit", "write a unit such as minute, or unlimited: true", report);
    let seconds = unit.and_then(|node| expect_one_of(node, &policy.path("unit"), &UNITS, report));
    let (at, path) = (policy.position("requests_per_unit"), policy.path("requests_per_unit"));
    let n = given(policy, "requests_per_unit").map_or(Some(0), |node| whole_number(node, &path, report))?;
    if n > 7 && given(policy, "requests_per_unit").and_then(Node::text).is_some_and(is_octal) {
        let message = format!("it is {n} here, but envoyproxy/ratelimit reads a leading 0 as octal");
        report.warn(at, &path, message, "remove the 0".to_owned());
    }
    if n > u64::from(u32::MAX) {
        report.add(at, &path, format!("{n} is too large"), format!("the largest number is {}", u32::MAX));
    }
    Some(window(n, Nanos::from_secs(seconds?)))
}

fn is_octal(number: &str) -> bool {
    number.starts_with('0') && number.chars().all(|digit| digit.is_digit(8))
}

fn metadata_map(entries: &[Entry]) -> Vec<(String, Metadata)> {
    entries.iter().map(|entry| (entry.key.clone(), metadata(&entry.node))).collect()
}

fn metadata(node: &Node) -> Metadata {
    match &node.value {
        Value::Null | Value::Invalid => Metadata::Null,
        Value::List(items) => Metadata::List(items.iter().map(metadata).collect()),
        Value::Map(entries) => Metadata::Map(metadata_map(entries)),
        Value::Scalar(text) => match (node.quoted, text.to_ascii_lowercase().parse(), text.parse::<f64>()) {
            (false, Ok(truth), _) => Metadata::Bool(truth),
            (false, _, Ok(number)) if number.is_finite() => Metadata::Number(number),
            _ => Metadata::Text(text.clone()),
        },
    }
}

/// A name for headers, metrics and commands: `rate_limit.name`, or else the path in the tree. `taken` holds the last
/// suffix of each name.
fn rule_name(leaf: &Leaf<'_>, taken: &mut BTreeMap<String, u32>) -> String {
    let path = leaf.entries.iter().map(label).collect::<Vec<_>>().join(".");
    let wanted = if leaf.settings.name.is_empty() { &path } else { &*leaf.settings.name };
    let safe = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
    let base: String = wanted.chars().take(NAME_LEN_MAX).map(safe).collect();
    let mut name = base.clone();
    while taken.contains_key(&name) {
        let suffix = taken.entry(base.clone()).or_default();
        *suffix += 1;
        name = format!("{base}-{suffix}");
    }
    taken.insert(name.clone(), 1);
    name
}

/// `when` and `per` describe the descriptor to people. The tree alone decides whether the rule applies.
fn rule(leaf: Leaf<'_>, name: &str, domain: &Domain, mode: FailureMode) -> Rule {
    let when = leaf.entries.iter().filter(|(_, value)| !value.is_empty()).map(|&(key, value)| Condition {
        attribute: key.into(),
        pattern: Pattern::Exact(value.as_bytes().into()),
    });
    let per = leaf.entries.iter().map(|&(key, _)| Dimension { attribute: key.into(), absent: Absent::Skip });
    Rule {
        name: name.into(),
        when: when.collect(),
        per: per.collect(),
        on_unavailable: mode.declared,
        shadow: leaf.shadow,
        options: RuleOptions {
            best_effort: mode.best_effort,
            ratelimit: Some(Arc::new(leaf.settings)),
            ..RuleOptions::default()
        },
        // The defaults of a rule without a name or conditions.
        ..domain.bare_rule(RuleKeys::new(&domain.secret, KEYS), Arc::new(leaf.limit))
    }
}
