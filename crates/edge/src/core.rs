//! The state behind a sidecar's listeners: the decision engine, with its leases, the rules from its node, and metrics.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use leasehold_client::{Clock, KnownRules, LeaseAuthority, NodeStream, SystemClock, Upstream};
use leasehold_decide::top_keys::key_samples;
use leasehold_decide::{
    CheckError, Decider, Delegate, Engine, Host, Readiness, Region, RetryWindow, RuleHistory, TopKeys,
};
use leasehold_identity::{Credentials, Name};
use leasehold_limit::check::{Answer, RETRY_UNDECIDED, Request};
use leasehold_limit::rules::RuleBook;
use leasehold_model::{BootTime, Nanos};
use leasehold_platform::wall_time;
use leasehold_service::decisions::Reported;
use leasehold_service::metrics::{Metrics, RuleMeters};
use leasehold_service::{EventLog, KeyLimitLog, ReadinessGate, TrafficLog};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::OwnRules;
use crate::startup_rules::{StartupRules, write_cache};

/// The most counters that one request may charge. More are rejected as invalid, as on a node.
const DEMANDS_MAX: usize = 256;

/// How long a node that is not known to be down has to send its rules, before the startup rules are used.
const FIRST_RULES_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the connection is checked meanwhile.
const STARTUP_POLL: Duration = Duration::from_millis(10);

type ActiveRules = leasehold_decide::Active<RuleMeters>;

/// The state shared by a sidecar's client and admin APIs.
#[derive(Debug)]
pub(crate) struct SharedState {
    pub(crate) name: String,
    pub(crate) stream: NodeStream,
    pub(crate) authority: Arc<LeaseAuthority<NodeStream>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) readiness_gate: Arc<ReadinessGate>,
    pub(crate) started: BootTime,
    pub(crate) top_keys: Arc<TopKeys>,
    pub(crate) events: Arc<EventLog>,
    /// Recent verdicts per rule.
    pub(crate) traffic: TrafficLog,
    /// `None`: the rules come from the nodes.
    pub(crate) own_rules: Option<OwnRules>,
    /// The certificate lists the allowed domains. `None`: all are allowed.
    credentials: Option<Credentials>,
    /// The identity under which the active or cached rules arrived. A new certificate's domains wait for their rules.
    rules_identity: ArcSwapOption<Name>,
    pub(crate) engine: Engine<LeaseAuthority<NodeStream>, EngineHost>,
}

/// Supplies the engine with rules and readiness, and records its decisions.
#[derive(Debug)]
pub(crate) struct EngineHost {
    rules: RuleHistory<RuleMeters>,
    metrics: Arc<Metrics>,
    readiness_gate: Arc<ReadinessGate>,
    /// Logs, at a bounded rate, that a domain is at its key bound.
    key_limit_log: KeyLimitLog,
    top_keys: Arc<TopKeys>,
    stream: NodeStream,
    startup: Option<StartupRules>,
    own_rules: Option<OwnRules>,
    /// The sidecar's own rules from before it reached a node. Their counter keys are not the cluster's.
    own_rules_without_cluster_keys: ArcSwapOption<RuleBook>,
    /// The startup rules, for proxies that ask before any rules are in force.
    last_known: Option<Arc<ActiveRules>>,
}

impl SharedState {
    /// Starts without active rules.
    pub(crate) fn new(
        name: String,
        stream: NodeStream,
        authority: Arc<LeaseAuthority<NodeStream>>,
        metrics: Arc<Metrics>,
        credentials: Option<Credentials>,
        startup: Option<StartupRules>,
        own_rules: Option<OwnRules>,
    ) -> Self {
        let readiness_gate = Arc::new(ReadinessGate::closed("starting"));
        let keep_attribute_values = false;
        let top_keys = Arc::new(TopKeys::new(keep_attribute_values));
        let cached = startup.as_ref().and_then(|startup| startup.cached.as_ref());
        let rules_identity = cached.filter(|_| own_rules.is_none()).and_then(KnownRules::identity).cloned();
        let host = EngineHost {
            rules: RuleHistory::new(stream.retry_window()),
            metrics: Arc::clone(&metrics),
            readiness_gate: Arc::clone(&readiness_gate),
            key_limit_log: KeyLimitLog::default(),
            top_keys: Arc::clone(&top_keys),
            stream: stream.clone(),
            own_rules: own_rules.clone(),
            last_known: startup.as_ref().map(|StartupRules { book, region, .. }| {
                Arc::new(ActiveRules {
                    book: Arc::clone(book),
                    meters: metrics.meters(book),
                    region: region.clone(),
                })
            }),
            startup,
            own_rules_without_cluster_keys: ArcSwapOption::empty(),
        };
        let engine = Engine::new(host, Arc::clone(&authority), DEMANDS_MAX);
        let (events, traffic) = (Arc::new(EventLog::new(wall_time())), TrafficLog::default());
        Self {
            name,
            stream,
            authority,
            metrics,
            readiness_gate,
            started: SystemClock.boot(),
            top_keys,
            events,
            traffic,
            own_rules,
            credentials,
            rules_identity: ArcSwapOption::new(rules_identity),
            engine,
        }
    }

    /// The active rules, if there are any yet.
    pub(crate) fn book(&self) -> Option<Arc<RuleBook>> {
        self.engine.host().rules.active().map(|active| Arc::clone(&active.book))
    }

    /// Activates every new rule set, until `stop`.
    pub(crate) async fn apply_rules(self: Arc<Self>, cache: Option<PathBuf>, stop: CancellationToken) {
        match &self.own_rules {
            Some(own) => self.apply_own_rules(own.clone(), stop).await,
            None => self.apply_node_rules(cache, stop).await,
        }
    }

    /// Activates every rule set from a node and writes it to `cache`.
    async fn apply_node_rules(self: &Arc<Self>, cache: Option<PathBuf>, stop: CancellationToken) {
        let mut rules = self.stream.rules();
        if let Some(startup) = &self.engine.host().startup {
            self.await_first_rules().await;
            // A node that is cut off may have missed a change. If a ready one has older rules, they were restored.
            let is_not_behind = |known: &Option<Arc<KnownRules>>| {
                known.as_ref().is_some_and(|known| {
                    !startup.cached.as_ref().is_some_and(|cached| known.is_older_than(cached))
                })
            };
            let mut node_rules = pin!(async {
                tokio::select! {
                    _ = rules.wait_for(is_not_behind) => {}
                    () = self.stream.wait_for_current_rules() => {}
                }
            });
            if timeout(Duration::ZERO, node_rules.as_mut()).await.is_err() {
                let source = if startup.cached.is_some() { "rules.cache" } else { "rules.files" };
                tracing::warn!(source, "starting without rules from a node");
                self.activate(&startup.book, startup.region.clone()).await;
                if stop.run_until_cancelled(node_rules).await.is_none() {
                    return;
                }
            }
        }
        loop {
            let node_rules = rules.borrow_and_update().clone();
            if let Some(node_rules) = node_rules {
                self.activate(&node_rules.book, node_rules.region.clone()).await;
                self.rules_identity.store(node_rules.identity().cloned());
                if let Some(path) = cache.clone()
                    && let Ok(Err(error)) =
                        leasehold_task::spawn_blocking(move || write_cache(&path, &node_rules)).await
                {
                    tracing::warn!(%error, path = cache.as_ref().map(tracing::field::debug), "cannot write rules.cache");
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                changed = rules.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Like [`Self::apply_node_rules`], with the sidecar's own rules in place of the cluster's.
    async fn apply_own_rules(self: &Arc<Self>, mut own: OwnRules, stop: CancellationToken) {
        let mut rules = self.stream.rules();
        self.await_first_rules().await;
        loop {
            let (book, node_rules) =
                (own.books.borrow_and_update().clone(), rules.borrow_and_update().clone());
            match (book, node_rules) {
                (None, _) => {}
                (Some(book), None) => {
                    tracing::warn!("no node is reachable yet, so nothing is counted");
                    self.engine.host().own_rules_without_cluster_keys.store(Some(Arc::clone(&book)));
                    self.activate(&book, None).await;
                }
                (Some(book), Some(node_rules)) => {
                    let (own, region) = (own.clone(), node_rules.region.clone());
                    match leasehold_task::spawn_blocking(move || own.with_cluster_keys(&book, &node_rules))
                        .await
                    {
                        Ok(Some(book)) => self.activate(&Arc::new(book), region).await,
                        Ok(None) | Err(_) => {
                            tracing::error!("cannot derive counter keys: please report this")
                        }
                    }
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                Ok(()) = rules.changed() => {}
                Ok(()) = own.books.changed() => {}
            }
        }
    }

    async fn await_first_rules(&self) {
        let (rules, deadline) = (self.stream.rules(), Instant::now() + FIRST_RULES_TIMEOUT);
        while rules.borrow().is_none() && self.stream.away().is_none() && Instant::now() < deadline {
            sleep(STARTUP_POLL).await;
        }
    }

    /// Registering the metrics of many rules takes longer than a proxy waits for a check.
    async fn activate(self: &Arc<Self>, book: &Arc<RuleBook>, region: Option<Region>) {
        let (state, book) = (Arc::clone(self), Arc::clone(book));
        // A panic has been logged.
        drop(leasehold_task::spawn_blocking(move || state.activate_blocking(book, region)).await);
    }

    fn activate_blocking(&self, book: Arc<RuleBook>, region: Option<Region>) {
        let host = self.engine.host();
        let meters = self.metrics.meters(&book);
        let (version, domains) = (book.version, book.domains.len());
        let next = Arc::new(ActiveRules { book, meters, region });
        let old = host.rules.activate(Arc::clone(&next));
        self.authority.rules_changed_to(&next.book, next.region.as_ref());
        if let Some(old) = old.or_else(|| host.last_known()) {
            self.metrics.forget_rules_missing_from(&old.book, &next.book);
        }
        self.metrics.rules_version(version);
        self.metrics.reload_accepted();
        tracing::info!(%version, domains, "rules in force");
    }

    /// Adds the latest verdicts to the traffic log, and reports them to the node. `reported` sums the earlier reports.
    pub(crate) fn record_traffic(&self, reported: &mut Reported) {
        if let Some(active) = self.engine.host().rules.active() {
            let tallies = || active.meters.kept_tallies(&active.book);
            self.traffic.note(SystemClock.boot(), tallies);
            self.stream.report_decisions(|| reported.next_report(self.metrics.totals(), tallies));
        }
    }

    /// Why failure modes decide. `None` in normal operation.
    pub(crate) fn degraded(&self) -> Option<String> {
        self.stream.away().map(|away| away.to_string()).or_else(|| {
            let shards = self.engine.unreachable_shards();
            (shards > 0)
                .then(|| format!("a node is connected, but no owner answers for {shards} of the shards"))
        })
    }
}

impl Host for EngineHost {
    type Meters = RuleMeters;

    /// Until a node's rules arrive, cached ones serve all callers, because they have no other sidecar to try.
    fn active(&self) -> Option<Arc<ActiveRules>> {
        self.rules.active().or_else(|| self.startup.as_ref()?.cached.as_ref().and_then(|_| self.last_known()))
    }

    fn replaced(&self) -> Vec<Arc<ActiveRules>> {
        self.rules.replaced()
    }

    fn retry_window(&self) -> RetryWindow {
        self.rules.retry_window()
    }

    fn last_known(&self) -> Option<Arc<ActiveRules>> {
        self.last_known.clone()
    }

    fn readiness(&self) -> Readiness {
        match self.readiness_gate.get() {
            Readiness::Ready if self.own_rules.as_ref().is_some_and(|own| own.books.borrow().is_none()) => {
                Readiness::NotReady(Readiness::AWAITING_RULES.to_owned())
            }
            Readiness::Ready if self.rules.active().is_none() => {
                let why = self.stream.away().map_or_else(String::new, |away| format!(": {away}"));
                Readiness::NotReady(format!("waiting for a node to hand out its rules{why}"))
            }
            readiness @ (Readiness::Ready | Readiness::NotReady(_)) => readiness,
        }
    }

    /// Whether the counter keys of `book` differ from the cluster's, so that no owner may be asked.
    fn is_offline(&self, book: &RuleBook) -> bool {
        self.startup
            .as_ref()
            .is_some_and(|startup| startup.cached.is_none() && std::ptr::eq(&*startup.book, book))
            || self
                .own_rules_without_cluster_keys
                .load()
                .as_deref()
                .is_some_and(|own| std::ptr::eq(own, book))
    }

    fn decided(&self, meters: &RuleMeters, answer: &Answer, took: Nanos) {
        self.metrics.decided(meters, answer, took);
    }

    /// Samples a decided request for the list of hottest keys.
    fn asked(&self, active: &ActiveRules, request: &Request<'_>, answer: &Answer) {
        if self.top_keys.should_sample() {
            let region = active.region.as_ref();
            self.top_keys.record(SystemClock.boot(), region, request, answer);
            if let Some(samples_for_node) = self.stream.asked_keys() {
                key_samples(region, request, answer).into_iter().for_each(|key| samples_for_node.note(key));
            }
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
        self.key_limit_log.note(domain, SystemClock.boot());
    }
}

impl Delegate for SharedState {
    fn decider(&self) -> &impl Decider {
        &self.engine
    }

    /// Rejects a domain that the certificate does not allow, or did not when the rules arrived. Nodes send no rules for it,
    /// so its requests would otherwise all pass.
    fn authorize(&self, domain: &str) -> Result<(), CheckError> {
        if let Some(name) = self.credentials.as_ref().and_then(Credentials::name)
            && !name.domains.has(domain)
        {
            return Err(CheckError::Forbidden(format!(
                "domain: this sidecar, {}, may use {}, not {domain:?}; use another, or issue it a certificate for that domain",
                name.name, name.domains
            )));
        }
        if self.rules_identity.load().as_deref().is_some_and(|name| !name.domains.has(domain)) {
            self.metrics.rejected();
            let reason = format!("waiting for a node to hand out the rules of {domain:?}");
            return Err(CheckError::Overloaded { reason, retry_after: RETRY_UNDECIDED });
        }
        Ok(())
    }
}
