//! Runs the Raft groups of a node over one log and one transport, with a state machine per group.
//!
//! Invariant: a successful proposal is durable on a majority and applied locally. An error says whether it may still
//! commit. A failed replica terminates the process through [`RunnerConfig::on_fatal`].
//!
//! openraft does the replication. This crate adds pre-votes ([`crate::election`]), the leader lease,
//! storage and networking.

mod bootstrap;
mod campaign;
mod compaction;
mod corruption;
mod driver;
mod error;
mod group;
mod handover;
mod leader_lease;
mod members;
mod messages;
mod network;
mod receive;
mod recovery;
mod serve;
mod snapshots;
mod state;
mod status;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use leasehold_model::{Nanos, NodeId, Stamp};
use parking_lot::RwLock;
use tokio::sync::{Notify, Semaphore, broadcast, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::clock;
use crate::election::Timing;
use crate::log::{self, Change, Log};
use crate::machine::{Answer, Machine};
use crate::transport::Transport;
use crate::types::{GroupId, Proposal};
use group::{Group, IfEmpty};
use snapshots::{remove_dir_gradually, sync_dir};

// `store_founded` is a former name.
pub use bootstrap::{store_initial_replica, store_initial_replica as store_founded};
pub use corruption::Comparison;
pub use error::{CreateError, MemberError, ProposeError, TransferError};

pub use crate::renamed::in_runner::*;

/// The longest proposal, in bytes. It fits into one message to a follower, with others before it.
pub const PROPOSAL_BYTES_MAX: usize = 4 << 20;
/// Proposals are refused as overloaded at this many unapplied entries. Otherwise the log would keep growing without a
/// quorum.
const UNAPPLIED_MAX: u64 = 8192;
/// The event buffer. A subscriber that lags further misses the oldest events.
const EVENTS_MAX: usize = 4096;
/// Snapshots that a node writes at a time; other groups wait. Each takes a core, and memory for what changes meanwhile.
const SNAPSHOTS_MAX: usize = 1;
/// Marks the directory of a group that is being removed.
const REMOVED: &str = "removed";

/// Called once with the reason when a replica fails. It must terminate the process.
pub type OnFatal = Arc<dyn Fn(GroupId, &str) + Send + Sync>;
/// Creates a group's empty state machine.
pub type MachineFactory = Arc<dyn Fn(GroupId) -> Box<dyn Machine> + Send + Sync>;

/// The configuration of a [`Runner`].
#[derive(Clone)]
pub struct RunnerConfig {
    /// This node.
    pub node: NodeId,
    /// A directory for the groups: a folder each, with its snapshots.
    pub dir: PathBuf,
    /// Heartbeats, leases and elections. The same on every node.
    pub timing: Timing,
    /// The same for the control group, whose voters may be far from each other; with the same heartbeat.
    pub control_timing: Timing,
    /// A snapshot is taken after about this many entries, or sooner if they take more bytes than the last
    /// snapshot and 4 MiB.
    pub snapshot_every: u64,
    /// Entries that are kept although a snapshot has them: a follower that misses no more than these needs no snapshot.
    /// Fewer are kept if they take more than half of the bytes that cause a snapshot.
    pub keep_entries: u64,
    /// Seeds the election timeouts.
    pub seed: u64,
    /// Ends the process.
    pub on_fatal: OnFatal,
}

impl RunnerConfig {
    /// The defaults for a node.
    #[must_use]
    pub fn new(node: NodeId, dir: PathBuf, seed: u64, on_fatal: OnFatal) -> Self {
        Self {
            node,
            dir,
            timing: Timing::default(),
            control_timing: Timing::default(),
            snapshot_every: 20_000,
            keep_entries: 5_000,
            seed,
            on_fatal,
        }
    }

    fn timing_of(&self, group: GroupId) -> Timing {
        if group == GroupId::CONTROL { self.control_timing } else { self.timing }
    }

    fn group_dir(&self, group: GroupId) -> PathBuf {
        self.dir.join(group.to_string())
    }
}

impl fmt::Debug for RunnerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunnerConfig")
            .field("node", &self.node)
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

/// Who leads a group, as one replica knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The newest term the replica knows.
    pub term: u64,
    /// Who leads in it.
    pub leader: Option<NodeId>,
    /// This replica leads, and has applied all entries that were acknowledged before its term.
    pub serving: bool,
}

/// A change of [`Leadership`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipEvent {
    /// The group.
    pub group: GroupId,
    /// The new state.
    pub now: Leadership,
}

/// A shared handle to the Raft groups of a node.
#[derive(Clone)]
pub struct Runner(Arc<Inner>);

struct Inner {
    config: RunnerConfig,
    log: Log,
    /// The log had no group at the start, so there is nothing to recover.
    began_empty: bool,
    machines: MachineFactory,
    transport: Transport,
    groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// Held while a group is added or removed.
    add_remove_lock: tokio::sync::Mutex<()>,
    /// Wakes the `driver`, the task that times heartbeats and elections: a group or its leadership has changed.
    wake_driver: Notify,
    /// When the driver sends the next heartbeats.
    next_heartbeat: AtomicU64,
    /// See [`Runner::enable_early_appends`].
    has_early_appends: Arc<AtomicBool>,
    events: broadcast::Sender<LeadershipEvent>,
    snapshot_permits: Arc<Semaphore>,
    stop: CancellationToken,
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").field("config", &self.0.config).finish_non_exhaustive()
    }
}

impl Runner {
    /// Starts all stored replicas, which run until [`Self::shutdown`]. The caller remains responsible for closing the
    /// log and the transport.
    ///
    /// # Errors
    /// If the timeouts are invalid, or a replica can't be loaded.
    pub async fn open(
        config: RunnerConfig,
        log: Log,
        transport: Transport,
        machines: MachineFactory,
    ) -> Result<Self, CreateError> {
        config.timing.check().map_err(CreateError::Timing)?;
        config.control_timing.check().map_err(CreateError::Timing)?;
        let inner = Arc::new(Inner {
            config,
            began_empty: log.groups().is_empty(),
            log,
            machines,
            transport: transport.clone(),
            groups: RwLock::default(),
            add_remove_lock: tokio::sync::Mutex::default(),
            wake_driver: Notify::new(),
            next_heartbeat: AtomicU64::new(0),
            has_early_appends: Arc::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
            snapshot_permits: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            stop: CancellationToken::new(),
        });
        match inner.finish_removals().await {
            // The next group that is added or removed finishes them.
            Err(error) if log::is_full(&error) => {
                tracing::warn!(%error, "a removed group is still in the log")
            }
            finished => finished?,
        }
        // Registered first, so that peers learn what the log holds while snapshots load.
        serve::register_recovery(&transport, &inner);
        for group in inner.stored_groups()? {
            inner.start(group, IfEmpty::Join).await?;
        }
        serve::register(&transport, &inner);
        let (driven, stop) = (Arc::clone(&inner), inner.stop.clone());
        leasehold_task::spawn(async move { stop.run_until_cancelled(driver::drive(driven)).await });
        // A log that has lost synced writes stays flagged until its replicas are rebuilt from their peers.
        leasehold_task::spawn(
            inner
                .stop
                .clone()
                .run_until_cancelled_owned(recovery::clear_lost_writes_when_rebuilt(Arc::clone(&inner))),
        );
        Ok(Self(inner))
    }

    /// Bootstraps a group. Every initial voter calls this with the same `voters`. If the node has stored state for the
    /// group, it starts from that instead.
    ///
    /// # Errors
    /// See [`CreateError`].
    pub async fn create_group(&self, group: GroupId, voters: &BTreeSet<NodeId>) -> Result<(), CreateError> {
        if !voters.contains(&self.0.config.node) {
            // A founder is an initial voter.
            return Err(CreateError::NotFounder);
        }
        let voters = voters.iter().map(|node| node.0).collect();
        self.0.add(group, IfEmpty::Bootstrap(&voters)).await
    }

    /// Bootstraps a lost group again with this node as its only voter, even if the node once had a replica of it. The caller
    /// must ensure that no other replica is left.
    ///
    /// # Errors
    /// See [`CreateError`].
    pub async fn recreate_group(&self, group: GroupId) -> Result<(), CreateError> {
        self.0.add(group, IfEmpty::Recreate).await
    }

    /// Starts an empty replica, which waits for a leader to [make it a learner](Self::add_learner).
    ///
    /// # Errors
    /// See [`CreateError`].
    pub async fn join_group(&self, group: GroupId) -> Result<(), CreateError> {
        self.0.add(group, IfEmpty::Join).await
    }

    /// Stops a replica and deletes all its data except its vote. The caller must ensure that this node is no longer a
    /// member.
    ///
    /// # Errors
    /// When the disk fails; the removal is finished at the next start. A group that isn't here is fine.
    pub async fn remove_group(&self, group: GroupId) -> io::Result<()> {
        let _locked = self.0.add_remove_lock.lock().await;
        self.0.remove(group).await
    }

    /// Proposes an entry to a group that this node leads, and returns the machine's answer.
    ///
    /// # Errors
    /// See [`ProposeError`]: after [`ProposeError::Unknown`] only the same request id may be tried again.
    pub async fn propose(
        &self,
        group: GroupId,
        entry: Bytes,
        deadline: Instant,
    ) -> Result<Answer, ProposeError> {
        let group = self.0.group(group).ok_or(ProposeError::NoGroup)?;
        if entry.len() > PROPOSAL_BYTES_MAX {
            return Err(ProposeError::TooLarge);
        }
        // Take the permit first: a handover stops serving, then waits for all permits.
        let permit = group.proposal_permits.try_acquire();
        if !group.serves(clock::now()) {
            return Err(ProposeError::NotLeader { hint: group.leader_hint() });
        }
        if permit.is_err() || group.unapplied() >= UNAPPLIED_MAX {
            return Err(ProposeError::Overloaded);
        }
        match timeout_at(deadline, group.raft.client_write(Proposal(entry))).await {
            Ok(Ok(written)) => Ok(written.data.0),
            // Even after an error from openraft, the next leader may commit the entry.
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown { hint: group.leader() }),
        }
    }

    /// Reads a group's applied state. `None` if there is no local replica or its machine is not an `M`. The state can
    /// be stale unless [`Self::is_leader`] holds.
    pub fn with_machine<M: Machine, T>(&self, group: GroupId, read: impl FnOnce(&M) -> T) -> Option<T> {
        let group = self.0.group(group)?;
        group.machine.read(|state| {
            let machine: &dyn Any = state.machine.as_ref();
            machine.downcast_ref::<M>().map(read)
        })
    }

    /// Whether this node serves the group now: it leads, holds the leader lease, and has applied all
    /// acknowledged entries.
    #[must_use]
    pub fn is_leader(&self, group: GroupId) -> bool {
        self.0
            .groups
            .read()
            .get(&group)
            .is_some_and(|group| group.term_led().is_some() && group.serves(clock::now()))
    }

    /// The term in which this node leads the group and has applied all acknowledged entries, with or without
    /// a lease.
    #[must_use]
    pub fn term_led(&self, group: GroupId) -> Option<u64> {
        self.0.groups.read().get(&group)?.term_led()
    }

    /// Whether this node serves the group, or is in contact with its leader.
    #[must_use]
    pub fn has_live_leader(&self, group: GroupId) -> bool {
        self.0.groups.read().get(&group).is_some_and(|group| group.has_live_leader(clock::now()))
    }

    /// Who leads a group, as far as this node knows. Without a quorum there is no election, so it stays the last leader.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.0.groups.read().get(&group)?.leader()
    }

    /// Who leads a group, now and whenever it changes. The lease isn't part of it: see [`Self::is_leader`].
    #[must_use]
    pub fn leadership(&self, group: GroupId) -> Option<watch::Receiver<Leadership>> {
        Some(self.0.groups.read().get(&group)?.leadership.subscribe())
    }

    /// Changes of leadership in all groups, from now on.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<LeadershipEvent> {
        self.0.events.subscribe()
    }

    /// Sets whether this node is the group's preferred leader, which campaigns first when the leader fails.
    pub fn prefer(&self, group: GroupId, preferred: bool) {
        if let Some(group) = self.0.group(group) {
            group.election.lock().prefer(preferred, clock::now());
            self.0.wake_driver.notify_one();
        }
    }

    /// Lets shards send an entry to their followers while the leader writes it, so that a commit takes one disk sync
    /// instead of two. A resignation is then sent early too. Call it only once no older release can start on this log: that would resume its term after a
    /// crash, and reuse the entry's id.
    pub fn enable_early_appends(&self) {
        self.0.has_early_appends.store(true, Ordering::Relaxed);
    }

    /// Whether recent log writes have waited for CPU, so that optional entries would delay the others.
    #[must_use]
    pub fn is_cpu_scarce(&self) -> bool {
        self.0.log.is_cpu_scarce()
    }

    /// The time until the heartbeats of all groups. A shard that has just sent an entry skips its own.
    #[must_use]
    pub fn until_heartbeat(&self) -> Nanos {
        Stamp(self.0.next_heartbeat.load(Ordering::Relaxed)).since(clock::now())
    }

    /// The groups that have a replica here.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.0.groups.read().keys().copied().collect()
    }

    /// Stops all replicas. Others elect among themselves; to have them do so without a pause, [resign](Self::resign) first.
    pub async fn shutdown(&self) {
        let _locked = self.0.add_remove_lock.lock().await;
        self.0.stop.cancel();
        let groups = std::mem::take(&mut *self.0.groups.write());
        for group in groups.into_values() {
            group.stop().await;
        }
    }
}

impl Inner {
    fn group(&self, group: GroupId) -> Option<Arc<Group>> {
        self.groups.read().get(&group).map(Arc::clone)
    }

    fn groups(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().map(Arc::clone).collect()
    }

    async fn add(self: &Arc<Self>, group: GroupId, if_empty: IfEmpty<'_>) -> Result<(), CreateError> {
        let _locked = self.add_remove_lock.lock().await;
        if self.groups.read().contains_key(&group) {
            return Err(CreateError::Exists);
        }
        self.create(group, if_empty).await
    }

    /// The caller holds `add_remove_lock`.
    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let Some(removed) = self.groups.write().remove(&group) else { return Ok(()) };
        removed.stop().await;
        let (from, to) = (self.config.group_dir(group), self.config.dir.join(format!("{group}.{REMOVED}")));
        self.change_files(move || fs::rename(from, to)).await?;
        self.finish_removals().await?;
        // Its tasks have usually ended by now, so this frees its state.
        blocking(move || drop(removed)).await.map_err(io::Error::other)
    }

    /// Makes a durable change to the groups' directory, on a blocking thread.
    async fn change_files(&self, change: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let dir = self.config.dir.clone();
        blocking(move || change().and_then(|()| sync_dir(&dir))).await.map_err(io::Error::other)?
    }

    /// The caller holds `add_remove_lock`.
    async fn create(self: &Arc<Self>, group: GroupId, if_empty: IfEmpty<'_>) -> Result<(), CreateError> {
        // An unfinished removal of this group would later clear the new replica's log.
        self.finish_removals().await?;
        let dir = self.config.group_dir(group);
        self.change_files(move || fs::create_dir_all(dir)).await?;
        self.start(group, if_empty).await
    }

    /// Boxed, so that openraft is compiled in this crate. An `async fn` is compiled again in every crate that awaits it.
    #[inline(never)]
    fn start<'a>(
        self: &'a Arc<Self>,
        id: GroupId,
        if_empty: IfEmpty<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<(), CreateError>> + Send + 'a>> {
        Box::pin(self.start_and_watch(id, if_empty))
    }

    async fn start_and_watch(
        self: &Arc<Self>,
        id: GroupId,
        if_empty: IfEmpty<'_>,
    ) -> Result<(), CreateError> {
        let group = Group::start(id, if_empty, self).await?;
        self.groups.write().insert(id, Arc::clone(&group));
        let (inner, recovering) = (Arc::clone(self), Arc::clone(&group));
        leasehold_task::spawn(group.stopped.clone().run_until_cancelled_owned(async move {
            if let Err(error) = recovery::recover(&inner, &recovering).await {
                (inner.config.on_fatal)(id, &format!("a loss of data can't be recorded: {error}"));
            }
        }));
        let inner = Arc::clone(self);
        leasehold_task::spawn(async move {
            let on_change = |now| {
                tracing::debug!(group = id.0, ?now, "leadership");
                // There may be no subscriber.
                let _ = inner.events.send(LeadershipEvent { group: id, now });
                inner.wake_driver.notify_one();
            };
            if let Err(reason) = group.watch(on_change).await {
                // A node that stops on a full disk closes the log first, to end the writes that wait for space.
                if inner.log.is_closed() {
                    tracing::debug!(group = id.0, reason, "the replica stopped with the log");
                } else {
                    tracing::error!(group = id.0, reason, "the replica can't go on");
                }
                (inner.config.on_fatal)(id, &reason);
            }
        });
        self.wake_driver.notify_one();
        Ok(())
    }

    fn stored_groups(&self) -> io::Result<Vec<GroupId>> {
        fs::create_dir_all(&self.config.dir)?;
        let mut groups = Vec::new();
        for entry in fs::read_dir(&self.config.dir)? {
            groups.extend(entry?.file_name().to_str().and_then(|name| name.parse().ok()).map(GroupId));
        }
        groups.sort_unstable();
        Ok(groups)
    }

    /// Removes what is left of groups whose removal has begun.
    async fn finish_removals(&self) -> io::Result<()> {
        fs::create_dir_all(&self.config.dir)?;
        let mut removed = Vec::new();
        for entry in fs::read_dir(&self.config.dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let group =
                name.to_str().and_then(|name| name.strip_suffix(REMOVED)?.strip_suffix('.')?.parse().ok());
            if let Some(group) = group.map(GroupId) {
                self.log.write(group, Change::Clear).await.map_err(|error| {
                    let is_full = error == log::WriteError::Full;
                    io::Error::new(
                        if is_full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other },
                        error,
                    )
                })?;
                removed.push(entry.path());
            }
        }
        self.change_files(move || removed.iter().try_for_each(|dir| remove_dir_gradually(dir))).await
    }
}

#[cfg(test)]
mod tests;
