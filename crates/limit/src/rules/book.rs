//! The active rule set, and the lookup of the rules that match a request.
//!
//! Invariant: matching depends only on the domain, the rules and the attributes that they name. Equal requests get the same
//! counter key through every API.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::{Key, Nanos, RulesVersion, Stamp};

use super::file::domain_position;
use super::limit_fields::{is_blocked, is_unlimited};
use super::options::Lookup;
use super::overrides::OverrideTable;
use super::{Domain, Escrow, Rule, RuleError};
use crate::check::Attribute;
use crate::{Decision, Limit, RetryAfter};

/// One version of the rules of all domains.
#[derive(Clone, Debug, Default)]
pub struct RuleBook {
    /// Counted up by one at each change.
    pub version: RulesVersion,
    /// When this version took effect, on the shard clock. [`Stamp::ZERO`] means from the start.
    pub since: Stamp,
    /// By name.
    pub domains: BTreeMap<Arc<str>, Domain>,
}

/// A rule that applies to a descriptor, with the counter it is charged to.
#[derive(Clone, Debug)]
pub struct Matched {
    /// The rule.
    pub rule: Arc<Rule>,
    /// The declared limit for these values: the rule's own, or an override's.
    pub limit: Arc<Limit>,
    /// Its fallback reserve, if any.
    pub escrow: Option<Escrow>,
    /// The counter; `None` when an attribute is absent and the rule says to refuse such requests.
    pub key: Option<Key>,
}

impl RuleBook {
    /// A book of these domains, each with the name of its file.
    ///
    /// # Errors
    /// A domain that two files define.
    pub fn new(version: RulesVersion, domains: Vec<(String, Domain)>) -> Result<Self, Vec<RuleError>> {
        let mut files: BTreeMap<Arc<str>, String> = BTreeMap::new();
        let mut book = Self { version, since: Stamp::ZERO, domains: BTreeMap::new() };
        let mut errors = Vec::new();
        for (file, domain) in domains {
            if let Some(first) = files.get(&domain.name) {
                let place = domain_position(&domain.source);
                errors.push(RuleError {
                    file,
                    line: place.line,
                    column: place.column,
                    field: "domain".into(),
                    message: format!("the domain {} is defined by {first} already", domain.name),
                    fix: "put all rules of a domain into one file, or name this one differently".into(),
                });
                continue;
            }
            files.insert(domain.name.clone(), file);
            book.domains.insert(domain.name.clone(), domain);
        }
        if errors.is_empty() { Ok(book) } else { Err(errors) }
    }

    /// Every rule of `domain` that applies to these attributes, in rule order. `None`: no such domain.
    #[must_use]
    pub fn matching(&self, domain: &str, attributes: &[Attribute<'_>]) -> Option<Vec<Matched>> {
        let domain = self.domains.get(domain)?;
        let (rules, normalizers) = (&domain.rules, &domain.options.normalizers);
        Some(match &domain.options.lookup {
            Lookup::Tree(tree) => {
                tree.matched(attributes, |position| rules.get(position)).into_iter().collect()
            }
            // `rules` is public, so a caller may have added or removed some since the index was built.
            Lookup::Index(index) if index.len() == rules.len() => {
                normalizers.with_normalized(attributes, |values| index.matching(rules, values))
            }
            Lookup::Index(_) | Lookup::Scan => normalizers.with_normalized(attributes, |values| {
                rules.iter().filter_map(|rule| Rule::test(rule, values).ok()).collect()
            }),
        })
    }
}

impl Rule {
    /// The match that has the counter `key`. `None` if its limit may depend on more than that: on an address, or on the caller.
    #[must_use]
    pub fn of_key(rule: &Arc<Self>, key: Key) -> Option<Matched> {
        let table = rule.options.overrides.as_ref();
        if table.is_some_and(OverrideTable::has_networks) {
            return None;
        }
        let found = table.and_then(|table| table.find(&rule.keys, key, &[]));
        let (limit, escrow) = found.map_or((&rule.limit, &rule.escrow), |one| (&one.limit, &one.escrow));
        let matched = Matched {
            rule: Arc::clone(rule),
            limit: Arc::clone(limit),
            escrow: escrow.clone(),
            key: Some(key),
        };
        (!rule.caller_limit() || !matched.has_default_numbers()).then_some(matched)
    }
}

impl Matched {
    /// The limit that the owner enforces: the declared one, less the fallback reserve.
    #[must_use]
    pub fn owner(&self) -> &Arc<Limit> {
        self.escrow.as_ref().map_or(&self.limit, |escrow| &escrow.owner)
    }

    /// The decision for `cost` units if it needs no counter, because the limit is `blocked` or `unlimited`.
    #[must_use]
    pub fn fixed(&self, cost: u64) -> Option<Decision> {
        self.key?;
        // `NOT_EVALUATED` is an admission that consulted no counter.
        if is_unlimited(&self.limit) {
            return Some(Decision { granted: cost, remaining: u64::MAX, ..Decision::NOT_EVALUATED });
        }
        is_blocked(&self.limit).then_some(Decision {
            allowed: false,
            retry_after: Some(RetryAfter::Never),
            next_unit_after: Nanos::MAX,
            ..Decision::NOT_EVALUATED
        })
    }
}
