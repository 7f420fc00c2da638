//! The state behind a node's listeners: the decision engine, with its rules, authority, metrics and readiness.

mod key_bound;

use std::sync::Arc;

use leasehold_decide::{Decider, Delegate, Engine, Host, Readiness, RetryWindow, TopKeys};
use leasehold_limit::check::{Answer, Request};
use leasehold_limit::rules::RuleBook;
use leasehold_model::{BootTime, Nanos};
use leasehold_service::{EventLog, ReadinessGate, TrafficLog};
use leasehold_shard::Bounds;

use crate::admin::stats::StatsCache;
use crate::authority::NodeAuthority;
use crate::clock;
use crate::lease_service::EdgeNames;
use crate::metrics::{Metrics, RuleMeters};
use crate::rules::{ActiveRules, RuleStore, RulesInForce};
pub(crate) use key_bound::KeyBoundAlarm;

/// The state shared by a node's client and admin APIs.
#[derive(Debug)]
pub(crate) struct Core<A> {
    pub(crate) rules: Arc<RulesInForce>,
    pub(crate) rule_store: RuleStore,
    pub(crate) authority: Arc<A>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) started: BootTime,
    /// Keeps the node not ready while it starts or drains.
    pub(crate) readiness_gate: Arc<ReadinessGate>,
    pub(crate) top_keys: Arc<TopKeys>,
    pub(crate) edge_names: Arc<EdgeNames>,
    pub(crate) events: Arc<EventLog>,
    /// Recent verdicts per rule.
    pub(crate) traffic: TrafficLog,
    pub(crate) peer_stats: StatsCache,
    pub(crate) key_bound_alarm: Arc<KeyBoundAlarm>,
    pub(crate) engine: Engine<A, EngineHost>,
}

/// Supplies the engine with rules and readiness, and records its decisions.
#[derive(Debug)]
pub(crate) struct EngineHost {
    rules: Arc<RulesInForce>,
    metrics: Arc<Metrics>,
    readiness_gate: Arc<ReadinessGate>,
    top_keys: Arc<TopKeys>,
    key_bound_alarm: Arc<KeyBoundAlarm>,
}

impl<A: NodeAuthority> Core<A> {
    /// `bounds` are those of the node's shards.
    pub(crate) fn new(
        rule_store: RuleStore,
        authority: A,
        metrics: Arc<Metrics>,
        top_keys: TopKeys,
        bounds: Bounds,
    ) -> Self {
        let rules = Arc::clone(rule_store.in_force());
        rules.history.retry_window().set_seconds(bounds.retry_window.secs_ceil());
        let authority = Arc::new(authority);
        let readiness_gate = Arc::new(ReadinessGate::closed("starting"));
        let top_keys = Arc::new(top_keys);
        let key_bound_alarm = Arc::new(KeyBoundAlarm::new(&rule_store, metrics.keys_refused.clone()));
        let host = EngineHost {
            rules: Arc::clone(&rules),
            metrics: Arc::clone(&metrics),
            readiness_gate: Arc::clone(&readiness_gate),
            top_keys: Arc::clone(&top_keys),
            key_bound_alarm: Arc::clone(&key_bound_alarm),
        };
        let demands_max = usize::try_from(bounds.items_max).unwrap_or(usize::MAX);
        let engine = Engine::new(host, Arc::clone(&authority), demands_max);
        let (started, edge_names) = (clock::boot(), Arc::default());
        let events = Arc::new(EventLog::new(clock::wall()));
        let (traffic, peer_stats) = (TrafficLog::default(), StatsCache::default());
        Self {
            rules,
            rule_store,
            authority,
            metrics,
            started,
            readiness_gate,
            top_keys,
            edge_names,
            events,
            traffic,
            peer_stats,
            key_bound_alarm,
            engine,
        }
    }
}

impl Host for EngineHost {
    type Meters = RuleMeters;

    fn active(&self) -> Option<Arc<ActiveRules>> {
        self.rules.active()
    }

    fn replaced(&self) -> Vec<Arc<ActiveRules>> {
        self.rules.history.replaced()
    }

    fn retry_window(&self) -> RetryWindow {
        self.rules.history.retry_window()
    }

    /// The rules saved before a restart, which answer proxies until any are active.
    fn last_known(&self) -> Option<Arc<ActiveRules>> {
        self.rules.cached.get().cloned()
    }

    /// Whether the counter keys of `book` differ from the cluster's, so that no owner may be asked.
    fn is_offline(&self, book: &RuleBook) -> bool {
        self.rules.cached.get().is_some_and(|cached| std::ptr::eq(&*cached.book, book))
    }

    fn readiness(&self) -> Readiness {
        self.readiness_gate.get()
    }

    fn decided(&self, meters: &RuleMeters, answer: &Answer, took: Nanos) {
        self.metrics.decided(meters, answer, took);
    }

    /// Samples a decided request for the list of hottest keys.
    fn asked(&self, active: &ActiveRules, request: &Request<'_>, answer: &Answer) {
        if self.top_keys.should_sample() {
            self.top_keys.record(clock::boot(), active.region.as_ref(), request, answer);
        }
    }

    fn unmatched(&self, domain_known: bool) {
        self.metrics.unmatched(domain_known);
    }

    fn rejected(&self) {
        self.metrics.rejected();
    }

    /// Records that a new key was refused, because the domain is at its limit on counters.
    fn full(&self, domain: &str) {
        self.key_bound_alarm.refused(domain, clock::boot());
    }
}

impl<A: NodeAuthority> Delegate for Core<A> {
    fn decider(&self) -> &impl Decider {
        &self.engine
    }
}

#[cfg(test)]
mod tests;
