//! A node's part in a cluster, as the node sees it.
//!
//! Invariant: until the node knows its cluster's state nothing is asked of it, and after [`Cluster::shutdown`] nothing is
//! left of it but its data directory. What runs in between, and in which order it begins, is in `start` and `part`.

mod catch_up;
mod contact;
mod gauges;
mod happenings;
mod load;
mod operations;
mod part;
mod place;
mod replicas;
mod slow;
mod standing;
mod start;
mod vitals;
mod watched;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::log::Log;
use leasehold_consensus::transport::{Traffic, Transport};
use leasehold_control::Control;
use leasehold_model::{Key, NodeId, RulesVersion, ShardId};
use leasehold_observe::TimesTaken;
use leasehold_placement::Shards;
use leasehold_router::{Counts, Unanswered};
use leasehold_shard::LeaseNumbers;
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::archive::{ArchiveStream, SaveError};
use crate::clock::Clock;
use crate::config::{ClusterConfig, Fatal};
use crate::data::DataDir;
use crate::error::StartError;
use crate::inspect::questions::{self, Question};
use crate::machine::ShardMachine;
use crate::membership::form::ClusterIdentity;
use crate::peers::whereabouts::Whereabouts;
use crate::warnings::alarms::{Alarm, Alarms};
use crate::warnings::{Warning, Warnings};
pub use gauges::Gauges;
use happenings::Happenings;
pub use happenings::{Happening, LeaderChange};
use part::Part;
use vitals::Vitals;

/// How long what runs in the background may take to end; what doesn't is left to the end of the process.
const END_MAX: Duration = Duration::from_secs(5);

/// How far a node is.
#[derive(Clone, Debug)]
pub enum Phase {
    /// It belongs to no cluster yet, or doesn't know its cluster's state yet; whom it waits for and why, in words.
    Waiting(String),
    /// It is a member. The control group's state, as far as this node has it; told again whenever that changes.
    Member(Arc<Control>),
}

/// What the replicas on this node hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// Counters, those of followers included.
    pub keys: u64,
    /// Counters dropped so far because they equalled fresh ones.
    pub evicted: u64,
}

/// Where a node is reached, once its ports are open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// Where peers are served.
    pub peers: SocketAddr,
    /// What other nodes are told of that.
    pub peers_advertised: String,
    /// Where gossip is served.
    pub gossip: SocketAddr,
}

/// See the module. Clones are handles to the same one.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: ClusterConfig,
    clock: Arc<dyn Clock>,
    fatal: Ending,
    data: Arc<DataDir>,
    identity: Arc<ClusterIdentity>,
    log: Log,
    transport: Transport,
    whereabouts: Whereabouts,
    addresses: Addresses,
    phase: watch::Sender<Phase>,
    /// The control state as applied here; told by its machine.
    control: watch::Sender<Arc<Control>>,
    part: OnceLock<Part>,
    vitals: Vitals,
    happenings: Happenings,
    /// It is drained: it leads nothing and says that it isn't ready.
    drained: AtomicBool,
    /// It was decommissioned, and holds nothing any more.
    left: watch::Sender<bool>,
    warnings: Arc<Warnings>,
    alarms: Arc<Alarms>,
    /// Looks for a cluster, and begins to take part in it.
    forming: Mutex<Option<JoinHandle<()>>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// Tells once that the node can't go on.
#[derive(Clone, Debug)]
struct Ending {
    fatal: Fatal,
    told: Arc<AtomicBool>,
    /// A node that stops has nothing to complain of.
    stop: CancellationToken,
}

impl Ending {
    fn tell(&self, reason: &str) {
        if !self.stop.is_cancelled() && !self.told.swap(true, Ordering::SeqCst) {
            tracing::error!(reason, "the node can't go on");
            (self.fatal.0)(reason);
        }
    }
}

impl Cluster {
    /// Opens the data directory and the ports, and takes part from then on. Forming or joining goes on in the background:
    /// see [`Self::phase`].
    ///
    /// `fatal` is told once when the node can't go on; it has to end the process.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub async fn start(
        config: ClusterConfig,
        clock: Arc<dyn Clock>,
        fatal: Fatal,
    ) -> Result<Self, StartError> {
        start::start(config, None, clock, fatal).await.map(Self)
    }

    /// The same with the port for peers open already, in place of the configured one: for nodes that have to be told of
    /// each other's before any of them is started.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub async fn start_on(
        listener: std::net::TcpListener,
        config: ClusterConfig,
        clock: Arc<dyn Clock>,
        fatal: Fatal,
    ) -> Result<Self, StartError> {
        start::start(config, Some(listener), clock, fatal).await.map(Self)
    }

    /// How far this node is, now and whenever that changes.
    #[must_use]
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.0.phase.subscribe()
    }

    /// This node's id: drawn when its data directory was made.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.data.node()
    }

    /// Where this node is reached.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.0.addresses.clone()
    }

    /// Subscribes to the notices of all owners to lease holders; `None` until this node is a member.
    #[must_use]
    pub fn notices(&self) -> Option<tokio::sync::broadcast::Receiver<leasehold_lease::recall::Notice>> {
        Some(self.0.part.get()?.router.notices())
    }

    /// How counters are spread over shards; `None` while that isn't known here.
    #[must_use]
    pub fn shards(&self) -> Option<Shards> {
        self.0.part.get()?.router.shards()
    }

    /// Whether this node answers for a shard itself now.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.0.part.get().is_some_and(|part| part.router.leads(shard))
    }

    /// Whether the counter's shard is at home in this node's region, or has no home.
    #[must_use]
    pub fn is_home(&self, key: Key) -> bool {
        self.0.part.get().is_some_and(|part| part.router.is_home(key))
    }

    /// The node that leads a shard, as far as is known here: a hint.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.0.part.get()?.router.leader(shard)
    }

    /// What the replicas here hold.
    #[must_use]
    pub fn holdings(&self) -> Holdings {
        self.0.part.get().map(Part::holdings).unwrap_or_default()
    }

    /// What was counted on the way of asks since the start.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.0.part.get().map(|part| part.router.counts()).unwrap_or_default()
    }

    /// How long entries of shards led here took from their proposal until they were applied.
    #[must_use]
    pub fn commit_times(&self) -> Option<TimesTaken> {
        self.0.part.get().map(|part| part.router.commit_times())
    }

    /// What was written to peers since the start.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.0.transport.traffic()
    }

    /// How long a message to each node that is connected takes there and back, smoothed.
    #[must_use]
    pub fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        self.0.transport.round_trips()
    }

    /// What gossip sent, heard and dropped since the start.
    #[must_use]
    pub fn gossip_counts(&self) -> leasehold_gossip::Counts {
        self.0.whereabouts.counts()
    }

    /// Tells what happens around this node from now on; who is far behind misses the oldest.
    #[must_use]
    pub fn happenings(&self) -> broadcast::Receiver<Happening> {
        self.0.happenings.subscribe()
    }

    /// Whether this node was decommissioned and holds nothing any more: it has to end. Told once.
    #[must_use]
    pub fn left(&self) -> watch::Receiver<bool> {
        self.0.left.subscribe()
    }

    /// What is worth an operator's look on this node now.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        self.0.warnings.now()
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

    /// Why clients should rather ask another node.
    ///
    /// # Errors
    /// The reason, in words.
    pub fn health(&self) -> Result<(), String> {
        self.0.health()
    }

    /// Tells the others by which rules this node decides.
    pub fn set_rules(&self, version: RulesVersion) {
        self.0.whereabouts.set_rules(version);
    }

    /// Puts an archive of the whole cluster together, as fast as it is read.
    ///
    /// # Errors
    /// [`SaveError`], before anything is told; what goes wrong later ends the stream.
    pub fn archive(&self) -> Result<ArchiveStream, SaveError> {
        let part = self.0.part().map_err(|_| SaveError::Forming)?;
        part.coordinator.archive(self.0.clock.wall())
    }

    /// Has a question of other nodes answered, from what bytes ask to what bytes say; `None`: it isn't understood.
    pub fn answer_members(
        &self,
        question: Question,
        answer: impl Fn(Bytes) -> Option<Bytes> + Send + Sync + 'static,
    ) {
        questions::answer(&self.0.transport, question, answer);
    }

    /// The leases of the shards that this node leads in numbers, a shard each.
    #[must_use]
    pub fn lease_numbers(&self) -> Vec<(ShardId, LeaseNumbers)> {
        self.0.part.get().map(Part::lease_numbers).unwrap_or_default()
    }
}

/// When what a member does all the time is done; a beat that is late isn't made up for.
fn each_second() -> Interval {
    let mut tick = interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

impl Inner {
    /// Has work done beside serving until the node stops, which waits for its end.
    fn spawn_until_stopped(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        leasehold_task::spawn_tracked(&self.tasks, async move {
            stop.run_until_cancelled(work).await;
        });
    }

    fn part(&self) -> Result<&Part, Unanswered> {
        if self.stop.is_cancelled() {
            return Err(Unanswered::Stopping);
        }
        self.part.get().ok_or(Unanswered::Forming)
    }

    fn health(&self) -> Result<(), String> {
        if self.stop.is_cancelled() {
            return Err("the node is stopping".to_owned());
        }
        if self.fatal.told.load(Ordering::SeqCst) {
            return Err("the node can't go on".to_owned());
        }
        if let Some(why) = self.part.get().and_then(|part| replicas::rebuilding(&part.runner)) {
            return Err(why);
        }
        if let Phase::Waiting(why) = &*self.phase.borrow() {
            return Err(why.clone());
        }
        if *self.log.full().borrow() {
            return Err("the disk is full: free space for the log, nothing else is needed".to_owned());
        }
        if self.drained.load(Ordering::SeqCst) {
            return Err(
                "the node is drained: it leads nothing; end it with `leasehold members activate`, or \
                        restart the node"
                    .to_owned(),
            );
        }
        self.vitals.check(self.clock.boot(), || contact::reaches_region(self))
    }

    async fn shutdown(&self) {
        self.stop.cancel();
        self.phase.send_replace(Phase::Waiting("the node is stopping".to_owned()));
        let forming = self.forming.lock().take();
        if let Some(forming) = forming {
            // It ends between two steps, so that nothing is half begun.
            let _ = timeout(END_MAX, forming).await;
        }
        if let Some(part) = self.part.get() {
            part.router.leaders().close_all().await;
            part.router.stop();
            if *self.log.full().borrow() {
                // Replicas would wait for room that nobody makes.
                self.close_log().await;
            }
            if timeout(END_MAX, part.runner.shutdown()).await.is_err() {
                tracing::warn!("some replicas didn't stop in time");
            }
        }
        self.whereabouts.shutdown().await;
        self.transport.shutdown();
        self.tasks.close();
        if timeout(END_MAX, self.tasks.wait()).await.is_err() {
            tracing::warn!("some of the node's work didn't end in time");
        }
        self.close_log().await;
        self.data.close();
    }

    /// Ends as a killed process does: nobody is told, nothing is finished.
    #[cfg(test)]
    async fn kill(&self) {
        let forming = self.forming.lock().take();
        if let Some(forming) = forming {
            forming.abort();
        }
        self.transport.shutdown();
        if let Some(part) = self.part.get() {
            part.router.stop();
        }
        self.whereabouts.fall_silent();
        self.shutdown().await;
    }

    async fn close_log(&self) {
        let log = self.log.clone();
        // It fails only when the runtime ends, and the log with it.
        let _ = leasehold_task::spawn_blocking(move || log.close()).await;
    }
}

impl Part {
    fn holdings(&self) -> Holdings {
        let held = |machine: &ShardMachine| (machine.shard.keys(), machine.shard.evicted());
        let held = self.runner.groups().into_iter().filter_map(|group| self.runner.with_machine(group, held));
        held.fold(Holdings::default(), |sum, (keys, evicted)| Holdings {
            keys: sum.keys.saturating_add(u64::try_from(keys).unwrap_or(u64::MAX)),
            evicted: sum.evicted.saturating_add(evicted),
        })
    }

    fn lease_numbers(&self) -> Vec<(ShardId, LeaseNumbers)> {
        let led = self.runner.groups().into_iter().filter(|group| self.runner.is_leader(*group));
        let numbers = led.filter_map(|group| {
            let numbers = |machine: &ShardMachine| machine.shard.lease_numbers();
            Some((group.shard()?, self.runner.with_machine(group, numbers)?))
        });
        numbers.collect()
    }
}

#[cfg(test)]
mod tests;
