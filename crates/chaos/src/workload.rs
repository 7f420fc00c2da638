//! A user's rules, and the requests to send under them: generated from the rules, or taken from a log.
//!
//! The limiter's parser and matcher say which counters a request has. Nothing here decides one.

mod generate;
mod sample;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use leasehold_limit::check::Attribute;
use leasehold_limit::rules::{self, Domain, Lease, Matched, Rule, RuleBook, is_unlimited};
use leasehold_limit::{Algorithm, Consistency, Window};
use leasehold_model::Key;
use serde_json::json;

use crate::history::{self, Limit, OnUnavailable};

/// Requests per second. The meter shares the machine with the cluster, and measures correctness, not throughput.
pub const RATE_MAX: u32 = 2_000;

/// Requests held in memory. A longer run repeats them.
pub const REQUESTS_MAX: usize = 200_000;

/// Rules that a warning lists by name.
const NAMED_MAX: usize = 10;

/// Names and values, in order.
pub type Attributes = Vec<(String, String)>;

/// A domain, a rule, and the rule's own limit or that of an override.
type LimitId = (Arc<str>, Arc<str>, Arc<leasehold_limit::Limit>);

/// Rules and the requests to send under them.
#[derive(Debug)]
pub struct Workload {
    book: RuleBook,
    /// The timeout that each request carries.
    pub(crate) timeout: Duration,
    /// In the order of their times.
    pub(crate) requests: Vec<Request>,
    /// The pause after the last request, before all are repeated.
    pub(crate) pause: Duration,
    /// The limits that the requests have.
    limits: BTreeMap<LimitId, Limit>,
    /// Keys are numbered, so that no history or report holds a value from a log.
    keys: BTreeMap<Key, usize>,
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) at: Duration,
    /// For `POST /v1/check`.
    pub(crate) body: Bytes,
    pub(crate) cost: u64,
    /// Each rule that applies, and its counter's name in the history.
    pub(crate) counters: Vec<(Arc<Rule>, String)>,
}

impl Workload {
    /// These rules without any request. Each request will carry `timeout`.
    #[must_use]
    pub fn new(domains: Vec<Domain>, timeout: Duration) -> Self {
        let domains = domains.into_iter().map(|domain| (Arc::clone(&domain.name), domain)).collect();
        let book = RuleBook { domains, ..RuleBook::default() };
        Self {
            book,
            timeout,
            pause: Duration::ZERO,
            requests: Vec::new(),
            limits: BTreeMap::new(),
            keys: BTreeMap::new(),
        }
    }

    /// Appends a request, to be sent `at` after the start. Returns false, and drops it, if it would charge no counter.
    pub fn add(&mut self, at: Duration, domain: &str, descriptors: &[Attributes], cost: u64) -> bool {
        let mut matched: Vec<_> = descriptors.iter().map(|one| self.matching(domain, one)).collect();
        let sent = descriptors.iter().zip(&matched).filter(|(_, matched)| !matched.is_empty());
        // The API wants at least one attribute.
        let filler = vec![("leasehold_chaos".to_owned(), "1".to_owned())];
        let sent: Vec<_> = sent
            .map(|(attributes, _)| json!({ "attributes": if attributes.is_empty() { &filler } else { attributes }, "cost": cost }))
            .collect();
        // In a ratelimit file, a limit can name others that it `replaces`.
        rules::drop_replaced(&mut matched);
        let counted = matched.iter().flatten().filter(|one| cost > 0 && !is_unlimited(&one.limit));
        let counters: Vec<_> =
            counted.filter_map(|one| Some((Arc::clone(&one.rule), self.counter(one)?))).collect();
        if counters.is_empty() {
            return false;
        }
        let body = Bytes::from(json!({ "domain": domain, "descriptors": sent }).to_string());
        self.requests.push(Request { at, body, cost, counters });
        true
    }

    /// How many requests it has.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.requests.len()
    }

    /// Checks that there is something to send. The requests are repeated `pause` after the last one.
    ///
    /// # Errors
    /// When no request matches a rule.
    pub fn finish(self, pause: Duration) -> anyhow::Result<Arc<Self>> {
        ensure!(!self.requests.is_empty(), "no request matches a rule that has a limit");
        Ok(Arc::new(Self { pause, ..self }))
    }

    fn matching(&self, domain: &str, attributes: &Attributes) -> Vec<Matched> {
        let borrowed: Vec<_> =
            attributes.iter().map(|(name, value)| Attribute { name, value: value.as_bytes() }).collect();
        let mut matched = self.book.matching(domain, &borrowed).unwrap_or_default();
        // A concurrency rule counts no plain check. It refuses one only if it is `blocked` or lacks an attribute.
        let is_blocked_or_unlimited = |one: &Matched| one.fixed(1).is_some();
        matched.retain(|one| !one.rule.is_concurrency() || is_blocked_or_unlimited(one) || one.key.is_none());
        matched
    }

    fn counter(&mut self, matched: &Matched) -> Option<String> {
        let (next, rule) = (self.keys.len(), &matched.rule);
        let key = *self.keys.entry(matched.key?).or_insert(next);
        let number = self.limits.len();
        let limit = self
            .limits
            .entry((rule.domain.clone(), rule.name.clone(), matched.limit.clone()))
            .or_insert_with(|| {
                let name = if matched.limit == rule.limit {
                    rule.name.to_string()
                } else {
                    format!("{}#{number}", rule.name)
                };
                Limit { name, ..history_limit(matched) }
            });
        Some(format!("{}/{}=key-{key}", limit.domain, limit.name))
    }

    /// All domains as one rule file.
    pub(crate) fn rule_file(&self) -> String {
        rules::join_documents(self.book.domains.values().map(|domain| &*domain.source))
    }

    /// The limits that the requests have, in a cluster of that many regions.
    pub(crate) fn limits(&self, regions: usize) -> Vec<Limit> {
        let regions = (regions > 1).then_some(regions as u64);
        let in_regions =
            |limit: &Limit| Limit { eventual_regions: limit.eventual_regions.and(regions), ..limit.clone() };
        self.limits.values().map(in_regions).collect()
    }

    /// The rules that count anything.
    fn rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        let rules = self.book.domains.values().flat_map(|domain| &domain.rules);
        rules.filter(|rule| !is_unlimited(&rule.limit) || !rule.overrides.is_empty())
    }

    /// Names the rules that no request matches, if there are any.
    pub(crate) fn untested_rules_warning(&self) -> Option<String> {
        let tested: BTreeSet<_> = self.limits.keys().map(|(domain, rule, _)| (domain, rule)).collect();
        let untested = self.rules().filter(|rule| !tested.contains(&(&rule.domain, &rule.name)));
        let mut names: Vec<_> = untested.map(|rule| format!("{}/{}", rule.domain, rule.name)).collect();
        if names.len() > NAMED_MAX {
            let more = format!("{} more", names.len() - NAMED_MAX);
            names.splice(NAMED_MAX.., [more]);
        }
        (!names.is_empty())
            .then(|| format!("not tested, because no request was for them: {}", names.join(", ")))
    }
}

/// Describes a limit's configured parameters for the history.
fn history_limit(Matched { rule, limit, escrow, .. }: &Matched) -> Limit {
    let (algorithm, burst) = match limit.algorithm() {
        Algorithm::TokenBucket { burst } => (history::Algorithm::TokenBucket, *burst),
        Algorithm::LeakyBucket { burst } => (history::Algorithm::LeakyBucket, *burst),
        Algorithm::Shaper { queue } => (history::Algorithm::Shaper, *queue),
        Algorithm::FixedWindow(_) => (history::Algorithm::FixedWindow, 0),
        Algorithm::SlidingLog => (history::Algorithm::SlidingLog, 0),
        Algorithm::SlidingCounter => (history::Algorithm::SlidingCounter, 0),
    };
    Limit {
        domain: rule.domain.to_string(),
        name: rule.name.to_string(),
        algorithm,
        amount: limit.n(),
        period_ns: limit.period().0,
        burst,
        max_overshoot: f64::from(rule.max_overshoot_ppm) / 1e6,
        on_unavailable: match rule.on_unavailable {
            rules::OnUnavailable::Allow => OnUnavailable::Allow,
            rules::OnUnavailable::Local if escrow.is_some() => OnUnavailable::Local,
            rules::OnUnavailable::Local | rules::OnUnavailable::Deny => OnUnavailable::Deny,
        },
        local_share: f64::from(rule.local_share_ppm) / 1e6,
        edges: Some(u64::from(rule.edges)),
        leased: rule.lease == Lease::Auto,
        text: rules::rate::describe(limit),
        calendar: matches!(limit.algorithm(), Algorithm::FixedWindow(Window::Calendar { .. })),
        post_paid: rule.post_paid(),
        eventual_regions: (rule.consistency(limit) == Some(Consistency::Eventual)).then_some(1),
        block_for_ns: limit.block_for().map_or(0, |length| length.0),
    }
}
