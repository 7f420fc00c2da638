//! A running node: startup, its listeners and background tasks, and graceful shutdown.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{Cluster, Count, SystemClock};
use leasehold_front::emulation::Backend;
use leasehold_front::events::EventKind;
use leasehold_front::{
    AdminError, ClientHandler, ListenerOptions, Readiness, ReservedPort, RulesStatus, admin_router,
};
use leasehold_limit::rules::RuleBook;
use leasehold_model::RulesVersion;
use leasehold_service::listeners::{
    self, ADMIN_DRAIN, CLOSE_GRACE, CloseError, RunningListener, SETTLEMENTS_TIMEOUT,
};
use leasehold_service::metrics::CertificateMeters;
use leasehold_service::{EventLog, NewEvent, ReadinessGate, Security};
use leasehold_task::spawn_tracked;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::admin::events::EventRecorder;
use crate::admin::usage;
use crate::authority::{LocalAuthority, NodeAuthority, NodeLeases};
use crate::boot::{self, StartError};
use crate::config::{ClusterConfig, Config};
use crate::core::Core;
use crate::lease_service::{Broker, LeaseService, NodeInfo, Owners, Relay};
use crate::rules::{self, ControlWatcher, FileRules, RuleFileWatcher, RuleStore, RulesInForce};
use crate::{RuleSource, StartOptions, clock};

/// How often an idle standalone shard evicts counters that equal a fresh one.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// How long a restarted node waits for its cluster's rules, before it answers from its cached ones without counting.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long shutdown waits for background tasks. They are then abandoned, so that a hung disk cannot block it.
const BACKGROUND_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long shutdown waits for leadership transfers. The remaining shards then hold an election.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long shutdown waits to return the node's leases, and later its fallback slots. The rest then expire.
const LEASE_RETURN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stopping node goes on as usual, so that sidecars that are stopped with all nodes can return their leases.
const SHUTDOWN_DELAY: Duration = Duration::from_millis(250);

/// How long a decommissioned node reports not ready before it stops, so that probes notice.
const DECOMMISSION_DELAY: Duration = Duration::from_secs(5);

/// A node that serves until it is [drained](Self::drain). Dropping it stops it at once.
#[derive(Debug)]
pub struct Node {
    rule_store: RuleStore,
    /// The stored counters of a standalone node with `data:`.
    store: Option<Cluster>,
    ratelimit_backend: Backend,
    readiness_gate: Arc<ReadinessGate>,
    certificate_meters: CertificateMeters,
    events: Arc<EventLog>,
    /// The leases that this node holds.
    leases: Option<Arc<NodeLeases>>,
    relay: Arc<Relay>,
    /// Cancelled to send sidecars to other nodes.
    draining: CancellationToken,
    clients: RunningListener,
    admin: RunningListener,
    background: TaskTracker,
    drain_timeout: Duration,
    stop: CancellationToken,
    _stopped: DropGuard,
}

/// The client and admin ports, bound but not served yet.
struct Ports {
    clients: (TcpListener, SocketAddr),
    admin: (TcpListener, SocketAddr),
}

impl Node {
    /// Reads the rules, binds the ports and serves. A standalone node is ready on return, unless its disk is full. A cluster
    /// node becomes ready when the cluster has formed and its rules are known.
    ///
    /// # Errors
    /// [`StartError`] names the field or file to fix.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_on(config, None).await
    }

    /// Like [`Self::start`], with an already bound peer listener. This lets nodes on ephemeral ports list each other as
    /// seeds.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_on(config: Config, peers: Option<std::net::TcpListener>) -> Result<Self, StartError> {
        Self::boxed_start(config, StartOptions::default(), peers).await
    }

    /// Like [`Self::start`], with options.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with(config: Config, options: StartOptions) -> Result<Self, StartError> {
        Self::boxed_start(config, options, None).await
    }

    /// Boxed, so that the server is compiled here once. An `async fn` is compiled again in every crate that awaits it.
    #[inline(never)]
    fn boxed_start(
        config: Config,
        options: StartOptions,
        peers: Option<std::net::TcpListener>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, StartError>> + Send>> {
        Box::pin(Self::boot(config, options, peers))
    }

    async fn boot(
        config: Config,
        options: StartOptions,
        peers: Option<std::net::TcpListener>,
    ) -> Result<Self, StartError> {
        match config.cluster.clone() {
            None => Self::start_standalone(config, options).await,
            Some(cluster) => Self::start_in_cluster(config, options, cluster, peers).await,
        }
    }

    async fn start_standalone(config: Config, options: StartOptions) -> Result<Self, StartError> {
        let (config, security) = read_files(config, boot::security).await?;
        let Some(data) = config.data.clone() else {
            let (config, (core, rules)) =
                read_files(config, move |config| boot::build_standalone_core(config, options)).await?;
            let core = Arc::new(core);
            tracing::warn!(
                target: "leasehold_node::durability",
                "counters are in memory only, so a restart resets every quota; set `data: DIR` to keep them"
            );
            let node = Self::serve_standalone(config, options, security, Arc::clone(&core), rules).await?;
            spawn_tracked(&node.background, sweep(core, node.stop.clone()));
            return Ok(node);
        };
        let (store, secret) =
            Box::pin(boot::durable::open(&config, &data, security.credentials.clone())).await?;
        let counters = store.clone();
        let started = async {
            let assemble = move |config: &Config| {
                boot::durable::core(config, options.source(config), &data, counters, secret)
            };
            let (config, (core, rules)) = read_files(config, assemble).await?;
            Self::serve_standalone(config, options, security, Arc::new(core), rules).await
        };
        match Box::pin(started).await {
            Ok(node) => Ok(Self { store: Some(store), ..node }),
            Err(error) => {
                store.shutdown().await;
                Err(error)
            }
        }
    }

    async fn serve_standalone<A: NodeAuthority + Owners>(
        config: Config,
        options: StartOptions,
        security: Security,
        core: Arc<Core<A>>,
        rules: Arc<FileRules>,
    ) -> Result<Self, StartError> {
        let watch = RuleFileWatcher::new(Arc::clone(&rules));
        let ports = Ports {
            clients: bind("clients.listen", config.clients.listen).await?,
            admin: bind("admin.listen", config.admin.listen).await?,
        };
        // Set readiness first, so that connections already in the accept queue find a ready node.
        core.readiness_gate.set(if options.rule_source == RuleSource::Pushed {
            Readiness::NotReady(Readiness::AWAITING_RULES.to_owned())
        } else {
            Readiness::Ready
        });
        let node = Self::serve(&config, options, ports, &core, &security, (boot::node_info(&config), None));
        spawn_tracked(&node.background, watch.run(node.stop.clone()));
        spawn_tracked(&node.background, EventRecorder::new(&core).run(node.stop.clone()));
        let version = rules.in_force().version();
        let (clients, admin) = (node.clients.addr, node.admin.addr);
        tracing::info!(%clients, %admin, rules = %rules.source(), %version, "serving");
        Ok(node)
    }

    async fn start_in_cluster(
        config: Config,
        options: StartOptions,
        cluster_config: ClusterConfig,
        peers: Option<std::net::TcpListener>,
    ) -> Result<Self, StartError> {
        let read_startup_inputs = {
            let cluster_config = cluster_config.clone();
            move |config: &Config| boot::cluster::read_startup_inputs(config, &cluster_config, options)
        };
        let (config, security) = read_files(config, boot::security).await?;
        let (config, inputs) = read_files(config, read_startup_inputs).await?;
        // Until the node can decide, a refused connection sends a proxy to another one.
        let bind_error =
            |source| StartError::Bind { field: "clients.listen", addr: config.clients.listen, source };
        let client_port = ReservedPort::bind(config.clients.listen).map_err(bind_error)?;
        let client_addr = client_port.address().map_err(bind_error)?;
        let admin = bind("admin.listen", config.admin.listen).await?;
        let mut member_config = boot::cluster::member_config(&config, &cluster_config, &inputs, client_addr);
        member_config.credentials = security.credentials.clone().filter(|_| !cluster_config.peers.plaintext);
        if member_config.credentials.is_none() && !member_config.peers_listen.ip().is_loopback() {
            let addr = member_config.peers_listen;
            // The log field `door` names the listener.
            tracing::warn!(door = "cluster.peers.listen", %addr, "peer traffic is unencrypted and unauthenticated");
        }
        let (clock, fatal) = (Arc::new(SystemClock), boot::cluster::exit_on_fatal_error());
        let cluster = match peers {
            Some(peers) => Cluster::start_on(peers, member_config, clock, fatal).await?,
            None => Cluster::start(member_config, clock, fatal).await?,
        };
        let (core, rules) = boot::cluster::core(&config, &cluster_config.name, &inputs, cluster.clone());
        let core = Arc::new(core);
        usage::register_query_handler(&cluster, &core);
        crate::rules::register_edit_handler(&cluster, &core);
        let node_info = boot::cluster::node_info(&config, &cluster_config, &inputs, &cluster);
        let mut control_watcher = ControlWatcher::new(
            cluster.clone(),
            rules,
            Arc::clone(&core.readiness_gate),
            inputs.initial_rules,
        );
        if core.rules.cached.get().is_some() {
            control_watcher.wait_for_rules(REJOIN_TIMEOUT).await;
        }
        let ports = match client_port.listen() {
            Ok(listener) => Ports { clients: (listener, client_addr), admin },
            Err(error) => {
                cluster.shutdown().await;
                return Err(bind_error(error));
            }
        };
        let broker = Broker::new(&core.authority, cluster_config.region.clone());
        let mut node = Self::serve(&config, options, ports, &core, &security, (node_info, broker));
        spawn_tracked(&node.background, control_watcher.run(node.stop.clone()));
        spawn_tracked(&node.background, EventRecorder::new(&core).run(node.stop.clone()));
        if let Some(rule_file_sync) = inputs.rule_file_sync {
            let (syncing, stop) =
                (rule_file_sync.run(cluster.clone(), Arc::clone(&core.rules)), node.stop.clone());
            spawn_tracked(&node.background, async move {
                stop.run_until_cancelled(syncing).await;
            });
        }
        if let Some(leases) = core.authority.leases() {
            node.leases = Some(Arc::clone(leases));
            spawn_tracked(
                &node.background,
                tell_leases_of_rules(
                    core.rules.changes(),
                    Arc::clone(&core.rules),
                    Arc::clone(leases),
                    node.stop.clone(),
                ),
            );
        }
        let (clients, admin, addresses) = (node.clients.addr, node.admin.addr, cluster.addresses());
        tracing::info!(
            %clients, %admin, peers = %addresses.peers, gossip = %addresses.gossip, cluster = cluster_config.name,
            node = inputs.node, id = %cluster.node(), "serving, and joining the cluster"
        );
        Ok(node)
    }

    /// Starts the client and admin listeners.
    /// `core` is the state that both share. As `Owners`, its authority passes sidecars' commands to their shards.
    fn serve<A: NodeAuthority + Owners>(
        config: &Config,
        options: StartOptions,
        ports: Ports,
        core: &Arc<Core<A>>,
        security: &Security,
        (node_info, broker): (NodeInfo, Option<Broker>),
    ) -> Self {
        let stop = CancellationToken::new();
        let draining = stop.child_token();
        let leases = LeaseService::new(
            node_info,
            Arc::clone(&core.authority),
            broker,
            Arc::clone(&core.rules),
            (
                core.metrics.sidecar_streams(),
                Arc::clone(&core.edge_names),
                Arc::clone(&core.top_keys),
                Arc::clone(&core.key_bound_alarm),
            ),
            draining.clone(),
        );
        let (relay, relaying) = (leases.relay(), leases.clone().relay_notices(stop.clone()));
        let announce = leases.clone().announce_leaders(stop.clone());
        let api = ClientHandler::with_leases(Arc::clone(core), boot::http_config(config), leases);
        let limits = listeners::client_limits(&config.intake, config.drain_seconds);
        let drain_timeout = limits.drain_timeout;
        let access = security.clients(config.clients.plaintext);
        security.warn_of_plaintext("clients.listen", ports.clients.1, &access);
        let listener = ListenerOptions::with_age_max(options.connection_age_max).apply(ports.clients.0);
        let clients = RunningListener::open((listener, ports.clients.1), api, access, limits, &stop);
        let access = security.operators(config.admin.plaintext);
        security.warn_of_plaintext("admin.listen", ports.admin.1, &access);
        let admin = admin_router(Arc::clone(core));
        let admin = RunningListener::open(ports.admin, admin, access, listeners::admin_limits(), &stop);
        let background = TaskTracker::new();
        spawn_tracked(&background, relaying);
        spawn_tracked(&background, announce);
        let expiry = stop.clone().run_until_cancelled_owned(core.rule_store.clone().expire_overrides());
        spawn_tracked(&background, async { expiry.await.unwrap_or_default() });
        let (stopped, state) = (stop.clone().cancelled_owned(), Arc::clone(core));
        spawn_tracked(&background, async move {
            stopped.await;
            drop(timeout(SETTLEMENTS_TIMEOUT, state.engine.finish_background_work()).await);
        });
        let meters = core.metrics.certificates();
        let watch = leasehold_service::security::Watch::new(security.clone(), meters, boot::unix_clock());
        spawn_tracked(&background, watch.run(stop.clone()));
        let rules = Arc::clone(&core.rules);
        Self {
            ratelimit_backend: Backend::new(Arc::clone(core), move || rules.status()),
            rule_store: core.rule_store.clone(),
            readiness_gate: Arc::clone(&core.readiness_gate),
            certificate_meters: core.metrics.certificates(),
            events: Arc::clone(&core.events),
            store: None,
            leases: None,
            relay,
            draining,
            clients,
            admin,
            background,
            drain_timeout,
            stop: stop.clone(),
            _stopped: stop.drop_guard(),
        }
    }

    /// The bound address of the client listener.
    #[must_use]
    pub fn client_addr(&self) -> SocketAddr {
        self.clients.addr
    }

    /// This node as a backend for the listeners of envoyproxy/ratelimit.
    #[must_use]
    pub fn ratelimit_backend(&self) -> Backend {
        self.ratelimit_backend.clone()
    }

    /// The TLS metrics, for a listener that the embedding program adds.
    #[must_use]
    pub fn certificate_meters(&self) -> CertificateMeters {
        self.certificate_meters.clone()
    }

    /// The bound address of the admin listener.
    #[must_use]
    pub fn admin_addr(&self) -> SocketAddr {
        self.admin.addr
    }

    fn readiness(&self) -> Readiness {
        let counters = match &self.rule_store {
            RuleStore::Files(_) => self.store.as_ref(),
            RuleStore::Cluster { cluster, .. } => Some(cluster),
        };
        self.readiness_gate.get().with_health(counters.map_or(Ok(()), Cluster::health))
    }

    /// Why the node is not ready, or `None` if it is.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        match self.readiness() {
            Readiness::Ready => None,
            Readiness::NotReady(reason) => Some(reason),
        }
    }

    /// The number of request messages that this node has sent to leaders in other regions.
    #[must_use]
    pub fn cross_region_calls(&self) -> u64 {
        match &self.rule_store {
            RuleStore::Files(_) => 0,
            RuleStore::Cluster { cluster, .. } => cluster.counts().of(Count::Far),
        }
    }

    /// The active rules. Until any are known, an empty set of version 0.
    #[must_use]
    pub fn rules(&self) -> Arc<RuleBook> {
        self.rule_store.in_force().active().map_or_else(Arc::default, |active| Arc::clone(&active.book))
    }

    /// The active rules and the result of the last reload.
    #[must_use]
    pub fn rules_status(&self) -> RulesStatus {
        self.rule_store.in_force().status()
    }

    /// Reloads the rules, as SIGHUP does, and returns when they are active or rejected. Does nothing in a cluster.
    pub async fn reload_rules(&self) -> RulesStatus {
        if let RuleStore::Files(files) = &self.rule_store {
            rules::reload(files).await;
        }
        self.rules_status()
    }

    /// Replaces all rules of a standalone node with [`RuleSource::Pushed`](crate::RuleSource::Pushed). Each file is a name
    /// and a text. Such a node is not ready before it has any.
    ///
    /// # Errors
    /// The rules are invalid, or the node has another source. The old rules stay in force.
    pub async fn replace_rules(&self, files: Vec<(String, String)>) -> Result<(), AdminError> {
        self.rule_store.replace(files).await?;
        self.readiness_gate.set(Readiness::Ready);
        Ok(())
    }

    /// Completes when this node has been decommissioned, has no replicas left, and has reported not ready for a few seconds.
    /// The caller should then [drain](Self::drain) it.
    pub async fn left(&self) {
        let RuleStore::Cluster { cluster, .. } = &self.rule_store else {
            return std::future::pending().await;
        };
        if cluster.left().wait_for(|left| *left).await.is_err() {
            return std::future::pending().await;
        }
        self.readiness_gate.set(Readiness::NotReady("the node was decommissioned".to_owned()));
        tracing::info!("this node was decommissioned and holds nothing any more: it stops");
        let delay_end = tokio::time::Instant::now() + DECOMMISSION_DELAY;
        // No recall reaches this node any more.
        if let Some(leases) = &self.leases {
            leases.return_leases(delay_end).await;
        }
        sleep_until(delay_end).await;
    }

    /// Reports not ready from now on, and goes on serving. [`Self::drain`] begins with this.
    pub fn report_draining(&self) {
        self.readiness_gate.drain();
    }

    /// Shuts down gracefully. The node reports not ready, and a moment later returns its leases, transfers leadership, stops accepting
    /// connections, and gives in-flight requests `drain_seconds` to finish. Returns whether they all did.
    ///
    /// The admin listener closes last, so that operators can watch.
    pub async fn drain(self) -> bool {
        tracing::info!(seconds = self.drain_timeout.as_secs(), "draining");
        let text = "this node is stopping: it finishes in-flight requests and transfers leadership";
        self.events.record(clock::wall(), NewEvent::new(EventKind::Draining, text));
        self.report_draining();
        tokio::time::sleep(SHUTDOWN_DELAY.min(self.drain_timeout)).await;
        let _ = timeout(self.drain_timeout, self.relay.recall_sub_leases()).await;
        self.draining.cancel();
        let cluster = match &self.rule_store {
            RuleStore::Files(_) => None,
            RuleStore::Cluster { cluster, .. } => Some(cluster),
        };
        let return_deadline = || tokio::time::Instant::now() + LEASE_RETURN_TIMEOUT.min(self.drain_timeout);
        if let Some(leases) = &self.leases
            && !leases.return_leases(return_deadline()).await
        {
            tracing::info!("not all tokens leased from other nodes were returned: the rest count as spent");
        }
        if let Some(cluster) = cluster {
            cluster.hand_over(LEADER_TRANSFER_TIMEOUT.min(self.drain_timeout)).await;
        }
        let clients = self.clients.close(self.drain_timeout.saturating_add(CLOSE_GRACE)).await;
        if let Some(leases) = &self.leases {
            leases.release_slots(return_deadline()).await;
        }
        // End the event streams, or the admin listener would wait for them.
        self.events.close();
        let _ = self.admin.close(ADMIN_DRAIN.saturating_add(CLOSE_GRACE)).await;
        self.stop.cancel();
        self.background.close();
        if timeout(BACKGROUND_STOP_TIMEOUT, self.background.wait()).await.is_err() {
            tracing::warn!("background tasks did not stop in time and were abandoned");
        }
        if let Some(cluster) = self.store.as_ref().or(cluster) {
            cluster.shutdown().await;
        }
        match clients {
            Ok(0) => tracing::info!("stopped"),
            Ok(cut_off) => tracing::warn!(cut_off, "stopped before these connections had their answers"),
            Err(CloseError) => tracing::warn!("stopped before everything in flight had finished"),
        }
        matches!(clients, Ok(0))
    }
}

/// Reads files off the async threads.
async fn read_files<T: Send + 'static>(
    config: Config,
    files: impl FnOnce(&Config) -> Result<T, StartError> + Send + 'static,
) -> Result<(Config, T), StartError> {
    let reading = leasehold_task::spawn_blocking(move || files(&config).map(|read| (config, read)));
    reading.await.unwrap_or_else(|error| {
        Err(StartError::System { what: "reading rules and secret", source: std::io::Error::other(error) })
    })
}

async fn bind(field: &'static str, addr: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    listeners::bind(addr).await.map_err(|source| StartError::Bind { field, addr, source })
}

/// Passes each rule set to the node's leases, whose tokens, cached denials and fallback shares depend on it.
async fn tell_leases_of_rules(
    mut changes: watch::Receiver<RulesVersion>,
    rules: Arc<RulesInForce>,
    leases: Arc<NodeLeases>,
    stop: CancellationToken,
) {
    // The leases must know the first rules too.
    changes.mark_changed();
    while let Some(Ok(())) = stop.run_until_cancelled(changes.changed()).await {
        if let Some(active) = rules.active() {
            // It visits every leased key. A panic has been logged.
            let leases = Arc::clone(&leases);
            let review = move || leases.rules_changed_to(&active.book, active.region.as_ref());
            drop(leasehold_task::spawn_blocking(review).await);
        }
    }
}

async fn sweep(core: Arc<Core<LocalAuthority>>, stop: CancellationToken) {
    let mut tick = interval(SWEEP_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            _ = tick.tick() => core.authority.sweep(),
        }
    }
}

#[cfg(test)]
mod tests;
