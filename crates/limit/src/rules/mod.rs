//! Rules: which requests a limit applies to, and which attributes select its counter.
//!
//! A domain's rules are one YAML file, validated as a whole; a book holds all domains and is swapped as a whole.
//! Reading goes text → `yaml` (a tree with positions) → `file`, `rule`, `limit_fields`, `conditions`, `overrides` or
//! `ratelimit` (validation that reports every error) → [`Domain`] → [`RuleBook`]. A request goes `normalize` → `index`
//! (finds candidate rules) → `packed` (their compact copies) → `matching`.

mod book;
mod changed;
mod comparison;
mod conditions;
mod documents;
mod error;
mod escrow;
mod fields;
mod file;
mod index;
mod limit_fields;
mod matching;
mod normalize;
mod options;
mod overrides;
mod packed;
mod path;
mod pattern;
mod quota_fields;
pub mod rate;
mod ratelimit;
mod route;
mod rule;
mod shard_with; // Stores a rule's counters on the shards of another rule's.
mod since;
mod unnamed_rule;
mod warnings;
mod yaml;

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::{Key, TenantId};

pub use self::book::{Matched, RuleBook};
pub use self::changed::ChangedCounters;
pub use self::documents::{documents, join_documents, merge_ratelimit, parse_all, unsupported_at};
pub use self::error::RuleError;
pub use self::escrow::{EDGES_DEFAULT, EDGES_MAX, Escrow, LOCAL_SHARE_PPM_DEFAULT, LOCAL_SHARE_PPM_MAX};
pub use self::fields::{ATTRIBUTE_NAME_BYTES_MAX, DOMAIN_BYTES_MAX, is_attribute_name, is_domain_name};
pub use self::file::{DOMAIN_RULES_MAX, OVERRIDES_MAX, RULES_MAX, parse, parse_one};
pub use self::limit_fields::is_unlimited;
pub use self::matching::Mismatch;
pub use self::options::{DomainOptions, RuleOptions};
// The overrides that were set through the API.
pub use self::overrides::{Restriction, StoredOverride, StoredOverrides};
pub use self::pattern::{Pattern, Predicate};
// For envoyproxy/ratelimit files, where a descriptor can have `metadata`, and a limit can replace others by name.
pub use self::ratelimit::{Metadata, RATELIMIT_DOMAIN_BYTES_MAX, RatelimitRule, drop_replaced};
use self::rule::PER_MAX;
pub use self::yaml::FILE_BYTES_MAX;

pub use crate::renamed::in_rules::*;
use crate::{DomainSecret, Limit, RuleKeys, Share};

/// The file name in errors about a text that was sent to a server.
pub const UPLOADED_FILE_NAME: &str = "rules";

/// One rule, checked.
#[derive(Clone, Debug)]
pub struct Rule {
    /// `[A-Za-z][A-Za-z0-9_.-]{0,63}`, unique in its domain.
    pub name: Arc<str>,
    /// The domain it belongs to.
    pub domain: Arc<str>,
    /// The domain's tenant id.
    pub tenant: TenantId,
    /// All must hold.
    pub when: Vec<Condition>,
    /// One counter for each distinct combination of these values.
    pub per: Vec<Dimension>,
    /// The rate, capacity and algorithm.
    pub limit: Arc<Limit>,
    /// Other limits for particular values, by counter key.
    pub overrides: BTreeMap<Key, Override>,
    /// The keys of its counters.
    pub keys: RuleKeys,
    /// Whether tokens may be leased.
    pub lease: Lease,
    /// Share by which the limit may be exceeded, in parts per million. 0 = never.
    pub max_overshoot_ppm: u32,
    /// The fallback reserve, in parts per million of the limit. 0 unless `on_unavailable` is [`OnUnavailable::Local`].
    pub local_share_ppm: u32,
    /// The number of sidecars that share the reserve and the overshoot.
    pub edges: u16,
    /// The fallback reserve of [`Self::limit`], if any.
    pub escrow: Option<Escrow>,
    /// Whether the limit is global or regional.
    pub scope: Scope,
    /// The failure mode.
    pub on_unavailable: OnUnavailable,
    /// Decide and record, don't enforce.
    pub shadow: bool,
    /// Further settings, read through methods such as [`Self::best_effort`].
    pub options: RuleOptions,
}

impl Rule {
    /// What each sidecar may admit beyond the owner's limit, if anything, as a fraction of the limit.
    #[must_use]
    pub fn overshoot(&self) -> Option<Share> {
        (self.max_overshoot_ppm > 0).then(|| Share::each(self.max_overshoot_ppm, u32::from(self.edges)))
    }

    /// Whether regions count shares of its limits, as far as those [divide](Limit::divides_among). Otherwise each of its
    /// counters has one owner.
    #[must_use]
    pub fn has_region_shares(&self) -> bool {
        self.scope == Scope::Global
            && self.lease == Lease::Auto
            && !self.has_reserve_or_overshoot()
            && self.ratelimit().is_none()
    }

    /// Whether the rule has a fallback reserve or allows overshoot.
    #[must_use]
    pub fn has_reserve_or_overshoot(&self) -> bool {
        self.local_share_ppm > 0 || self.max_overshoot_ppm > 0
    }
}

/// A condition on one attribute. It holds if any attribute of that name matches.
#[derive(Clone, Debug)]
pub struct Condition {
    /// The attribute's name.
    pub attribute: Box<str>,
    /// What its value must be.
    pub pattern: Pattern,
}

/// An attribute in `per`, which is part of the counter key.
#[derive(Clone, Debug)]
pub struct Dimension {
    /// The attribute's name.
    pub attribute: Box<str>,
    /// What a request without it means.
    pub absent: Absent,
}

/// What a request without the attribute means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Absent {
    /// The rule doesn't apply.
    #[default]
    Skip,
    /// All such requests share one counter (which is not that of an empty value).
    Share,
    /// The request is refused.
    Deny,
}

/// Whether a limit's tokens may be leased.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lease {
    /// Lease the keys that are busy enough.
    #[default]
    Auto,
    /// Always ask the owner.
    Never,
}

/// Which regions share a counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// All regions.
    #[default]
    Global,
    /// Each region counts separately.
    Region,
}

/// The failure mode: what happens when a counter's owner is unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnUnavailable {
    /// Fail open, marked degraded.
    #[default]
    Allow,
    /// Fail closed, marked degraded.
    Deny,
    /// Spend the sidecar's fallback reserve. Without one, as `Deny`.
    Local,
}

/// Another limit for particular values of a rule's attributes.
#[derive(Clone, Debug)]
pub struct Override {
    /// The values, in the order of the rule's `per`.
    pub values: Vec<Box<[u8]>>,
    /// The limit.
    pub limit: Arc<Limit>,
    /// Its fallback reserve, if any.
    pub escrow: Option<Escrow>,
}

/// One domain's rules, validated as a whole.
#[derive(Clone, Debug)]
pub struct Domain {
    /// Its name.
    pub name: Arc<str>,
    /// The secret behind its counter keys.
    pub secret: DomainSecret,
    /// In file order.
    pub rules: Vec<Arc<Rule>>,
    /// The text it came from, kept so that it can be handed out and compared.
    pub source: Arc<str>,
    /// Further properties, read through methods such as [`Self::warnings`].
    pub options: DomainOptions,
}

/// The names of all fields of a rule file and of its rules.
pub fn field_names() -> impl Iterator<Item = &'static str> {
    file::FIELDS.into_iter().chain(rule::FIELDS)
}
