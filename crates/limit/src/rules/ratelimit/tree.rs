//! The descriptor tree of an envoyproxy/ratelimit file.
//!
//! Each entry of a descriptor descends one level: to the exact `key_value`, else to the first wildcard that matches,
//! else to the bare key. There is no backtracking, and only the limit at the last entry applies.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use crate::RuleKeys;
use crate::check::Attribute;
use crate::rules::route::Wildcard;
use crate::rules::{Matched, Rule, RuleError};

#[derive(Debug)]
pub(in crate::rules) struct Tree {
    pub(super) root: Branch,
    /// Derives counter keys. It is the same for all limits, so that a counter keeps its count when another descriptor
    /// begins to match it.
    pub(super) keys: RuleKeys,
    /// Set if the domain name or the number of limits needs feature level [`super::LARGE_DOMAINS_LEVEL`].
    pub(super) level_error: Option<RuleError>,
}

#[derive(Debug, Default)]
pub(super) struct Branch {
    /// `key` or `key_value`.
    pub(super) label: String,
    /// The position of its limit among the domain's rules.
    pub(super) rule: Option<usize>,
    /// All values that match the wildcard share one counter.
    pub(super) share_threshold: bool,
    /// Metric names include this level's value.
    pub(super) value_to_metric: bool,
    /// Metric names include the values of all levels.
    pub(super) detailed_metric: bool,
    pub(super) children: Children,
}

#[derive(Debug, Default)]
pub(super) struct Children {
    all: Vec<Branch>,
    by_label: HashMap<Box<[u8]>, usize, BuildHasherDefault<SipHasher13>>,
    wildcards: Vec<(Wildcard, usize)>,
}

impl Children {
    /// The most siblings at this level or any below.
    pub(super) fn siblings_max(&self) -> usize {
        self.all.iter().map(|child| child.children.siblings_max()).fold(self.all.len(), usize::max)
    }

    /// The dotted labels of each descriptor here or below that has neither a limit nor children.
    fn without_limit(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for Branch { label, rule, children, .. } in &self.all {
            if rule.is_none() && children.all.is_empty() {
                paths.push(label.clone());
            }
            paths.extend(children.without_limit().iter().map(|below| format!("{label}.{below}")));
        }
        paths
    }

    /// Adds the wildcards here and below to `found`, each under the dotted labels above it.
    fn list_wildcards(&self, prefix: &str, found: &mut BTreeMap<String, Vec<(String, bool)>>) {
        for Branch { label, share_threshold, children, .. } in &self.all {
            if label.contains('*') {
                found.entry(prefix.to_owned()).or_default().push((label.clone(), *share_threshold));
            }
            children.list_wildcards(&format!("{prefix}{label}."), found);
        }
    }

    /// Adds a child. Returns whether its label is new.
    pub(super) fn insert(&mut self, child: Branch) -> bool {
        let position = self.all.len();
        if child.label.contains('*') {
            self.wildcards.push((Wildcard::new(&child.label), position));
        }
        let new = self.by_label.insert(child.label.as_bytes().into(), position).is_none();
        self.all.push(child);
        new
    }

    fn find(&self, entry: &Attribute<'_>) -> Option<&Branch> {
        let label = [entry.name.as_bytes(), b"_", entry.value].concat();
        let wildcard =
            || self.wildcards.iter().find(|(pattern, _)| pattern.matches(&label)).map(|(_, at)| at);
        let position =
            self.by_label.get(&*label).or_else(wildcard).or_else(|| self.by_label.get(entry.name.as_bytes()));
        self.all.get(*position?)
    }
}

impl Tree {
    pub(in crate::rules) fn unsupported_at(&self, feature_level: u32) -> Option<&RuleError> {
        self.level_error.as_ref().filter(|_| feature_level < super::LARGE_DOMAINS_LEVEL)
    }

    pub(in crate::rules) fn without_limit(&self) -> Vec<String> {
        self.root.children.without_limit()
    }

    pub(in crate::rules) fn wildcards(&self) -> BTreeMap<String, Vec<(String, bool)>> {
        let mut found = BTreeMap::new();
        self.root.children.list_wildcards("", &mut found);
        found
    }

    /// The limit and counter of a descriptor. `rule` looks up a rule by its position.
    pub(in crate::rules) fn matched<'r>(
        &self,
        entries: &[Attribute<'_>],
        rule: impl FnOnce(usize) -> Option<&'r Arc<Rule>>,
    ) -> Option<Matched> {
        let (mut branch, mut key) = (&self.root, self.keys.start());
        for entry in entries {
            branch = branch.children.find(entry)?;
            let (name, value) = match branch.share_threshold {
                true => (branch.label.as_str(), None),
                false => (entry.name, Some(entry.value)),
            };
            key.push(Some(name.as_bytes()));
            key.push(value);
        }
        let rule = rule(branch.rule?)?;
        key.push(Some(&rule.limit.period().0.to_le_bytes()));
        Some(Matched {
            rule: Arc::clone(rule),
            limit: Arc::clone(&rule.limit),
            escrow: None,
            key: Some(key.finish()),
        })
    }

    pub(super) fn metric_path(&self, entries: &[Attribute<'_>]) -> Vec<String> {
        let levels = entries.iter().scan(&self.root, |branch, entry| {
            *branch = branch.children.find(entry)?;
            Some((*branch, entry))
        });
        let levels: Vec<_> = levels.collect();
        let detailed = levels.last().is_some_and(|(branch, _)| branch.detailed_metric);
        let names = levels.into_iter().map(|(branch, entry)| {
            let with_value = (detailed || branch.value_to_metric) && !branch.share_threshold;
            if with_value { metric_name(entry) } else { branch.label.clone() }
        });
        names.collect()
    }
}

pub(super) fn metric_name(entry: &Attribute<'_>) -> String {
    match entry.value {
        [] => entry.name.to_owned(),
        value => format!("{}_{}", entry.name, String::from_utf8_lossy(value)),
    }
}
