//! Reads `when` and `unless`.

use std::sync::Arc;

use super::comparison::ComparisonReader;
use super::error::Report;
use super::fields::{Fields, collect_all_or_none, expect_map, field_path, one_or_many};
use super::pattern::Matcher;
use super::rule::FileContext;
use super::yaml::{Entry, Node, Value};
use super::{Condition, Predicate};

/// Most entries of one `unless`. Each is tested for every request that the rule matches.
const EXEMPTIONS_MAX: usize = 64;

/// Predicates that exempt a request if all of them hold.
pub(super) type Exemption = Arc<[Predicate]>;

/// The conditions of one rule.
#[derive(Default)]
pub(super) struct Conditions {
    /// Exact values, prefixes and networks.
    pub(super) plain: Vec<Condition>,
    /// Routes, wildcards and regular expressions.
    pub(super) predicates: Vec<Predicate>,
    pub(super) exemptions: Vec<Exemption>,
}

impl Conditions {
    pub(super) fn read(
        rule: &Fields<'_>,
        context: &FileContext<'_>,
        report: &mut Report<'_>,
    ) -> Option<Self> {
        let mut conditions = Self { exemptions: context.exemptions.clone(), ..Self::default() };
        let unless = read_unless(rule, context, report);
        if let Some(node) = rule.get("when") {
            let fix = "write attribute: value, such as { path: /login }; leave it out to match all";
            let path = rule.path("when");
            let entries = expect_map(node, &path, fix, report)?;
            collect_all_or_none(entries.iter().map(|entry| conditions.add(entry, &path, context, report)))?;
        }
        conditions.exemptions.extend(unless?);
        conditions.warn_of_captured_names(rule, report);
        Some(conditions)
    }

    fn warn_of_captured_names(&self, rule: &Fields<'_>, report: &mut Report<'_>) {
        for field in ["when", "unless"] {
            for node in rule.get(field).map(one_or_many).unwrap_or_default() {
                let Value::Map(entries) = &node.value else { continue };
                for Entry { key, at, .. } in entries {
                    let captures = |one: &&Predicate| *one.attribute != **key && one.captures(key);
                    let Some(source) = self.predicates.iter().find(captures) else { continue };
                    let message =
                        "probably never holds: conditions see attributes, not captured parts".into();
                    let fix = format!(
                        "put the value into a condition on {}, or write an override",
                        source.attribute
                    );
                    report.warn(*at, &field_path(&rule.path(field), key), message, fix);
                }
            }
        }
    }

    fn add(
        &mut self,
        entry: &Entry,
        path: &str,
        context: &FileContext<'_>,
        report: &mut Report<'_>,
    ) -> Option<()> {
        if let Value::Map(inner) = &entry.node.value
            && let [not] = &inner[..]
            && not.key == "not"
        {
            // A cluster below feature level 4 must refuse this syntax.
            report.needs_level_4(not.at, path, "not");
            self.exemptions.push(Arc::new([predicate(entry, &not.node, path, context, report)?]));
            return Some(());
        }
        match predicate(entry, &entry.node, path, context, report)? {
            Predicate { attribute, matcher: Matcher::Plain(pattern), .. } => {
                self.plain.push(Condition { attribute, pattern });
            }
            other => self.predicates.push(other),
        }
        Some(())
    }
}

/// The `unless` of a rule or a file: one map of conditions, or a list of such maps.
pub(super) fn read_unless(
    rule_or_file: &Fields<'_>,
    context: &FileContext<'_>,
    report: &mut Report<'_>,
) -> Option<Vec<Exemption>> {
    let Some(node) = rule_or_file.get_level_4_field("unless", report) else { return Some(Vec::new()) };
    let (items, path) = (one_or_many(node), rule_or_file.path("unless"));
    if items.len() > EXEMPTIONS_MAX {
        let message = format!("{} exemptions, more than {EXEMPTIONS_MAX}", items.len());
        report.add(
            node.at,
            &path,
            message,
            "list the values of an attribute together, such as { path: [/a, /b] }",
        );
        return None;
    }
    let fix = "write attribute: value, such as { path: /health }";
    collect_all_or_none(items.iter().map(|item| {
        let entries = expect_map(item, &path, fix, report)?;
        if entries.is_empty() {
            report.add(item.at, &path, "an empty map would exempt every request", fix);
        }
        collect_all_or_none(entries.iter().map(|entry| predicate(entry, &entry.node, &path, context, report)))
            .map(Arc::from)
    }))
}

fn predicate(
    entry: &Entry,
    value: &Node,
    path: &str,
    context: &FileContext<'_>,
    report: &mut Report<'_>,
) -> Option<Predicate> {
    let path = field_path(path, &entry.key);
    let known = context.declared_attributes.check(&entry.key, entry.at, &path, report);
    let mut matcher = ComparisonReader { attribute: &entry.key, context }.read(value, &path, report)?;
    if let Some(steps) = context.normalizers.configured_steps(&entry.key) {
        matcher.normalize(steps);
    }
    known.then(|| Predicate {
        attribute: entry.key.as_str().into(),
        matcher,
        written: value.to_string().into(),
        is_path: context.normalizers.steps(&entry.key).as_url_path,
    })
}
