//! Configuration files of envoyproxy/ratelimit. Each `rate_limit` becomes a fixed-window [`Rule`], and a tree picks at
//! most one of them for a descriptor.
//!
//! Invariant: lookup is that of envoyproxy/ratelimit. Values are compared as sent, without normalization.

mod read;
mod tree;

use std::sync::Arc;

pub(super) use self::read::{is_ratelimit, read};
pub(super) use self::tree::Tree;
use super::{Matched, Rule, is_unlimited};
use crate::check::Attribute;

/// Bytes of the domain name in such a file. Envoy Gateway joins up to five Kubernetes names.
pub const RATELIMIT_DOMAIN_BYTES_MAX: usize = 1024;

/// The first feature level at which such a file may have a domain name, or a number of limits, that a native file may not.
pub(super) const LARGE_DOMAINS_LEVEL: u32 = 10;

/// The settings that only limits of an envoyproxy/ratelimit file have.
#[derive(Debug, Default)]
pub struct RatelimitRule {
    /// The tree, and this rule's position in its domain. `None` for a limit that was sent with the request.
    tree_position: Option<(Arc<Tree>, usize)>,
    name: Box<str>,
    replaces: Vec<Box<str>>,
    /// It refuses a request only if all of the request's quota-mode limits do.
    quota_mode: bool,
    declares_failure_mode: bool,
    metadata: Vec<(String, Metadata)>,
}

/// A value in a descriptor's `metadata`.
#[derive(Clone, Debug, PartialEq)]
pub enum Metadata {
    /// No value.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number.
    Number(f64),
    /// A string.
    Text(String),
    /// A list.
    List(Vec<Metadata>),
    /// A map, in file order.
    Map(Vec<(String, Metadata)>),
}

impl RatelimitRule {
    /// `rate_limit.name`; empty if there is none.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The names of the limits that this one replaces.
    #[must_use]
    pub fn replaces(&self) -> &[Box<str>] {
        &self.replaces
    }

    /// The descriptor's `metadata`.
    #[must_use]
    pub fn metadata(&self) -> &[(String, Metadata)] {
        &self.metadata
    }

    /// Whether the file sets `on_unavailable`. If not, an outage is an error and the proxy's failure mode decides.
    #[must_use]
    pub const fn declares_failure_mode(&self) -> bool {
        self.declares_failure_mode
    }

    /// The name that each level of a matching descriptor has in metrics: `key` or `key_value`.
    #[must_use]
    pub fn metric_path(&self, entries: &[Attribute<'_>]) -> Vec<String> {
        match &self.tree_position {
            Some((tree, _)) => tree.metric_path(entries),
            None => entries.iter().map(tree::metric_name).collect(),
        }
    }

    pub(super) const fn quota_mode(&self) -> bool {
        self.quota_mode
    }

    pub(super) fn of_sent_limit(&self) -> Self {
        Self {
            quota_mode: self.quota_mode,
            declares_failure_mode: self.declares_failure_mode,
            ..Self::default()
        }
    }

    pub(super) fn matched(&self, rule: &Arc<Rule>, entries: &[Attribute<'_>]) -> Option<Matched> {
        let (tree, own) = self.tree_position.as_ref()?;
        tree.matched(entries, |position| (position == *own).then_some(rule))
    }
}

/// Removes each limit that another limit of the same request `replaces`. `matched` has one list for each descriptor.
pub fn drop_replaced(matched: &mut [Vec<Matched>]) {
    let settings = matched.iter().flatten().filter_map(|one| one.rule.ratelimit());
    let replaced: Vec<_> = settings.flat_map(RatelimitRule::replaces).cloned().collect();
    for descriptor in matched.iter_mut().filter(|_| !replaced.is_empty()) {
        descriptor.retain(|one| {
            is_unlimited(&one.limit)
                || one.rule.ratelimit().is_none_or(|settings| !replaced.contains(&settings.name))
        });
    }
}
