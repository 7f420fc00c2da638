//! Settings of rules and domains that are read through methods.
//!
//! The two types are opaque, so a setting can be added without breaking code that builds or destructures a rule.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::conditions::Exemption;
use super::index::Index;
use super::limit_fields::LimitFields;
use super::normalize::Normalizers;
use super::overrides::OverrideTable;
use super::quota_fields::QuotaFields;
use super::ratelimit::{RatelimitRule, Tree};
use super::since::ChangeTimes;
use super::{Domain, OnUnavailable, Predicate, Rule, RuleError, Scope, is_unlimited};
use crate::{Algorithm, Consistency, Limit};

/// The first feature level whose programs read the whole rule language.
pub(super) const SYNTAX_LEVEL: u32 = 4;

/// Further settings of a [`Rule`]. The default sets none.
#[derive(Clone, Debug, Default)]
pub struct RuleOptions {
    pub(super) best_effort: bool,
    pub(super) post_paid: bool,
    /// All requests of a key are decided in one region, which the key selects.
    pub(super) single_owner: bool,
    /// The limit as written. Absent unless the rule is from a native file.
    pub(super) limit_fields: Option<LimitFields>,
    /// `reservation_ttl` and `caller_limit`, which lets callers supply the rate and burst.
    pub(super) quota: QuotaFields,
    pub(super) shard_with: Option<Box<str>>,
    pub(super) predicates: Vec<Predicate>,
    pub(super) exemptions: Vec<Exemption>,
    pub(super) normalizers: Normalizers,
    pub(super) overrides: Option<OverrideTable>,
    pub(super) ratelimit: Option<Arc<RatelimitRule>>,
}

/// Further properties of a [`Domain`]. The default sets none.
#[derive(Clone, Debug, Default)]
pub struct DomainOptions {
    pub(super) lookup: Lookup,
    /// The rules' positions, sorted by name.
    pub(super) by_name: Arc<[usize]>,
    pub(super) normalizers: Normalizers,
    /// For a limit that Envoy sends with the request.
    pub(super) envoy_override_options: RuleOptions,
    pub(super) on_unavailable: OnUnavailable,
    pub(super) warnings: Vec<RuleError>,
    /// The first syntax in the file that needs feature level 4, as the error for a cluster below it.
    pub(super) error_below_level_4: Option<RuleError>,
    pub(super) error_below_level_10: Option<RuleError>,
    /// `None`: all limits took effect with their rule set.
    pub(super) change_times: Option<Arc<ChangeTimes>>,
}

/// How a domain finds the rules of a descriptor.
#[derive(Clone, Debug, Default)]
pub(super) enum Lookup {
    /// Test every rule.
    #[default]
    Scan,
    /// Test the candidates that the index lists.
    Index(Arc<Index>),
    /// Walk the descriptor tree of an envoyproxy/ratelimit file.
    Tree(Arc<Tree>),
}

impl RuleOptions {
    /// Sets [`Rule::caller_limit`].
    #[must_use]
    pub const fn with_caller_limit(mut self, caller_limit: bool) -> Self {
        self.quota.caller_limit = caller_limit;
        self
    }

    /// Sets [`Rule::post_paid`].
    #[must_use]
    pub const fn with_post_paid(mut self, post_paid: bool) -> Self {
        self.post_paid = post_paid;
        self
    }

    /// For a limit that is sent with a request. It is in [quota mode](Rule::quota_mode) if the file says so of the rule that it
    /// replaces, even an unlimited one.
    #[must_use]
    pub fn replacing(self, rule: &Rule) -> Self {
        let quota = rule.ratelimit().filter(|settings| settings.quota_mode());
        Self {
            ratelimit: quota.map(|settings| Arc::new(settings.of_sent_limit())).or(self.ratelimit),
            ..self
        }
    }

    /// As [`Rule::best_effort`].
    #[must_use]
    pub const fn is_best_effort(&self) -> bool {
        self.best_effort
    }
}

impl Rule {
    /// How regions decide this rule under `limit`, its own or an override. `None`: each region counts separately.
    #[must_use]
    pub fn consistency(&self, limit: &Limit) -> Option<Consistency> {
        if self.scope == Scope::Region {
            None
        } else if self.shadow {
            Some(Consistency::Eventual)
        } else if self.options.single_owner || matches!(limit.algorithm(), Algorithm::Shaper { .. }) {
            Some(Consistency::SingleOwner)
        } else if self.on_unavailable == OnUnavailable::Allow {
            Some(Consistency::Eventual)
        } else {
            Some(Consistency::Strict)
        }
    }

    /// The rule whose shards its counters are on.
    #[must_use]
    pub fn shard_with(&self) -> Option<&str> {
        self.options.shard_with.as_deref()
    }

    /// Whether every charge must commit before it is answered: under an explicit `lease: never`, or a concurrency limit.
    /// Lockouts, post-paid usage, `caller_limit` and ratelimit files also set `Lease::Never`, but do not require this.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.options.single_owner
            || (self.lease == super::Lease::Never
                && !self.post_paid()
                && (self.is_concurrency() || !self.caller_limit())
                && self.limit.block_for().is_none()
                && self.ratelimit().is_none())
    }

    /// Whether each process enforces the limit on its own traffic while the owner is unreachable.
    /// [`Self::on_unavailable`] is `Allow` for such a rule.
    #[must_use]
    pub const fn best_effort(&self) -> bool {
        self.options.best_effort
    }

    /// Whether reported usage is always recorded, as debt if it exceeds the limit.
    #[must_use]
    pub const fn post_paid(&self) -> bool {
        self.options.post_paid
    }

    /// Conditions that must hold besides [`Self::when`]: routes, wildcards and regular expressions.
    #[must_use]
    pub fn predicates(&self) -> &[Predicate] {
        &self.options.predicates
    }

    /// The rule does not apply if all predicates of any one of these hold.
    pub fn exemptions(&self) -> impl Iterator<Item = &[Predicate]> {
        self.options.exemptions.iter().map(|exemption| &**exemption)
    }

    /// The domain's `normalize` section as one line; empty if there is none.
    #[must_use]
    pub fn normalization(&self) -> String {
        self.options.normalizers.describe()
    }

    /// The settings of a limit from an envoyproxy/ratelimit file. `None` for a native rule.
    #[must_use]
    pub fn ratelimit(&self) -> Option<&RatelimitRule> {
        self.options.ratelimit.as_deref()
    }

    /// Whether this rule refuses a request only when all of the request's quota-mode rules do.
    #[must_use]
    pub fn quota_mode(&self) -> bool {
        self.ratelimit().is_some_and(RatelimitRule::quota_mode) && !is_unlimited(&self.limit)
    }
}

pub(super) fn positions_by_name(rules: &[Arc<Rule>]) -> Arc<[usize]> {
    let mut positions: Vec<_> = (0..rules.len()).collect();
    positions.sort_by_key(|&position| &rules[position].name);
    positions.into()
}

impl Domain {
    /// The rule of this name.
    #[must_use]
    pub fn rule(&self, name: &str) -> Option<&Arc<Rule>> {
        let (positions, rule) = (&self.options.by_name, |&position: &usize| self.rules.get(position));
        let found =
            positions.partition_point(|position| rule(position).is_some_and(|rule| *rule.name < *name));
        // `rules` is public, and may have been changed since it was parsed.
        positions.get(found).and_then(rule).into_iter().chain(&self.rules).find(|rule| *rule.name == *name)
    }

    /// The form in which counters use an attribute's value.
    #[must_use]
    pub fn normal_value<'a>(&self, name: &str, value: &'a [u8]) -> Cow<'a, [u8]> {
        if self.is_ratelimit() { value.into() } else { self.options.normalizers.steps(name).apply(value) }
    }

    /// Whether the rules come from an envoyproxy/ratelimit file, whose descriptors are counted independently.
    #[must_use]
    pub const fn is_ratelimit(&self) -> bool {
        matches!(self.options.lookup, Lookup::Tree(_))
    }

    /// The descriptors of an envoyproxy/ratelimit file that have neither a limit nor children, as `key_value.key`.
    /// They are no rules, but exempt their requests from a sibling's limit.
    #[must_use]
    pub fn descriptors_without_limit(&self) -> Vec<String> {
        let Lookup::Tree(tree) = &self.options.lookup else { return Vec::new() };
        tree.without_limit()
    }

    /// The wildcard descriptors of an envoyproxy/ratelimit file, by the path above them, such as `key_value.key.`.
    /// Each is its `key_value` and its `share_threshold`. Siblings are in the order in which they are tried.
    #[must_use]
    pub fn wildcard_descriptors(&self) -> BTreeMap<String, Vec<(String, bool)>> {
        let Lookup::Tree(tree) = &self.options.lookup else { return BTreeMap::new() };
        tree.wildcards()
    }

    /// The options of the rule that represents a limit sent with the request.
    #[must_use]
    pub fn override_options(&self) -> RuleOptions {
        self.options.envoy_override_options.clone()
    }

    /// The domain's default failure mode, which a limit sent with the request has too.
    #[must_use]
    pub const fn on_unavailable(&self) -> OnUnavailable {
        self.options.on_unavailable
    }

    /// What is valid but probably not intended, with the fix.
    #[must_use]
    pub fn warnings(&self) -> &[RuleError] {
        &self.options.warnings
    }

    /// The error that a cluster at this feature level refuses the text with. `None`: all of its programs read it.
    #[must_use]
    pub fn unsupported_at(&self, feature_level: u32) -> Option<&RuleError> {
        let syntax = self.options.error_below_level_4.as_ref().filter(|_| feature_level < SYNTAX_LEVEL);
        let syntax = syntax.or(self.options.error_below_level_10.as_ref().filter(|_| feature_level < 10));
        let Lookup::Tree(tree) = &self.options.lookup else { return syntax };
        syntax.or_else(|| tree.unsupported_at(feature_level))
    }
}
