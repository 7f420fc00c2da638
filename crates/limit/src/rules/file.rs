//! A domain's file as a whole: its format, its top-level fields and its size limits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::TenantId;

use super::conditions::read_unless;
use super::error::{Position, Report, quoted};
use super::escrow::FallbackSettings;
use super::fields::{Fields, domain_name, expect_list, expect_one_of, expect_text, is_attribute_name};
use super::index::Index;
use super::normalize::Normalizers;
use super::options::{Lookup, positions_by_name};
use super::overrides::{self, ExactOverrides, OverrideTable, RuleWithOverrides};
use super::ratelimit::{self, is_ratelimit};
use super::rule::{DeclaredAttributes, FAILURE_MODES, FailureMode, FileContext, ParsedRule};
use super::yaml::{self, Document, Node, Value};
use super::{Domain, DomainOptions, Rule, RuleError, RuleOptions, shard_with};
use crate::{DomainSecret, KeySecret};

/// Most rules that may match one descriptor: as many counters as one request may use. A file that allows more is
/// refused, because such a request could not be decided.
pub const RULES_MAX: usize = 256;

/// Most rules of one domain.
pub const DOMAIN_RULES_MAX: usize = 10_000;

/// Most overrides of one domain. For more, send the customer's tier as an attribute, and write one
/// rule per tier.
pub const OVERRIDES_MAX: usize = 100_000;

/// Up to this many rules are tested one by one, without an index.
const SCAN_RULES_MAX: usize = 8;

pub(super) const FIELDS: [&str; 7] =
    ["domain", "attributes", "limits", "overrides", "on_unavailable", "normalize", "unless"];

/// Most attributes that a file declares.
const ATTRIBUTES_MAX: usize = 256;

/// Reads and validates one domain's rule file.
///
/// # Errors
/// Every mistake found, in the order of the file; nothing of a bad file is used.
pub fn parse(file: &str, text: &str, secret: &KeySecret) -> Result<Domain, Vec<RuleError>> {
    parse_by(file, text, |domain| secret.domain(domain))
}

/// As [`parse`], for a process that has only the domain's secret.
///
/// # Errors
/// Every mistake found.
pub fn parse_one(file: &str, text: &str, secret: &DomainSecret) -> Result<Domain, Vec<RuleError>> {
    parse_by(file, text, |_| secret.clone())
}

fn parse_by(
    file: &str,
    text: &str,
    secret: impl FnOnce(&str) -> DomainSecret,
) -> Result<Domain, Vec<RuleError>> {
    let mut report = Report::new(file);
    let domain =
        yaml::parse(text, &mut report).and_then(|documents| read(&documents, text, secret, &mut report));
    match domain {
        Some(mut domain) if report.is_empty() => {
            domain.options.warnings = report.warnings;
            // If the file uses newer syntax, a cluster below that feature level rejects it with these errors.
            domain.options.error_below_level_4 = report.error_below_level_4;
            domain.options.error_below_level_10 = report.error_below_level_10;
            Ok(domain)
        }
        Some(_) | None => Err(report.into_errors()),
    }
}

/// Where a text names its domain; the beginning if it doesn't.
pub(super) fn domain_position(text: &str) -> Position {
    let documents = yaml::parse(text, &mut Report::new("")).unwrap_or_default();
    documents.first().and_then(|first| first.root.field("domain")).map_or(Position::START, |node| node.at)
}

fn read(
    documents: &[Document],
    source: &str,
    secret: impl FnOnce(&str) -> DomainSecret,
    report: &mut Report<'_>,
) -> Option<Domain> {
    let roots: Vec<_> = documents.iter().map(|document| &document.root).collect();
    let first = roots.first()?;
    let name = first.field("domain").and_then(Node::text);
    if roots.iter().all(|root| is_ratelimit(root) && root.field("domain").and_then(Node::text) == name) {
        return ratelimit::read(&roots, source, secret, report);
    }
    if let Some(second) = documents.get(1) {
        let fix = "send one domain at a time, as `leasehold rules apply` does";
        report.add(second.at, "", "a second document begins here", fix);
        return None;
    }
    read_native(first, source, secret, report)
}

fn read_native(
    root: &Node,
    source: &str,
    secret: impl FnOnce(&str) -> DomainSecret,
    report: &mut Report<'_>,
) -> Option<Domain> {
    // As in Compose files, fields that start with `x-` are a place for anchors.
    let root = Fields::read_with(root, "", &FIELDS, report, |entry, report| {
        report.needs_level_4(entry.at, "", "an x- field");
        entry.key.starts_with("x-")
    })?;
    let domain = root.require("domain", "name the domain in the first line, such as domain: api", report);
    let domain = domain.and_then(|node| domain_name(node, "domain", report));
    let context = read_context(&root, report);
    let limits = root.require("limits", "write limits: a list of rules", report);
    let limits = limits.and_then(|node| {
        expect_list(node, "limits", DOMAIN_RULES_MAX, "- { name: login, limit: 5/min }", report)
    });
    let limits = limits.unwrap_or_default();
    let names = read_names(limits, report);
    // A domain with an invalid name is refused anyway; its rules are still checked.
    let domain = domain.unwrap_or_default();
    let secret = secret(domain);
    let parsed_rules: Vec<ParsedRule> = limits
        .iter()
        .enumerate()
        .filter_map(|(index, node)| ParsedRule::read(node, &format!("limits[{index}]"), &context, report))
        .collect();
    // A rule with `shard_with` derives keys that fall on the same shards as those of the rule that it names.
    let keys = shard_with::keys(&parsed_rules, &names, &secret, report);
    let mut targets: Vec<RuleWithOverrides> = keys
        .into_iter()
        .zip(parsed_rules)
        .map(|(keys, parsed)| RuleWithOverrides::new(keys, parsed))
        .collect();
    let normalizers = context.normalizers;
    let exact_overrides =
        Arc::new(overrides::read(root.get("overrides"), source, &mut targets, &names, &normalizers, report));
    let (name, tenant): (Arc<str>, _) = (domain.into(), secret.tenant());
    let rules: Vec<_> = targets
        .into_iter()
        .map(|target| Arc::new(finish(target, &name, tenant, &normalizers, &exact_overrides)))
        .collect();
    let lookup = lookup(&rules, root.position("limits"), report);
    let FailureMode { declared: on_unavailable, best_effort } = context.failure_mode;
    // For limits that Envoy sends with a request.
    let envoy_override_options = RuleOptions { best_effort, ..RuleOptions::default() };
    let options = DomainOptions {
        lookup,
        by_name: positions_by_name(&rules),
        normalizers,
        envoy_override_options,
        on_unavailable,
        ..DomainOptions::default()
    };
    Some(Domain { name, secret, rules, source: source.into(), options })
}

fn read_context<'n>(root: &Fields<'n>, report: &mut Report<'_>) -> FileContext<'n> {
    let declared = DeclaredAttributes(root.get("attributes").and_then(|node| read_attributes(node, report)));
    let normalizers =
        root.get_level_4_field("normalize", report).map(|node| Normalizers::read(node, &declared, report));
    let failure_mode = root.get_level_4_field("on_unavailable", report);
    let failure_mode =
        failure_mode.and_then(|node| expect_one_of(node, "on_unavailable", &FAILURE_MODES, report));
    let mut context = FileContext {
        declared_attributes: declared,
        normalizers: normalizers.unwrap_or_default(),
        failure_mode: failure_mode.unwrap_or_default(),
        exemptions: Vec::new(),
        regexes: RefCell::default(),
        case_insensitive_regexes: RefCell::default(),
    };
    context.exemptions = read_unless(root, &context, report).unwrap_or_default();
    context
}

fn lookup(rules: &[Arc<Rule>], at: Position, report: &mut Report<'_>) -> Lookup {
    if rules.len() <= SCAN_RULES_MAX {
        return Lookup::Scan;
    }
    if rules.len() > RULES_MAX {
        report.needs_level_4(at, "limits", "a list of this length");
    }
    let index = Index::new(rules);
    if index.candidates_max > RULES_MAX {
        let message =
            format!("up to {} rules may apply to one request, more than {RULES_MAX}", index.candidates_max);
        report.add(at, "limits", message, "tell them apart under when by a value, prefix, route or network");
    }
    Lookup::Index(Arc::new(index))
}

fn finish(
    target: RuleWithOverrides,
    domain: &Arc<str>,
    tenant: TenantId,
    normalizers: &Normalizers,
    exact_overrides: &Arc<ExactOverrides>,
) -> Rule {
    let RuleWithOverrides { parsed, keys, overrides, networks } = target;
    let options = RuleOptions {
        best_effort: parsed.failure_mode.best_effort,
        post_paid: parsed.post_paid,
        // Whether one region decides all requests of a key.
        single_owner: parsed.single_owner,
        limit_fields: Some(parsed.limit_fields),
        // How long reservations last, and whether a request may bring its own limit.
        quota: parsed.quota,
        shard_with: parsed.shard_with.map(|field| field.rule.into()),
        // The conditions with a route, wildcard or regular expression. `when.plain` has the others.
        predicates: parsed.when.predicates,
        exemptions: parsed.when.exemptions,
        normalizers: normalizers.clone(),
        overrides: (!overrides.is_empty()).then(|| OverrideTable::new(exact_overrides, networks)),
        ratelimit: None,
    };
    let FallbackSettings { local_share_ppm, edges, max_overshoot_ppm } = parsed.fallback;
    Rule {
        name: parsed.name,
        domain: domain.clone(),
        tenant,
        when: parsed.when.plain,
        per: parsed.per,
        escrow: parsed.fallback.escrow(&parsed.limit),
        limit: Arc::new(parsed.limit),
        overrides,
        keys,
        lease: parsed.lease,
        max_overshoot_ppm,
        local_share_ppm,
        edges,
        scope: parsed.scope,
        on_unavailable: parsed.failure_mode.declared,
        shadow: parsed.shadow,
        options,
    }
}

/// The names of all rules, valid or not. A duplicate is reported at its second occurrence.
fn read_names<'n>(limits: &'n [Node], report: &mut Report<'_>) -> Vec<&'n str> {
    let mut first: BTreeMap<&str, Position> = BTreeMap::new();
    for (index, node) in limits.iter().enumerate() {
        let Value::Map(entries) = &node.value else { continue };
        let Some(entry) = entries.iter().find(|entry| entry.key == "name") else { continue };
        let Value::Scalar(name) = &entry.node.value else { continue };
        match first.get(name.as_str()) {
            Some(earlier) => {
                let message =
                    format!("the name {} is taken by the rule in line {}", quoted(name), earlier.line);
                let path = format!("limits[{index}].name");
                report.add(entry.node.at, &path, message, "give every rule of a domain its own name");
            }
            None => {
                first.insert(name, entry.node.at);
            }
        }
    }
    first.into_keys().collect()
}

/// The declared attributes. `None` when the list itself is wrong, so that not every use of one is reported too.
fn read_attributes<'n>(node: &'n Node, report: &mut Report<'_>) -> Option<Vec<&'n str>> {
    let items = expect_list(node, "attributes", ATTRIBUTES_MAX, "[ip, path]", report)?;
    let mut names = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let path = format!("attributes[{index}]");
        let Some(name) = expect_text(item, &path, "an attribute's name, such as ip", report) else {
            continue;
        };
        if !is_attribute_name(name) {
            let fix = "an attribute's name has 1 to 128 bytes and no blanks";
            report.add(item.at, &path, format!("{} is not an attribute name", quoted(name)), fix);
        } else if names.contains(&name) {
            report.add(item.at, &path, format!("{} is listed twice", quoted(name)), "list it once");
        }
        names.push(name);
    }
    Some(names)
}
