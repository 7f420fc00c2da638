//! The metrics that nodes and sidecars share, and their OpenMetrics page.
//!
//! Invariants: no key or attribute value is a label, so the rules bound the number of series. A request touches only
//! atomics, because its rules' series were resolved when the rules were activated.

mod certificates;
mod duration;
mod listeners;
mod meters;
mod process;
mod recent;
mod spans;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use leasehold_front::RulesStatus;
use leasehold_limit::check::{Answer, Verdict};
use leasehold_limit::rules::RuleBook;
use leasehold_model::{Nanos, RulesVersion};
use leasehold_observe::Durations;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

pub use certificates::{Certificate, CertificateMeters};
use duration::DurationHistogram;
pub use duration::encode_durations;
pub(crate) use meters::REQUEST_SUPPLIED_LIMIT_LABEL;
use meters::RuleFamilies;
pub use meters::{RuleMeters, RuleTally};
pub use recent::RecentRatio;

type GaugeU64 = Gauge<u64, AtomicU64>;

/// A process's metrics registry.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    rules: RuleFamilies,
    duration: Arc<Durations>,
    reloads_accepted: Counter,
    reloads_refused: Counter,
    rules_version: GaugeU64,
    rule_errors: GaugeU64,
    rejected: Counter,
    keys: GaugeU64,
    certificates: CertificateMeters,
    evictions: Counter,
    no_rule: Counter,
    no_domain: Counter,
    tally: Tally,
}

/// Requests decided since startup, by verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// Allowed.
    pub allowed: u64,
    /// Denied because a limit was exceeded.
    pub over_limit: u64,
    /// Denied because a counter was unavailable and its rule fails closed.
    pub unavailable: u64,
}

/// The atomic counters behind [`Totals`].
#[derive(Debug, Default)]
struct Tally {
    allowed: AtomicU64,
    over_limit: AtomicU64,
    unavailable: AtomicU64,
    degraded: AtomicU64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReloadLabels {
    result: ReloadResult,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(
    non_camel_case_types,
    reason = "the derive writes variants as they are spelled, and these are label values"
)]
enum ReloadResult {
    accepted,
    refused,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct UnmatchedLabels {
    reason: Unmatched,
}

/// Why no rule applied to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(
    non_camel_case_types,
    reason = "the derive writes variants as they are spelled, and these are label values"
)]
enum Unmatched {
    no_such_domain,
    no_matching_rule,
}

impl Metrics {
    /// Adds the shared metrics to the process's own `registry`. `keys_help` is the help text of `leasehold_keys`.
    #[must_use]
    pub fn new(mut registry: Registry, keys_help: &str) -> Self {
        let rules = RuleFamilies::register(&mut registry);
        let duration = Arc::<Durations>::default();
        registry.register_collector(Box::new(DurationHistogram {
            name: "leasehold_decision_duration",
            help: "Time from a validated request to its response",
            durations: Arc::clone(&duration),
        }));
        registry.register_collector(Box::new(spans::SpanCollector));
        registry.register_collector(Box::new(listeners::Errors));
        registry.register_collector(Box::new(process::Process));
        let reloads = Family::<ReloadLabels, Counter>::default();
        registry.register("leasehold_rules_reloads", "Rule reloads", reloads.clone());
        let certificates = CertificateMeters::register(&mut registry);
        let unmatched = Family::<UnmatchedLabels, Counter>::default();
        let help = "Requests allowed because no rule applied to them";
        registry.register("leasehold_unmatched_requests", help, unmatched.clone());
        let unmatched = |reason| unmatched.get_or_create_owned(&UnmatchedLabels { reason });
        let version = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
        registry.register("leasehold_build", "Build information", version);
        let mut gauge = |name, help| {
            let gauge = GaugeU64::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        let rules_version = gauge("leasehold_rules_version", "Version of the rules in force");
        let rule_errors = gauge("leasehold_rules_errors", "Errors that keep the newest rules out of force");
        let keys = gauge("leasehold_keys", keys_help);
        let evictions = Counter::default();
        let help = "Idle counters evicted because they equalled new ones";
        registry.register("leasehold_evictions", help, evictions.clone());
        let rejected = Counter::default();
        let help = "Valid requests that got an error instead of a decision, as at a bound or in an outage";
        registry.register("leasehold_rejected_requests", help, rejected.clone());
        Self {
            rules,
            rule_errors,
            rejected,
            duration,
            reloads_accepted: reloads.get_or_create_owned(&ReloadLabels { result: ReloadResult::accepted }),
            reloads_refused: reloads.get_or_create_owned(&ReloadLabels { result: ReloadResult::refused }),
            rules_version,
            keys,
            certificates,
            evictions,
            no_rule: unmatched(Unmatched::no_matching_rule),
            no_domain: unmatched(Unmatched::no_such_domain),
            tally: Tally::default(),
            registry,
        }
    }

    /// The TLS metrics.
    #[must_use]
    pub fn certificates(&self) -> CertificateMeters {
        self.certificates.clone()
    }

    /// Resolves the metric series of each rule in `book`.
    #[must_use]
    pub fn meters(&self, book: &RuleBook) -> RuleMeters {
        self.rules.meters(book)
    }

    /// Removes the series of rules that `old` had and `new` doesn't.
    pub fn forget_rules_missing_from(&self, old: &RuleBook, new: &RuleBook) {
        self.rules.forget_rules_missing_from(old, new);
    }

    /// Counts one decided request.
    pub fn decided(&self, meters: &RuleMeters, answer: &Answer, took: Nanos) {
        self.duration.observe(took);
        let total = match answer.verdict {
            Verdict::Allowed => &self.tally.allowed,
            Verdict::OverLimit => &self.tally.over_limit,
            Verdict::Unavailable => &self.tally.unavailable,
        };
        total.fetch_add(1, Relaxed);
        if answer.degraded {
            self.tally.degraded.fetch_add(1, Relaxed);
        }
        for answered in answer.matched() {
            meters.count(answered);
        }
    }

    /// Counts one request that no rule applied to: a domain spelled wrongly should not go unnoticed.
    pub fn unmatched(&self, domain_known: bool) {
        if domain_known { &self.no_rule } else { &self.no_domain }.inc();
    }

    /// Counts one valid request that got an error instead of a decision.
    pub fn rejected(&self) {
        self.rejected.inc();
    }

    /// Requests decided since start.
    pub fn totals(&self) -> Totals {
        let Tally { allowed, over_limit, unavailable, .. } = &self.tally;
        Totals {
            allowed: allowed.load(Relaxed),
            over_limit: over_limit.load(Relaxed),
            unavailable: unavailable.load(Relaxed),
        }
    }

    /// Requests since startup for which a failure mode decided at least one rule.
    #[must_use]
    pub fn degraded(&self) -> u64 {
        self.tally.degraded.load(Relaxed)
    }

    /// Notes the version of the rules in force.
    pub fn rules_version(&self, version: RulesVersion) {
        self.rules_version.set(version.0);
    }

    /// Counts a rule set that was put in force.
    pub fn reload_accepted(&self) {
        self.reloads_accepted.inc();
    }

    /// Rule sets put in force since start.
    #[must_use]
    pub fn reloads_accepted(&self) -> u64 {
        self.reloads_accepted.get()
    }

    /// Rule sets refused since start.
    #[must_use]
    pub fn reloads_refused(&self) -> u64 {
        self.reloads_refused.get()
    }

    /// Counts a rejected rule set.
    pub fn reload_refused(&self) {
        self.reloads_refused.inc();
    }

    /// Takes over the errors and the refused rule sets of the process's loader.
    pub fn set_rules_status(&self, status: &RulesStatus) {
        self.rule_errors.set(status.errors.len() as u64);
        self.reloads_refused.inner().fetch_max(status.reloads_refused, Relaxed);
    }

    /// Renders the page, with the current numbers of stored and evicted keys.
    pub fn page(&self, keys: u64, evicted: u64) -> String {
        self.keys.set(keys);
        self.evictions.inner().store(evicted, Relaxed);
        let mut page = String::new();
        match text::encode(&mut page, &self.registry) {
            Ok(()) => page,
            Err(std::fmt::Error) => {
                tracing::error!("the metrics page could not be written");
                String::new()
            }
        }
    }
}

/// The former name of [`RecentRatio`].
#[deprecated(note = "use `RecentRatio`")]
pub type Recent = RecentRatio;

#[cfg(test)]
mod tests;
