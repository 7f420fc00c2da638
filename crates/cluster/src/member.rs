//! [`Cluster`], the handle through which a node uses its cluster.
//!
//! Invariant: no request is served before the node knows the cluster's state, and nothing keeps running after
//! [`Cluster::shutdown`]. The modules `start` and `services` define the startup order.

mod catch_up;
mod contact;
mod data_check;
mod drain;
mod events;
mod gauges;
mod load;
mod monitor;
mod operations;
mod readiness;
mod replicas;
mod seeds;
mod services;
mod slow;
mod start;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::log::Log;
use leasehold_consensus::transport::{Traffic, Transport};
use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_model::{Key, NodeId, RulesVersion, ShardId};
use leasehold_observe::DurationsSnapshot;
use leasehold_placement::Shards;
use leasehold_router::{Counts, RequestError};
use leasehold_shard::LeaseStats;
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::archive::{ArchiveStream, SaveError};
use crate::clock::Clock;
use crate::config::{ClusterConfig, FatalHandler};
use crate::data::DataDir;
use crate::error::StartError;
use crate::inspect::queries::{self, MemberQuery};
use crate::machine::ShardMachine;
use crate::membership::bootstrap::BootstrapState;
use crate::membership::reconcile::is_leaving_and_empty;
use crate::peers::gossip::GossipService;
use crate::warnings::alarms::{Alarm, Alarms};
use crate::warnings::{Warning, Warnings};
use events::Events;
pub use events::{ClusterEvent, LeaderChange};
pub use gauges::Gauges;
use readiness::Readiness;
use services::Services;

/// How long each shutdown step may take. Tasks that are still running then end with the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Covers the follow-up of a check that the last handover has made late.
const BACKGROUND_WORK_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's progress in joining its cluster.
#[derive(Clone, Debug)]
pub enum Phase {
    /// The node has no cluster yet, or does not know its state. The message says what it is waiting for.
    Waiting(String),
    /// The node is a member. Holds the locally applied control state, and is published again on every change.
    Member(Arc<Control>),
}

/// Counter statistics over this node's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterStats {
    /// Counters, those of followers included.
    pub keys: u64,
    /// Counters evicted so far because they equalled unused ones.
    pub evicted: u64,
}

/// A node's bound and advertised addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The listen address for peer connections.
    pub peers: SocketAddr,
    /// The address that peers connect to.
    pub peers_advertised: String,
    /// The listen address for gossip.
    pub gossip: SocketAddr,
}

/// A handle to the local cluster node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: ClusterConfig,
    clock: Arc<dyn Clock>,
    fatal: FatalReporter,
    data: Arc<DataDir>,
    /// This node's cluster id, bootstrap record and discovery request.
    bootstrap_state: Arc<BootstrapState>,
    log: Log,
    transport: Transport,
    gossip: GossipService,
    addresses: Addresses,
    phase: watch::Sender<Phase>,
    /// The locally applied control state, published by its state machine.
    control: watch::Sender<Arc<Control>>,
    /// The Raft runner, the router, and the coordinator, which runs rebalancing, status reports and backups.
    services: OnceLock<Services>,
    readiness: Readiness,
    events: Events,
    /// A drained node leads no group and is not ready.
    drained: AtomicBool,
    /// Set when the node's decommission has finished.
    decommissioned: watch::Sender<bool>,
    warnings: Arc<Warnings>,
    /// Faults that this node has detected in itself or its followers. Each expires unless it is raised again.
    alarms: Arc<Alarms>,
    /// The task that bootstraps or joins a cluster.
    startup_task: Mutex<Option<JoinHandle<()>>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// Reports the first fatal error.
#[derive(Clone, Debug)]
struct FatalReporter {
    fatal: FatalHandler,
    reported: Arc<AtomicBool>,
    /// Errors during shutdown are ignored.
    stop: CancellationToken,
}

impl FatalReporter {
    fn report(&self, reason: &str) {
        if !self.stop.is_cancelled() && !self.reported.swap(true, Ordering::SeqCst) {
            tracing::error!(reason, "the node hit a fatal error");
            (self.fatal.0)(reason);
        }
    }
}

impl Cluster {
    /// Opens the data directory and the ports. Bootstrap or joining continues in the background; see [`Self::phase`].
    ///
    /// `fatal` is called once on an unrecoverable error, and must end the process.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub async fn start(
        config: ClusterConfig,
        clock: Arc<dyn Clock>,
        fatal: FatalHandler,
    ) -> Result<Self, StartError> {
        start::start(config, None, clock, fatal).await.map(Self)
    }

    /// Like [`Self::start`], with a peer listener that is already bound. This lets several nodes learn each other's ports
    /// before any of them starts. The seeds then bootstrap without waiting for members of an existing cluster.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub async fn start_on(
        listener: std::net::TcpListener,
        config: ClusterConfig,
        clock: Arc<dyn Clock>,
        fatal: FatalHandler,
    ) -> Result<Self, StartError> {
        start::start(config, Some(listener), clock, fatal).await.map(Self)
    }

    /// Watches the node's progress in joining its cluster.
    #[must_use]
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.0.phase.subscribe()
    }

    /// The node's id, generated when its data directory was created.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.data.node()
    }

    /// The secret that counter keys are hashed with, known even without the control state. `None` unless this node is an initial
    /// member, and has seen the cluster run at the highest feature level that it supports.
    #[must_use]
    pub fn stored_secret(&self) -> Option<[u8; 16]> {
        let bootstrap_record = self.0.bootstrap_state.bootstrap_record_of_joined_cluster()?;
        let level = self.0.data.level().ok().flatten()?;
        (level == u64::from(self.0.config.levels.max)).then_some(bootstrap_record.cluster.secret)
    }

    /// The node's bound and advertised addresses.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.0.addresses.clone()
    }

    /// Subscribes to the notices of all owners to lease holders; `None` until this node is a member.
    #[must_use]
    pub fn notices(&self) -> Option<tokio::sync::broadcast::Receiver<leasehold_lease::recall::Notice>> {
        Some(self.0.services.get()?.router.notices())
    }

    /// How counters are spread over shards; `None` while that isn't known here.
    #[must_use]
    pub fn shards(&self) -> Option<Shards> {
        self.0.services.get()?.router.shards()
    }

    /// Whether this node is the shard's serving leader.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.0.services.get().is_some_and(|services| services.router.leads(shard))
    }

    /// Whether this node leads the control group.
    #[must_use]
    pub fn leads_control_group(&self) -> bool {
        self.0.services.get().is_some_and(|services| services.runner.is_leader(GroupId::CONTROL))
    }

    /// Whether the counter's shard has this node's region as its home region, or has none.
    #[must_use]
    pub fn is_home(&self, key: Key) -> bool {
        self.0.services.get().is_some_and(|services| services.router.is_home(key))
    }

    /// The shard's last known leader, which may be stale.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.0.services.get()?.router.leader(shard)
    }

    /// Counter statistics over this node's replicas.
    #[must_use]
    pub fn counter_stats(&self) -> CounterStats {
        self.0.services.get().map(Services::counter_stats).unwrap_or_default()
    }

    /// The former name of [`Self::counter_stats`].
    #[deprecated(note = "use `counter_stats`")]
    #[must_use]
    pub fn holdings(&self) -> CounterStats {
        self.counter_stats()
    }

    /// The router's counters since startup.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.0.services.get().map(|services| services.router.counts()).unwrap_or_default()
    }

    /// The latency from proposal to apply, for the shards that this node leads.
    #[must_use]
    pub fn commit_times(&self) -> Option<DurationsSnapshot> {
        self.0.services.get().map(|services| services.router.commit_times())
    }

    /// The traffic sent to peers since startup.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.0.transport.traffic()
    }

    /// The smoothed round-trip time to each connected peer.
    #[must_use]
    pub fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        self.0.transport.round_trips()
    }

    /// The gossip messages sent, received and dropped since startup.
    #[must_use]
    pub fn gossip_counts(&self) -> leasehold_gossip::Counts {
        self.0.gossip.counts()
    }

    /// Subscribes to leader and connectivity changes. A subscriber that lags loses the oldest events.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<ClusterEvent> {
        self.0.events.subscribe()
    }

    /// The former name of [`Self::events`].
    #[deprecated(note = "use `events`")]
    #[must_use]
    pub fn happenings(&self) -> broadcast::Receiver<ClusterEvent> {
        self.events()
    }

    /// Becomes true when the node's decommission has finished. The process must then exit.
    #[must_use]
    pub fn left(&self) -> watch::Receiver<bool> {
        self.0.decommissioned.subscribe()
    }

    /// This node's active warnings.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        self.0.warnings.active()
    }

    /// Whether this node has raised an alarm of this kind.
    #[must_use]
    pub fn has_alarm(&self, alarm: Alarm) -> bool {
        self.0.alarms.is_raised(alarm)
    }

    /// Raises an alarm, or prolongs it. Every node's reports show it.
    pub fn raise_alarm(&self, alarm: Alarm, text: String, lasts: Duration) {
        self.0.alarms.raise(alarm, text, lasts);
    }

    /// Checks whether the node is ready for clients.
    ///
    /// # Errors
    /// The reason why it is not.
    pub fn health(&self) -> Result<(), String> {
        self.0.health()
    }

    /// Whether the control state has caught up since the start. Until then it can be older than it was before.
    #[must_use]
    pub fn is_control_caught_up(&self) -> bool {
        self.0.readiness.is_control_caught_up()
    }

    /// Announces through gossip which rules version this node uses.
    pub fn set_rules(&self, version: RulesVersion) {
        self.0.gossip.set_rules(version);
    }

    /// Streams an archive of the whole cluster, at the reader's pace.
    ///
    /// # Errors
    /// [`SaveError`] if the stream cannot start. A later error ends the stream.
    pub fn archive(&self) -> Result<ArchiveStream, SaveError> {
        let services = self.0.services().map_err(|_| SaveError::Forming)?;
        services.coordinator.archive(self.0.clock.wall())
    }

    /// Registers the handler for a query from other members. The handler returns `None` for a malformed payload.
    pub fn register_query_handler(
        &self,
        query: MemberQuery,
        answer: impl Fn(Bytes) -> Option<Bytes> + Send + Sync + 'static,
    ) {
        queries::register_handler(&self.0.transport, query, answer);
    }

    /// Lease statistics for each shard that this node leads.
    #[must_use]
    pub fn lease_stats(&self) -> Vec<(ShardId, LeaseStats)> {
        self.0.services.get().map(Services::lease_stats).unwrap_or_default()
    }
}

/// The interval for periodic tasks. Missed ticks are not made up.
fn each_second() -> Interval {
    let mut tick = interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

impl Inner {
    /// Spawns a background task, which shutdown cancels and waits for.
    fn spawn_until_stopped(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        leasehold_task::spawn_tracked(&self.tasks, async move {
            stop.run_until_cancelled(work).await;
        });
    }

    fn services(&self) -> Result<&Services, RequestError> {
        if self.stop.is_cancelled() {
            return Err(RequestError::Stopping);
        }
        self.services.get().ok_or(RequestError::Forming)
    }

    fn health(&self) -> Result<(), String> {
        if self.stop.is_cancelled() {
            return Err("the node is stopping".to_owned());
        }
        if self.fatal.reported.load(Ordering::SeqCst) {
            return Err("the node hit a fatal error".to_owned());
        }
        if let Some(why) =
            self.services.get().and_then(|services| replicas::data_loss_message(&services.runner))
        {
            return Err(why);
        }
        // Comes first, because a node that starts with a full disk also waits in vain for a leader.
        if *self.log.full().borrow() {
            return Err("the disk is full: free space for the log, nothing else is needed".to_owned());
        }
        if let Phase::Waiting(why) = &*self.phase.borrow() {
            return Err(why.clone());
        }
        // Its peers are about to drop it, after which its sidecars would get no recalls.
        if *self.decommissioned.borrow() || is_leaving_and_empty(&self.control.borrow(), self.data.node()) {
            return Err("the node was decommissioned".to_owned());
        }
        if self.drained.load(Ordering::SeqCst) {
            return Err(
                "the node is drained: it gives up every shard that another node can lead; end it with \
                        `leasehold members activate NODE`, or restart the node"
                    .to_owned(),
            );
        }
        // `has_regional_quorums`: this node reaches a majority of every shard of its own region.
        self.readiness.check(self.clock.boot(), || contact::has_regional_quorums(self))
    }

    async fn shutdown(&self) {
        if let Some(services) = self.services.get()
            && timeout(BACKGROUND_WORK_TIMEOUT, services.router.finish_background_work()).await.is_err()
        {
            tracing::warn!("some late checks, reports or rollbacks have not reached their owners");
        }
        self.stop.cancel();
        self.phase.send_replace(Phase::Waiting("the node is stopping".to_owned()));
        let startup_task = self.startup_task.lock().take();
        if let Some(startup_task) = startup_task {
            // The task stops between two steps, so it leaves nothing half done.
            let _ = timeout(SHUTDOWN_TIMEOUT, startup_task).await;
        }
        if let Some(services) = self.services.get() {
            services.coordinator.close_standing_leases().await;
            services.router.stop();
            if *self.log.full().borrow() {
                // Otherwise the replicas would wait for disk space forever.
                self.close_log().await;
            }
            if timeout(SHUTDOWN_TIMEOUT, services.runner.shutdown()).await.is_err() {
                tracing::warn!("some replicas didn't stop in time");
            }
        }
        self.gossip.shutdown().await;
        self.transport.shutdown();
        self.tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("some of the node's work didn't end in time");
        }
        self.close_log().await;
        self.data.close();
    }

    /// Simulates a crash: peers are not notified, and pending work is dropped.
    #[cfg(test)]
    async fn kill(&self) {
        let startup_task = self.startup_task.lock().take();
        if let Some(startup_task) = startup_task {
            startup_task.abort();
        }
        self.transport.shutdown();
        if let Some(services) = self.services.get() {
            services.router.stop();
        }
        self.gossip.kill();
        self.shutdown().await;
    }

    async fn close_log(&self) {
        let log = self.log.clone();
        // This fails only during runtime shutdown, which also drops the log.
        let _ = leasehold_task::spawn_blocking(move || log.close()).await;
    }
}

impl Services {
    fn counter_stats(&self) -> CounterStats {
        let counts = |machine: &ShardMachine| (machine.shard.keys(), machine.shard.evicted());
        let counts =
            self.runner.groups().into_iter().filter_map(|group| self.runner.with_machine(group, counts));
        counts.fold(CounterStats::default(), |sum, (keys, evicted)| CounterStats {
            keys: sum.keys.saturating_add(u64::try_from(keys).unwrap_or(u64::MAX)),
            evicted: sum.evicted.saturating_add(evicted),
        })
    }

    fn lease_stats(&self) -> Vec<(ShardId, LeaseStats)> {
        let led = self.runner.groups().into_iter().filter(|group| self.runner.is_leader(*group));
        let stats = led.filter_map(|group| {
            let stats = |machine: &ShardMachine| machine.shard.lease_stats();
            Some((group.shard()?, self.runner.with_machine(group, stats)?))
        });
        stats.collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;
