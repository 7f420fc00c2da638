//! A running node: what was bound, what it serves, and how it stops.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{Cluster, Count, SystemClock};
use leasehold_front::emulation::Backend;
use leasehold_front::events::EventKind;
use leasehold_front::{AdminError, ClientDoor, ListenerOptions, Readiness, RulesStatus, admin_router};
use leasehold_limit::rules::RuleBook;
use leasehold_model::RulesVersion;
use leasehold_service::doors::{self, ADMIN_DRAIN, CUT_OFF_WITHIN, Served, Stuck};
use leasehold_service::{EventLog, Gate, Happened, Security};
use leasehold_task::spawn_tracked;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::authority::{LocalAuthority, NodeAuthority, NodeLeases};
use crate::boot::{self, StartError};
use crate::config::{ClusterConfig, Config};
use crate::core::Core;
use crate::lease_service::{Broker, Greeter, LeaseService, Lender, NoLender, Owners};
use crate::membership::Membership;
use crate::observe::Observer;
use crate::rules::{self, FileRules, Keeper, Watch};
use crate::{StartOptions, clock, usage};

/// How often time moves on when nothing is asked, so that counters that equal fresh ones are dropped.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// How long watching and sweeping may take to end. Beyond, they are left behind: a disk that doesn't answer must not
/// keep a node from stopping.
const BACKGROUND_WITHIN: Duration = Duration::from_secs(1);

/// How long a node of a cluster takes to hand the shards that it leads to others before it stops serving. What is left
/// then is taken over by an election.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(3);

/// How long a node of a cluster takes to hand back what it holds of counters that others lead. What is left then, and what
/// edges hold of it, ends with its leases.
const RETURN_WITHIN: Duration = Duration::from_secs(1);

/// How long a node that was decommissioned says that it isn't ready before it stops: longer than probes take to notice.
const LEAVE_AFTER: Duration = Duration::from_secs(5);

/// A node that serves until it is [drained](Self::drain). Dropped, it stops as well, without waiting for anything.
#[derive(Debug)]
pub struct Node {
    keeper: Keeper,
    /// The stored counters of a standalone node with `data:`.
    store: Option<Cluster>,
    backend: Backend,
    gate: Arc<Gate>,
    events: Arc<EventLog>,
    /// What is held of counters that others lead.
    leases: Option<Arc<NodeLeases>>,
    /// Edges are sent away.
    draining: CancellationToken,
    clients: Served,
    admin: Served,
    /// Watching and sweeping, or following the cluster.
    background: TaskTracker,
    drain: Duration,
    stop: CancellationToken,
    _stopped: DropGuard,
}

/// Both ports, open, with nobody behind them yet.
struct Ports {
    clients: (TcpListener, SocketAddr),
    admin: (TcpListener, SocketAddr),
}

impl Node {
    /// Reads the rules, binds the ports and serves. A node that runs alone is ready when it returns; one of a cluster when
    /// the cluster has formed and its rules are known, which its readiness tells.
    ///
    /// # Errors
    /// [`StartError`] names the field or file to mend.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_on(config, None).await
    }

    /// The same with the port for peers open already, in place of the configured one, if there is one: for nodes that have
    /// to be told of each other's before any of them is started.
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
            None => Self::start_alone(config, options).await,
            Some(cluster) => Self::start_in_cluster(config, options, cluster, peers).await,
        }
    }

    async fn start_alone(config: Config, options: StartOptions) -> Result<Self, StartError> {
        let (config, security) = read(config, boot::security).await?;
        let Some(data) = config.data.clone() else {
            let (config, (core, rules)) = read(config, move |config| boot::core(config, options)).await?;
            let core = Arc::new(core);
            tracing::warn!(
                target: "leasehold_node::durability",
                "counters are in memory only, so a restart resets every quota; set `data: DIR` to keep them"
            );
            let node = Self::serve_alone(config, options, security, Arc::clone(&core), rules).await?;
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
            let (config, (core, rules)) = read(config, assemble).await?;
            Self::serve_alone(config, options, security, Arc::new(core), rules).await
        };
        match Box::pin(started).await {
            Ok(node) => Ok(Self { store: Some(store), ..node }),
            Err(error) => {
                store.shutdown().await;
                Err(error)
            }
        }
    }

    async fn serve_alone<A: NodeAuthority + Owners>(
        config: Config,
        options: StartOptions,
        security: Security,
        core: Arc<Core<A>>,
        rules: Arc<FileRules>,
    ) -> Result<Self, StartError> {
        let watch = Watch::new(Arc::clone(&rules));
        let ports = Ports::bind(&config).await?;
        // Connections that wait in the ports' queues already are answered by a node that says it is ready.
        core.gate.set(Readiness::Ready);
        let node = Self::serve(&config, options, ports, &core, &security, (boot::greeter(&config), NoLender));
        spawn_tracked(&node.background, watch.run(node.stop.clone()));
        spawn_tracked(&node.background, Observer::new(&core).run(node.stop.clone()));
        let version = rules.in_force().version();
        let (clients, admin) = (node.clients.addr, node.admin.addr);
        tracing::info!(%clients, %admin, rules = %rules.source(), %version, "serving");
        Ok(node)
    }

    async fn start_in_cluster(
        config: Config,
        options: StartOptions,
        named: ClusterConfig,
        peers: Option<std::net::TcpListener>,
    ) -> Result<Self, StartError> {
        let prepared = {
            let named = named.clone();
            move |config: &Config| boot::cluster::prepare(config, &named, options)
        };
        let (config, security) = read(config, boot::security).await?;
        let (config, prepared) = read(config, prepared).await?;
        let ports = Ports::bind(&config).await?;
        let mut part = boot::cluster::part(&config, &named, &prepared, ports.clients.1);
        part.credentials = security.credentials.clone().filter(|_| !named.peers.plaintext);
        if part.credentials.is_none() && !part.peers_listen.ip().is_loopback() {
            let addr = part.peers_listen;
            tracing::warn!(door = "cluster.peers.listen", %addr, "peer traffic is unencrypted and unauthenticated");
        }
        let (clock, fatal) = (Arc::new(SystemClock), boot::cluster::fatal());
        let cluster = match peers {
            Some(peers) => Cluster::start_on(peers, part, clock, fatal).await?,
            None => Cluster::start(part, clock, fatal).await?,
        };
        let (core, rules) = boot::cluster::core(&config, &named.name, &prepared, cluster.clone());
        let core = Arc::new(core);
        usage::answer_members(&cluster, &core);
        let greeter = boot::cluster::greeter(&config, &named, &prepared, &cluster);
        let follow = Membership::new(cluster.clone(), rules, Arc::clone(&core.gate), prepared.first);
        let broker = Broker::new(&core.authority, named.region.clone());
        let mut node = Self::serve(&config, options, ports, &core, &security, (greeter, broker));
        spawn_tracked(&node.background, follow.follow(node.stop.clone()));
        spawn_tracked(&node.background, Observer::new(&core).run(node.stop.clone()));
        if let Some(follower) = prepared.follower {
            let (following, stop) =
                (follower.run(cluster.clone(), Arc::clone(&core.rules)), node.stop.clone());
            spawn_tracked(&node.background, async move {
                stop.run_until_cancelled(following).await;
            });
        }
        if let Some(leases) = core.authority.leases() {
            node.leases = Some(Arc::clone(leases));
            spawn_tracked(
                &node.background,
                forget_refusals(core.rules.changes(), Arc::clone(leases), node.stop.clone()),
            );
        }
        let (clients, admin, addresses) = (node.clients.addr, node.admin.addr, cluster.addresses());
        tracing::info!(
            %clients, %admin, peers = %addresses.peers, gossip = %addresses.gossip, cluster = named.name,
            node = prepared.node, id = %cluster.node(), "serving, and joining the cluster"
        );
        Ok(node)
    }

    /// Opens both doors.
    fn serve<A: NodeAuthority + Owners>(
        config: &Config,
        options: StartOptions,
        ports: Ports,
        core: &Arc<Core<A>>,
        security: &Security,
        (greeter, lender): (Greeter, impl Lender),
    ) -> Self {
        let stop = CancellationToken::new();
        let draining = stop.child_token();
        let leases = LeaseService::new(
            greeter,
            Arc::clone(&core.authority),
            lender,
            Arc::clone(&core.rules),
            (core.metrics.leases(), Arc::clone(&core.names), Arc::clone(&core.top_keys)),
            draining.clone(),
        );
        let relay = leases.clone().relay_notices(stop.clone());
        let announce = leases.clone().announce_leaders(stop.clone());
        let door = ClientDoor::lending(Arc::clone(core), boot::http_door(config), leases);
        let limits = doors::client_limits(&config.intake, config.drain_seconds);
        let drain = limits.drain_timeout;
        let entrance = security.clients(config.clients.plaintext);
        security.warn_of_plaintext("clients.listen", ports.clients.1, &entrance);
        let listener = ListenerOptions::with_age_max(options.connection_age_max).apply(ports.clients.0);
        let clients = Served::open((listener, ports.clients.1), door, entrance, limits, &stop);
        let entrance = security.operators(config.admin.plaintext);
        security.warn_of_plaintext("admin.listen", ports.admin.1, &entrance);
        let admin = admin_router(Arc::clone(core));
        let admin = Served::open(ports.admin, admin, entrance, doors::admin_limits(), &stop);
        let background = TaskTracker::new();
        spawn_tracked(&background, relay);
        spawn_tracked(&background, announce);
        let meters = core.metrics.certificates();
        let watch = leasehold_service::security::Watch::new(security.clone(), meters, boot::epoch());
        spawn_tracked(&background, watch.run(stop.clone()));
        let rules = Arc::clone(&core.rules);
        Self {
            backend: Backend::new(Arc::clone(core), move || rules.status()),
            keeper: core.keeper.clone(),
            gate: Arc::clone(&core.gate),
            events: Arc::clone(&core.events),
            store: None,
            leases: None,
            draining,
            clients,
            admin,
            background,
            drain,
            stop: stop.clone(),
            _stopped: stop.drop_guard(),
        }
    }

    /// Where clients are served: the configured address, with the port that was bound.
    #[must_use]
    pub fn client_addr(&self) -> SocketAddr {
        self.clients.addr
    }

    /// This node as a backend for the listeners of envoyproxy/ratelimit.
    #[must_use]
    pub fn ratelimit_backend(&self) -> Backend {
        self.backend.clone()
    }

    /// Where operators are served.
    #[must_use]
    pub fn admin_addr(&self) -> SocketAddr {
        self.admin.addr
    }

    fn readiness(&self) -> Readiness {
        let counters = match &self.keeper {
            Keeper::Files(_) => self.store.as_ref(),
            Keeper::Cluster { cluster, .. } => Some(cluster),
        };
        match (self.gate.get(), counters.map(Cluster::health)) {
            (Readiness::Ready, Some(Err(why))) => Readiness::NotReady(why),
            (readiness, _) => readiness,
        }
    }

    /// Why traffic should not come here; `None` when it should.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        match self.readiness() {
            Readiness::Ready => None,
            Readiness::NotReady(reason) => Some(reason),
        }
    }

    /// Messages with asks that this node sent to leaders in other regions since it started.
    #[must_use]
    pub fn far_calls(&self) -> u64 {
        match &self.keeper {
            Keeper::Files(_) => 0,
            Keeper::Cluster { cluster, .. } => cluster.counts().of(Count::Far),
        }
    }

    /// The rules in force; of version 0, without a domain, while none are known.
    #[must_use]
    pub fn rules(&self) -> Arc<RuleBook> {
        self.keeper.in_force().active().map_or_else(Arc::default, |active| Arc::clone(&active.book))
    }

    /// What is in force and how the last reload went.
    #[must_use]
    pub fn rules_status(&self) -> RulesStatus {
        self.keeper.in_force().status()
    }

    /// Reads the rules again now, as SIGHUP does. Returns when they are in force or refused. In a cluster there is nothing
    /// to read.
    pub async fn reload_rules(&self) -> RulesStatus {
        if let Keeper::Files(files) = &self.keeper {
            rules::reload(files).await;
        }
        self.rules_status()
    }

    /// Replaces all rules of a standalone node with [`RuleSource::Pushed`](crate::RuleSource::Pushed). Each file is a name
    /// and a text.
    ///
    /// # Errors
    /// The rules are invalid, or the node has another source. The old rules stay in force.
    pub async fn replace_rules(&self, files: Vec<(String, String)>) -> Result<(), AdminError> {
        self.keeper.replace(files).await
    }

    /// Ends when this node was decommissioned, holds nothing any more, and has said for some seconds that it isn't ready:
    /// whoever goes by that has gone, and it is to be [drained](Self::drain). Else it never ends.
    pub async fn left(&self) {
        let Keeper::Cluster { cluster, .. } = &self.keeper else { return std::future::pending().await };
        if cluster.left().wait_for(|left| *left).await.is_err() {
            return std::future::pending().await;
        }
        self.gate.set(Readiness::NotReady("the node was decommissioned".to_owned()));
        tracing::info!("this node was decommissioned and holds nothing any more: it stops");
        sleep(LEAVE_AFTER).await;
    }

    /// Stops gracefully: not ready first; then a node of a cluster hands back what it holds of counters that others lead, and
    /// hands over what it leads, while it still serves; then no
    /// new connections, then what is in flight finishes, within the configured `drain_seconds`. Returns whether everything
    /// finished in time.
    ///
    /// Operators are served to the end, so that they see the drain.
    pub async fn drain(self) -> bool {
        tracing::info!(seconds = self.drain.as_secs(), "draining");
        let text = "this node stops: what is in flight is finished, what it leads is handed over";
        self.events.record(clock::wall(), Happened::new(EventKind::Draining, text));
        self.gate.drain();
        self.draining.cancel();
        let cluster = match &self.keeper {
            Keeper::Files(_) => None,
            Keeper::Cluster { cluster, .. } => Some(cluster),
        };
        if let Some(leases) = &self.leases
            && !leases.return_all(tokio::time::Instant::now() + RETURN_WITHIN.min(self.drain)).await
        {
            tracing::info!("not all tokens leased from other nodes were returned: the rest count as spent");
        }
        if let Some(cluster) = cluster {
            cluster.hand_over(HAND_OVER_WITHIN.min(self.drain)).await;
        }
        let clients = self.clients.close(self.drain.saturating_add(CUT_OFF_WITHIN)).await;
        // Operators who only look lose nothing; those who follow needn't be waited for.
        self.events.close();
        let _ = self.admin.close(ADMIN_DRAIN.saturating_add(CUT_OFF_WITHIN)).await;
        self.stop.cancel();
        self.background.close();
        if timeout(BACKGROUND_WITHIN, self.background.wait()).await.is_err() {
            tracing::warn!("reading the rules takes long, and is left behind");
        }
        if let Some(cluster) = self.store.as_ref().or(cluster) {
            cluster.shutdown().await;
        }
        match clients {
            Ok(0) => tracing::info!("stopped"),
            Ok(cut_off) => tracing::warn!(cut_off, "stopped before these connections had their answers"),
            Err(Stuck) => tracing::warn!("stopped before everything in flight had finished"),
        }
        matches!(clients, Ok(0))
    }
}

impl Ports {
    async fn bind(config: &Config) -> Result<Self, StartError> {
        Ok(Self {
            clients: bind("clients.listen", config.clients.listen).await?,
            admin: bind("admin.listen", config.admin.listen).await?,
        })
    }
}

/// Reads files off the async threads.
async fn read<T: Send + 'static>(
    config: Config,
    files: impl FnOnce(&Config) -> Result<T, StartError> + Send + 'static,
) -> Result<(Config, T), StartError> {
    let reading = leasehold_task::spawn_blocking(move || files(&config).map(|read| (config, read)));
    reading.await.unwrap_or_else(|error| {
        Err(StartError::System { what: "reading rules and secret", source: std::io::Error::other(error) })
    })
}

async fn bind(field: &'static str, addr: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    doors::bind(addr).await.map_err(|source| StartError::Bind { field, addr, source })
}

/// Under other rules other requests may pass.
async fn forget_refusals(
    mut rules: watch::Receiver<RulesVersion>,
    leases: Arc<NodeLeases>,
    stop: CancellationToken,
) {
    while let Some(Ok(())) = stop.run_until_cancelled(rules.changed()).await {
        leases.rules_changed();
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
