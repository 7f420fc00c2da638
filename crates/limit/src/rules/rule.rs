//! One rule of a file, from its map to a [`Rule`] that still lacks its overrides.
//!
//! The `level_4` methods record syntax that a cluster below feature level 4 must refuse.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use regex::bytes::Regex;

use super::conditions::{Conditions, Exemption};
use super::error::{Position, Report, did_you_mean, quoted};
use super::escrow::FallbackSettings;
use super::fields::{
    BOOL, Fields, expect_list, expect_one_of, expect_rule_name, expect_text, is_attribute_name,
};
use super::limit_fields::LimitFields;
use super::normalize::Normalizers;
use super::quota_fields::QuotaFields;
use super::shard_with::ShardWith;
use super::yaml::{Node, Value};
use super::{Absent, Dimension, Lease, OnUnavailable, Predicate, Scope};
use crate::Limit;

/// The most attributes in `per`.
pub(super) const PER_MAX: usize = 8;

pub(super) const FIELDS: [&str; 24] = [
    "name",
    "when",
    "per",
    "limit",
    "burst",
    "queue",
    "algorithm",
    "zone",
    "absent",
    "lease",
    "max_overshoot",
    "scope",
    "on_unavailable",
    "local_share",
    "edges",
    "shadow",
    "unless",
    "post_paid",
    "block_for",
    "billing_day",
    "shard_with",
    "concurrency",
    "reservation_ttl",
    "caller_limit",
];

/// What happens to a request that lacks an attribute of `per`: the rule skips it, charges one counter that all
/// such requests share, or denies it.
const ABSENT: [(&str, Absent); 3] =
    [("skip", Absent::Skip), ("share", Absent::Share), ("deny", Absent::Deny)];
const LEASE: [(&str, Lease); 2] = [("auto", Lease::Auto), ("never", Lease::Never)];
const SCOPE: [(&str, Scope); 2] = [("global", Scope::Global), ("region", Scope::Region)];
pub(super) const FAILURE_MODES: [(&str, FailureMode); 4] = [
    ("allow", FailureMode { declared: OnUnavailable::Allow, best_effort: false }),
    ("deny", FailureMode { declared: OnUnavailable::Deny, best_effort: false }),
    ("local", FailureMode { declared: OnUnavailable::Local, best_effort: false }),
    ("best_effort", FailureMode { declared: OnUnavailable::Allow, best_effort: true }),
];

/// The value of `on_unavailable`.
#[derive(Clone, Copy, Default)]
pub(super) struct FailureMode {
    /// `Allow` for `best_effort`.
    pub(super) declared: OnUnavailable,
    pub(super) best_effort: bool,
}

/// What the rules of one file share.
pub(super) struct FileContext<'n> {
    pub(super) declared_attributes: DeclaredAttributes<'n>,
    /// The `normalize` section, which gives attribute values a canonical form.
    pub(super) normalizers: Normalizers,
    pub(super) failure_mode: FailureMode,
    /// Conditions under which a request is not limited.
    pub(super) exemptions: Vec<Exemption>,
    /// By their text, so that each is compiled once.
    pub(super) regexes: RefCell<BTreeMap<String, Arc<Regex>>>,
    pub(super) case_insensitive_regexes: RefCell<BTreeMap<String, Arc<Regex>>>,
}

/// A validated rule, before its domain and overrides are attached.
pub(super) struct ParsedRule {
    pub(super) name: Arc<str>,
    /// The limit's fields as written.
    pub(super) limit_fields: LimitFields,
    pub(super) limit: Limit,
    pub(super) when: Conditions,
    pub(super) per: Vec<Dimension>,
    pub(super) lease: Lease,
    pub(super) fallback: FallbackSettings,
    pub(super) scope: Scope,
    pub(super) failure_mode: FailureMode,
    pub(super) post_paid: bool,
    /// One region decides all requests of a key. Set by an explicit `lease: never`, or an enforced concurrency rule that
    /// fails closed.
    pub(super) single_owner: bool,
    pub(super) shadow: bool,
    /// Stores this rule's counters on the same shard as another rule's.
    pub(super) shard_with: Option<ShardWith>,
    /// `reservation_ttl`, and `caller_limit`, which lets callers send their own rate and burst.
    pub(super) quota: QuotaFields,
}

/// The attributes that a file declares; `None` when it declares none and every name is valid.
pub(super) struct DeclaredAttributes<'n>(pub(super) Option<Vec<&'n str>>);

impl DeclaredAttributes<'_> {
    /// Whether `name` can be an attribute here; reports why not.
    pub(super) fn check(&self, name: &str, at: Position, path: &str, report: &mut Report<'_>) -> bool {
        if !is_attribute_name(name) {
            let fix = "an attribute's name has 1 to 128 bytes and no blanks";
            report.add(at, path, format!("{} is not an attribute name", quoted(name)), fix);
            return false;
        }
        match &self.0 {
            Some(known) if !known.contains(&name) => {
                let fix = format!(
                    "{}list it in attributes, or use one of those",
                    did_you_mean(name, known.iter().copied())
                );
                report.add(at, path, format!("unknown attribute {}", quoted(name)), fix);
                false
            }
            Some(_) | None => true,
        }
    }
}

impl ParsedRule {
    /// Reads one rule; every mistake in it is reported.
    pub(super) fn read(
        node: &Node,
        path: &str,
        context: &FileContext<'_>,
        report: &mut Report<'_>,
    ) -> Option<Self> {
        let rule = Fields::read(node, path, &FIELDS, report)?;
        let given = rule.require("name", "give every rule a name, such as name: login", report);
        let name = given.and_then(|node| expect_rule_name(node, &rule.path("name"), report));
        let when = Conditions::read(&rule, context, report);
        let predicates = when.as_ref().map_or(&[][..], |when| &when.predicates);
        let per = read_per(&rule, &context.declared_attributes, predicates, report);
        let (quota, limit_fields) = QuotaFields::read(&rule, report);
        let limit = limit_fields.as_ref().and_then(|limit_fields| limit_fields.limit(&rule, report));
        let lease = choice_or_default(&rule, "lease", &LEASE, report);
        let scope = choice_or_default(&rule, "scope", &SCOPE, report);
        let failure_mode = read_failure_mode(&rule, context.failure_mode, report);
        let post_paid = rule
            .get_level_4_field("post_paid", report)
            .map_or(Some(false), |_| choice_or_default(&rule, "post_paid", &BOOL, report));
        let shadow = choice_or_default(&rule, "shadow", &BOOL, report);
        let fallback = FallbackSettings::read(&rule, failure_mode.map(|mode| mode.declared), report);
        let shard_with = ShardWith::read(&rule, report);
        let mut parsed = Self {
            name: name?.into(),
            limit_fields: limit_fields?,
            limit: limit?,
            when: when?,
            per: per?,
            lease: lease?,
            fallback: fallback?,
            scope: scope?,
            failure_mode: failure_mode?,
            post_paid: post_paid?,
            single_owner: lease == Some(Lease::Never),
            shadow: shadow?,
            shard_with,
            quota,
        };
        if parsed.limit_fields.is_concurrency() {
            // A local counter would never learn of a release.
            if std::mem::take(&mut parsed.failure_mode.best_effort)
                && let Some(node) = rule.get("on_unavailable")
            {
                report.add(
                    node.at,
                    &rule.path("on_unavailable"),
                    "a concurrency rule has no best_effort",
                    "use allow or deny",
                );
            }
            // A cut-off region could renew its slots while the others see them expire.
            parsed.single_owner |= parsed.failure_mode.declared != OnUnavailable::Allow && !parsed.shadow;
        }
        if quota.caller_limit && super::is_unlimited(&parsed.limit) {
            report.add(
                rule.position("caller_limit"),
                &rule.path("caller_limit"),
                "an unlimited rule never applies",
                "give it a default limit; callers can send unlimited",
            );
        }
        let owner_only = [
            ("block_for", rule.get("block_for").is_some()),
            ("post_paid", parsed.post_paid),
            ("concurrency", parsed.limit_fields.is_concurrency()),
            ("caller_limit", quota.caller_limit),
        ];
        if let Some((field, _)) = owner_only.into_iter().find(|&(_, is_set)| is_set) {
            parsed.reject_conflicts_with(field, &rule, report);
            parsed.lease = Lease::Never;
        }
        Some(parsed)
    }

    /// Checks `field` of `from`, which only the counter's owner can enforce: sidecars may then hold no tokens.
    pub(super) fn reject_conflicts_with(&self, field: &str, from: &Fields<'_>, report: &mut Report<'_>) {
        let conflicts = [
            (
                self.limit_fields.is_shaper() && field != "caller_limit",
                "algorithm: shaper",
                "use another algorithm",
            ),
            (self.post_paid && field != "post_paid", "post_paid", "write two rules"),
            (self.lease == Lease::Auto && from.get("lease").is_some(), "lease: auto", "leave lease out"),
            (self.fallback.max_overshoot_ppm > 0, "max_overshoot", "leave max_overshoot out"),
            (self.fallback.local_share_ppm > 0, "on_unavailable: local", "use allow, deny or best_effort"),
        ];
        for (_, setting, fix) in conflicts.into_iter().filter(|(conflicts, ..)| *conflicts) {
            report.add(
                from.position(field),
                &from.path(field),
                format!("it cannot be combined with {setting}"),
                fix,
            );
        }
    }
}

/// An optional field with a default.
pub(super) fn choice_or_default<T: Copy + Default>(
    rule: &Fields<'_>,
    field: &str,
    choices: &[(&str, T)],
    report: &mut Report<'_>,
) -> Option<T> {
    match rule.get(field) {
        Some(node) => expect_one_of(node, &rule.path(field), choices, report),
        None => Some(T::default()),
    }
}

fn read_failure_mode(
    rule: &Fields<'_>,
    default: FailureMode,
    report: &mut Report<'_>,
) -> Option<FailureMode> {
    let (Some(node), path) = (rule.get("on_unavailable"), rule.path("on_unavailable")) else {
        return Some(default);
    };
    let mode = expect_one_of(node, &path, &FAILURE_MODES, report)?;
    if mode.best_effort {
        report.needs_level_4(node.at, &path, "best_effort");
    }
    Some(mode)
}

/// `per: ip, path` as the list that it stands for.
fn split_names(node: &Node) -> Option<Node> {
    let names = node.text()?.split(',').map(|name| Node::new(node.at, Value::Scalar(name.trim().to_owned())));
    Some(Node::new(node.at, Value::List(names.collect())))
}

fn read_per(
    rule: &Fields<'_>,
    declared: &DeclaredAttributes<'_>,
    predicates: &[Predicate],
    report: &mut Report<'_>,
) -> Option<Vec<Dimension>> {
    let absent = choice_or_default(rule, "absent", &ABSENT, report);
    let Some(node) = rule.get("per") else {
        if let Some(node) = rule.get("absent") {
            report.add(
                node.at,
                &rule.path("absent"),
                "absent without per",
                "leave it out: nothing can be absent",
            );
        }
        return absent.map(|_| Vec::new());
    };
    let path = rule.path("per");
    let split = split_names(node).inspect(|_| report.needs_level_4(node.at, &path, "per without brackets"));
    let items = expect_list(split.as_ref().unwrap_or(node), &path, PER_MAX, "per: [ip]", report)?;
    let mut dimensions: Vec<Dimension> = Vec::with_capacity(items.len());
    let mut good = true;
    for (index, item) in items.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let Some(dimension) =
            read_dimension(item, &path, absent.unwrap_or_default(), declared, predicates, report)
        else {
            good = false;
            continue;
        };
        if dimensions.iter().any(|earlier| earlier.attribute == dimension.attribute) {
            report.add(
                item.at,
                &path,
                format!("{} is listed twice", quoted(&dimension.attribute)),
                "list it once",
            );
            good = false;
        }
        dimensions.push(dimension);
    }
    (good && absent.is_some()).then_some(dimensions)
}

/// A name, or `{ attribute: name, absent: skip|share|deny }`.
fn read_dimension(
    node: &Node,
    path: &str,
    default: Absent,
    declared: &DeclaredAttributes<'_>,
    predicates: &[Predicate],
    report: &mut Report<'_>,
) -> Option<Dimension> {
    let (given, path, absent) = if matches!(node.value, Value::Map(_)) {
        let fields = Fields::read(node, path, &["attribute", "absent"], report)?;
        let given = fields.require("attribute", "write { attribute: ip, absent: share }", report);
        let absent = match fields.get("absent") {
            Some(node) => expect_one_of(node, &fields.path("absent"), &ABSENT, report),
            None => Some(default),
        };
        (given?, fields.path("attribute"), absent)
    } else {
        (node, path.to_owned(), Some(default))
    };
    let name = expect_text(given, &path, "an attribute's name, such as ip", report)?;
    // `per` may also name a route parameter or a regex group of `when`.
    let captured = predicates.iter().any(|predicate| predicate.matcher.captures(name));
    if captured && declared.0.as_ref().is_some_and(|names| !names.contains(&name)) {
        report.needs_level_4(given.at, &path, "a captured part");
    }
    let known = captured || declared.check(name, given.at, &path, report);
    let dimension = Dimension { attribute: name.into(), absent: absent? };
    known.then_some(dimension)
}
