//! Two versions of one domain, compared: their texts line by line, their rules by name and field by field.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_limit::rules::{Dimension, Domain, Rule};
use similar::TextDiff;

use crate::commands::rules::fields::{Values, rule_fields, when};

/// Unchanged lines around a change.
const CONTEXT_LINES: usize = 3;
/// The name under which a wildcard descriptor's place among its siblings is reported.
pub(super) const ORDER_FIELD: &str = "order";

/// The differences between a domain's file and the server's version.
pub(super) struct DomainDiff {
    pub(super) domain: String,
    pub(super) file: String,
    /// The server has no such domain.
    pub(super) is_new: bool,
    /// Empty when the texts are the same.
    pub(super) unified: String,
    /// Whether the texts differ in more than comment lines and blank lines.
    pub(super) has_other_settings: bool,
    /// By rule: those of the file in its order, then those that are gone, then descriptors without a limit.
    pub(super) changes: Vec<(String, Change)>,
    /// By wildcard descriptor of a ratelimit file. Its name keeps the `*`, which the name of its rule lacks.
    pub(super) wildcard_changes: Vec<(String, Field)>,
    /// The rules whose change of `per` gives them other counters.
    pub(super) regrouped: BTreeSet<String>,
    /// The number of identical rules.
    pub(super) unchanged: usize,
}

/// How a rule differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// With a summary of the rule.
    Added(String),
    Removed(String),
    Changed(Vec<Field>),
}

/// A changed field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) from: String,
    pub(super) to: String,
}

impl DomainDiff {
    /// Compares `ours`, read from `file`, with the server's `theirs`.
    pub(super) fn new(file: String, ours: &Domain, theirs: Option<&Domain>) -> Self {
        let old = theirs.map_or("", |domain| &*domain.source);
        let unified = if *old == *ours.source {
            String::new()
        } else {
            TextDiff::from_lines(old, &*ours.source)
                .unified_diff()
                .context_radius(CONTEXT_LINES)
                .header(&format!("{} (in force)", ours.name), &file)
                .to_string()
        };
        let old_rules = by_name(theirs);
        let mut changes: Vec<_> = ours.rules.iter().filter_map(|rule| changed(&old_rules, rule)).collect();
        let unchanged = ours.rules.len() - changes.len();
        let new_rules = by_name(Some(ours));
        let gone = old_rules.values().filter(|rule| !new_rules.contains_key(&*rule.name));
        changes.extend(gone.map(|rule| (rule.name.to_string(), Change::Removed(summary(rule)))));
        changes.extend(changes_without_limit(ours, theirs));
        let regrouped =
            affected_rules(&old_rules, ours, has_other_keys).map(|rule| rule.name.to_string()).collect();
        let wildcard_changes = wildcard_changes(ours, theirs);
        let has_other_settings = settings(old).ne(settings(&ours.source));
        let (domain, is_new) = (ours.name.to_string(), theirs.is_none());
        Self {
            domain,
            file,
            is_new,
            unified,
            has_other_settings,
            changes,
            wildcard_changes,
            regrouped,
            unchanged,
        }
    }

    /// Whether applying the file would change nothing, not even a comment.
    pub(super) const fn is_same(&self) -> bool {
        self.unified.is_empty()
    }
}

/// Warns of the changes after which usage no longer counts, although its rule stays or is only renamed.
pub(super) fn usage_warnings(old: &Domain, new: &Domain) -> Vec<String> {
    let warning =
        |is_affected: fn(&Rule, &Rule) -> bool, effect: &str| warning_for(old, new, is_affected, effect);
    let resharded = warning(
        |old, new| old.shard_with() != new.shard_with(),
        "shard_with has changed, so the usage so far no longer counts; change it back to restore that usage",
    );
    let regrouped = warning(
        has_other_keys,
        "per has other attributes or another order, so the usage so far no longer counts for the same keys; \
         change it back to restore that usage",
    );
    let switched = warning(
        |old, new| old.is_concurrency() != new.is_concurrency(),
        "switched between limit and concurrency, so the usage so far no longer counts; \
         change it back to restore that usage",
    );
    let shortened = warning(
        |old, new| {
            old.is_concurrency() && new.is_concurrency() && new.reservation_ttl() < old.reservation_ttl()
        },
        "reservation_ttl is shorter for open slots too, so those that are not renewed that often no longer count",
    );
    [resharded, regrouped, switched, shortened, normalize_warning(old, new), rename_warning(old, new)]
        .into_iter()
        .flatten()
        .collect()
}

/// A domain's rules share its `normalize` section, so any one with a key stands for all.
fn normalize_warning(old: &Domain, new: &Domain) -> Option<String> {
    let mut with_key = new.rules.iter().filter(|rule| !rule.per.is_empty());
    let (before, after) = with_key.find_map(|rule| Some((old.rule(&rule.name)?, rule)))?;
    let effect = "normalize has changed, so values that get another normal form lose their usage so far";
    (before.normalization() != after.normalization()).then(|| format!("{}: {effect}", new.name))
}

/// A new rule counts as renamed if a removed one had its conditions, limit and key.
fn rename_warning(old: &Domain, new: &Domain) -> Option<String> {
    let identity = |rule: &Rule| (when(rule, Values::Unredacted), summary(rule));
    let removed = old.rules.iter().filter(|rule| new.rule(&rule.name).is_none());
    let removed: BTreeSet<_> = removed.map(|rule| identity(rule)).collect();
    // The rules of a ratelimit file are counted by their descriptors, whatever their names.
    let is_renamed = |rule: &&Arc<Rule>| {
        rule.ratelimit().is_none() && old.rule(&rule.name).is_none() && removed.contains(&identity(rule))
    };
    let effect = "renamed, so the usage so far no longer counts; change the name back to restore that usage";
    naming(new.rules.iter().filter(is_renamed), effect)
}

/// Warns of changes of `scope`. They lose usage only in a cluster with regions.
pub(super) fn scope_warning(old: &Domain, new: &Domain) -> Option<String> {
    let effect =
        "scope has changed, so the usage so far no longer counts; change it back to restore that usage";
    warning_for(old, new, |old, new| old.scope != new.scope, effect)
}

fn warning_for(
    old: &Domain,
    new: &Domain,
    is_affected: fn(&Rule, &Rule) -> bool,
    effect: &str,
) -> Option<String> {
    naming(affected_rules(&by_name(Some(old)), new, is_affected), effect)
}

/// Names the rules before the `effect`. `None` if there are none.
fn naming<'a>(rules: impl Iterator<Item = &'a Arc<Rule>>, effect: &str) -> Option<String> {
    let names: Vec<_> = rules.map(|rule| format!("{}/{}", rule.domain, rule.name)).collect();
    (!names.is_empty()).then(|| format!("{}: {effect}", names.join(", ")))
}

/// The rules of `new` that have an old version, for which `is_affected(old, new)` holds.
fn affected_rules<'a>(
    old_rules: &BTreeMap<&str, &Arc<Rule>>,
    new: &'a Domain,
    is_affected: fn(&Rule, &Rule) -> bool,
) -> impl Iterator<Item = &'a Arc<Rule>> {
    new.rules.iter().filter(move |rule| old_rules.get(&*rule.name).is_some_and(|old| is_affected(old, rule)))
}

/// A key consists of the values of `per` in their order, so only renaming attributes in place keeps it.
fn has_other_keys(old: &Rule, new: &Rule) -> bool {
    let position = |name| old.per.iter().position(|dimension| dimension.attribute == name);
    let has_moved = |(index, dimension): (usize, &Dimension)| {
        position(dimension.attribute.clone()).is_some_and(|before| before != index)
    };
    old.per.len() != new.per.len() || new.per.iter().enumerate().any(has_moved)
}

fn settings(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !matches!(line.trim_start().chars().next(), None | Some('#')))
}

fn by_name(domain: Option<&Domain>) -> BTreeMap<&str, &Arc<Rule>> {
    domain.into_iter().flat_map(|domain| &domain.rules).map(|rule| (&*rule.name, rule)).collect()
}

fn changed(old: &BTreeMap<&str, &Arc<Rule>>, rule: &Rule) -> Option<(String, Change)> {
    let Some(before) = old.get(&*rule.name) else {
        return Some((rule.name.to_string(), Change::Added(summary(rule))));
    };
    let fields: Vec<_> = rule_fields(before, Values::Unredacted)
        .into_iter()
        .zip(rule_fields(rule, Values::Unredacted))
        .filter(|(from, to)| from != to)
        .map(|((name, from), (_, to))| Field { name, from, to })
        .collect();
    (!fields.is_empty()).then(|| (rule.name.to_string(), Change::Changed(fields)))
}

/// The added and removed descriptors of a ratelimit file that have no limit, and so are no rules.
fn changes_without_limit(ours: &Domain, theirs: Option<&Domain>) -> Vec<(String, Change)> {
    let new: BTreeSet<String> = ours.descriptors_without_limit().into_iter().collect();
    let old: BTreeSet<String> = theirs.into_iter().flat_map(Domain::descriptors_without_limit).collect();
    let what = "no rate_limit, so it is not limited";
    let added = new.difference(&old).map(|name| (name.clone(), Change::Added(what.to_owned())));
    let removed = old.difference(&new).map(|name| (name.clone(), Change::Removed(what.to_owned())));
    added.chain(removed).collect()
}

/// Changes of `share_threshold` and of the order of wildcards, which are in no rule's fields.
fn wildcard_changes(ours: &Domain, theirs: Option<&Domain>) -> Vec<(String, Field)> {
    let old = theirs.map(Domain::wildcard_descriptors).unwrap_or_default();
    let mut changes = Vec::new();
    for (prefix, siblings) in ours.wildcard_descriptors() {
        let before = old.get(&prefix).into_iter().flatten().enumerate();
        let before: BTreeMap<&str, (usize, bool)> =
            before.map(|(position, (label, is_shared))| (label.as_str(), (position, *is_shared))).collect();
        let mut previous: Option<(usize, &str)> = None;
        for (label, is_shared) in &siblings {
            let Some(&(position, was_shared)) = before.get(label.as_str()) else { continue };
            if was_shared != *is_shared {
                let (from, to) = (was_shared.to_string(), is_shared.to_string());
                changes.push((format!("{prefix}{label}"), Field { name: "share_threshold", from, to }));
            }
            if let Some((_, moved)) = previous.filter(|&(old_position, _)| old_position > position) {
                let (from, to) = (format!("after {label}"), format!("before {label}"));
                changes.push((format!("{prefix}{moved}"), Field { name: ORDER_FIELD, from, to }));
            }
            previous = Some((position, label.as_str()));
        }
    }
    changes
}

/// A rule's limit, key and algorithm.
fn summary(rule: &Rule) -> String {
    let fields: BTreeMap<_, _> = rule_fields(rule, Values::Unredacted).into_iter().collect();
    format!("{} by {}, {}", fields["limit"], fields["per"], fields["algorithm"])
}
