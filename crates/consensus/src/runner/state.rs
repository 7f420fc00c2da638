//! Adapts a group's [`Machine`] to openraft.
//!
//! Invariant: the machine, the last entry applied to it and the membership change together, under one lock. The machine is
//! in memory; what survives a restart is the newest snapshot and the log after it. Snapshots are encoded and decoded
//! outside the lock, on blocking threads.
//!
//! openraft gets only the path of a snapshot's file. A *draft* is an unfinished file.

use std::io::{self, Cursor, Write};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_model::Nanos;
use openraft::metrics::RaftServerMetrics;
use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, EmptyNode, Entry, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot,
    SnapshotMeta, StorageError, StorageIOError, StoredMembership,
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::compaction::CompactionSizes;
use super::snapshots::{SnapshotDir, SnapshotFile, snapshot_from_path, snapshot_path};
use crate::blocking::blocking;
use crate::clock;
use crate::log::openraft_store::StoredSnapshot;
use crate::log::{arrivals::ArrivalTimes, codec, is_full};
use crate::machine::{Arrival, Machine, MachineError, View};
use crate::types::{Applied, RaftTypes};

/// A replay yields after this many entries, or this long, so that it delays neither heartbeats nor checks.
const APPLIED_AT_ONCE: usize = 64;
const APPLIED_FOR: Nanos = Nanos(500_000);
/// A learner sleeps instead, which keeps it to about a quarter of a core. No check waits for it.
const LEARNER_PAUSE: Duration = Duration::from_millis(1);

/// How often to retry a snapshot on a full disk.
const DISK_FULL_RETRY: Duration = Duration::from_millis(250);

type StorageFailure = StorageError<u64>;
type Meta = SnapshotMeta<u64, EmptyNode>;

/// The state that readers share with openraft.
pub(super) struct State {
    pub(super) machine: Box<dyn Machine>,
    pub(super) applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, EmptyNode>,
    /// The index at which the state hash is wanted.
    hash_request: Option<(u64, oneshot::Sender<DeferredHash>)>,
}

/// Clones share state.
#[derive(Clone)]
pub(super) struct StateMachine {
    state: Arc<Mutex<State>>,
    snapshots: SnapshotDir,
    /// The term of the last entry that was applied: a leader serves when this is its own.
    applied_term: Arc<watch::Sender<u64>>,
    stored_snapshot: Arc<watch::Sender<StoredSnapshot>>,
    /// When this replica received each unapplied entry.
    arrival_times: ArrivalTimes,
    /// The sizes of the log and the last snapshot, which trigger compaction.
    sizes: Arc<CompactionSizes>,
    /// Shared by the groups of a node.
    snapshot_permits: Arc<Semaphore>,
    /// Has the replica's role. Unset during the replay at startup.
    server_metrics: Arc<OnceLock<watch::Receiver<RaftServerMetrics<u64, EmptyNode>>>>,
    stopped: CancellationToken,
}

/// An applied entry, and what computes the hash of the state after it outside the lock.
pub(super) type DeferredHash = (LogId<u64>, Box<dyn FnOnce() -> u64 + Send>);

/// Writes the state that was captured.
pub(super) type Encode = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()>>;

impl State {
    /// Captures the state, to be written after the lock is released. If the machine offers a [`View`], a cheap
    /// frozen copy of its state, `write` encodes that later. Otherwise the state is encoded now.
    pub(super) fn capture(&self, write: fn(&dyn View, &mut dyn Write) -> io::Result<()>) -> Encode {
        if let Some(view) = self.machine.view() {
            return Box::new(move |out| write(&*view, out));
        }
        let bytes = self.machine.snapshot();
        Box::new(move |out| out.write_all(&bytes))
    }

    fn deliver_hash(&mut self) {
        let Some(applied) = self.applied else { return };
        let due = self.hash_request.take_if(|(index, _)| *index <= applied.index);
        let Some((_, waiting)) = due.filter(|(index, _)| *index == applied.index) else { return };
        let view = self.machine.view().ok_or_else(|| self.machine.state_hash());
        // The receiver may have timed out.
        let _ = waiting.send((applied, Box::new(|| view.map_or_else(|hash| hash, |view| view.state_hash()))));
    }

    fn snapshot_meta(&self) -> Meta {
        let snapshot_id = self.applied.map_or_else(String::new, |at| {
            format!("{}-{}-{}", at.leader_id.term, at.leader_id.node_id, at.index)
        });
        Meta { last_log_id: self.applied, last_membership: self.membership.clone(), snapshot_id }
    }
}

impl StateMachine {
    /// Restores `machine` from the newest snapshot, if there is one. Blocks.
    pub(super) fn open(
        machine: Box<dyn Machine>,
        snapshots: SnapshotDir,
        arrival_times: ArrivalTimes,
        snapshot_permits: Arc<Semaphore>,
    ) -> io::Result<Self> {
        let opened = Self {
            state: Arc::new(Mutex::new(State {
                machine,
                applied: None,
                membership: StoredMembership::default(),
                hash_request: None,
            })),
            snapshots,
            applied_term: Arc::default(),
            stored_snapshot: Arc::default(),
            arrival_times,
            sizes: Arc::default(),
            snapshot_permits,
            server_metrics: Arc::default(),
            stopped: CancellationToken::new(),
        };
        opened.snapshots.remove_drafts()?;
        if let Some(stored) = opened.snapshots.newest()? {
            opened.note_stored(&stored.meta);
            opened.load(stored)?;
        }
        Ok(opened)
    }

    pub(super) fn watch_role(&self, metrics: watch::Receiver<RaftServerMetrics<u64, EmptyNode>>) {
        self.server_metrics.get_or_init(|| metrics);
    }

    /// Lets other tasks run during a replay.
    async fn pause(&self) {
        if self.server_metrics.get().is_some_and(|metrics| metrics.borrow().state.is_learner()) {
            sleep(LEARNER_PAUSE).await;
        } else {
            tokio::task::yield_now().await;
        }
    }

    /// Gives up a snapshot that is waiting for its turn or for disk space.
    pub(super) fn stop(&self) {
        self.stopped.cancel();
    }

    pub(super) const fn snapshots(&self) -> &SnapshotDir {
        &self.snapshots
    }

    pub(super) fn sizes(&self) -> &CompactionSizes {
        &self.sizes
    }

    /// Reads the state between two entries.
    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.lock())
    }

    /// Captures the state right after the entry at `index`. Fails if the machine is past it, or on a later request.
    pub(super) fn hash_after(&self, index: u64) -> oneshot::Receiver<DeferredHash> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        state.hash_request = Some((index, sender));
        state.deliver_hash();
        receiver
    }

    /// Changes the state without a log entry.
    #[cfg(test)]
    pub(super) fn corrupt(&self, entry: &[u8]) {
        self.state.lock().machine.apply(entry, Arrival::default()).unwrap();
    }

    pub(super) fn applied_term(&self) -> watch::Receiver<u64> {
        self.applied_term.subscribe()
    }

    pub(super) fn stored_snapshot(&self) -> watch::Receiver<StoredSnapshot> {
        self.stored_snapshot.subscribe()
    }

    fn note_stored(&self, meta: &Meta) {
        let new = meta.last_log_id.map_or(StoredSnapshot::None, |last| StoredSnapshot::UpTo(last.index));
        self.stored_snapshot.send_modify(|stored| *stored = new.max(stored.clone()));
    }

    /// Also ends the wait of a purge, because the machine installs no snapshot after a failure.
    fn failure(&self, error: StorageIOError<u64>) -> StorageFailure {
        self.stored_snapshot.send_replace(StoredSnapshot::Failed(error.to_string().into()));
        error.into()
    }

    fn apply_one(&self, entry: Entry<RaftTypes>) -> Result<Applied, MachineError> {
        let age = self.arrival_times.take(codec::entry_id(entry.log_id), clock::now());
        let arrival = Arrival { age: age.unwrap_or(Nanos::ZERO) };
        let mut state = self.state.lock();
        let answer = match entry.payload {
            EntryPayload::Blank => Applied::default(),
            EntryPayload::Normal(proposal) => {
                self.sizes.add_log_bytes(proposal.0.len());
                Applied(state.machine.apply(&proposal.0, arrival)?)
            }
            EntryPayload::Membership(membership) => {
                state.membership = StoredMembership::new(Some(entry.log_id), membership);
                Applied::default()
            }
        };
        // An entry that wasn't applied must be in no snapshot either.
        state.applied = Some(entry.log_id);
        state.deliver_hash();
        Ok(answer)
    }

    /// Captures the state and makes it durable. Blocks.
    fn store(&self) -> io::Result<Snapshot<RaftTypes>> {
        let (meta, encode) = self.read(|state| {
            self.sizes.reset_log_bytes();
            // Nobody waits for this snapshot, so the view may encode slowly and leave the CPU to requests.
            (state.snapshot_meta(), state.capture(|view, out| view.write_in_background(out)))
        });
        let (path, len) = self.snapshots.write(&meta, encode)?;
        self.sizes.set_snapshot_bytes(len);
        self.note_stored(&meta);
        Ok(snapshot_from_path(meta, path))
    }

    /// Makes a received snapshot the newest, and loads it. Blocks.
    fn install(&self, received: PathBuf) -> io::Result<()> {
        let stored = SnapshotFile::open(received.clone())?;
        self.snapshots.publish(&received, &stored.meta)?;
        self.note_stored(&stored.meta);
        self.load(stored)
    }

    /// Replaces the state. Blocks.
    fn load(&self, mut stored: SnapshotFile) -> io::Result<()> {
        let (decode, len) = (self.read(|state| state.machine.decoder()), stored.len);
        let decoded = decode(&mut stored, len);
        // Damage explains a failure to decode, so it is reported first.
        stored.verify()?;
        let mut decoded = decoded.map_err(io::Error::other)?;
        let mut state = self.state.lock();
        state.machine.install(&mut decoded).map_err(io::Error::other)?;
        state.applied = stored.meta.last_log_id;
        state.membership = stored.meta.last_membership;
        drop(state);
        self.sizes.reset_log_bytes();
        self.sizes.set_snapshot_bytes(len);
        self.publish_term(stored.meta.last_log_id);
        Ok(())
    }

    fn publish_term(&self, applied: Option<LogId<u64>>) {
        let term = applied.map_or(0, |applied| applied.leader_id.term);
        self.applied_term.send_if_modified(|published| std::mem::replace(published, term) != term);
    }
}

impl RaftStateMachine<RaftTypes> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>), StorageFailure> {
        let state = self.state.lock();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Applied>, StorageFailure>
    where
        I: IntoIterator<Item = Entry<RaftTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let _on_panic = scopeguard::guard(&self.stored_snapshot, |stored| {
            if std::thread::panicking() {
                stored.send_replace(StoredSnapshot::Failed("the state machine panicked".into()));
            }
        });
        let mut answers = Vec::new();
        let (mut last, mut resumed) = (None, clock::now());
        for (applied, entry) in entries.into_iter().enumerate() {
            if applied > 0
                && (applied.is_multiple_of(APPLIED_AT_ONCE) || clock::now().since(resumed) >= APPLIED_FOR)
            {
                self.pause().await;
                resumed = clock::now();
            }
            let id = entry.log_id;
            let answer = self.apply_one(entry);
            answers.push(
                answer.map_err(|error| self.failure(StorageIOError::apply(id, AnyError::new(&error))))?,
            );
            last = Some(id);
        }
        if last.is_some() {
            self.publish_term(last);
        }
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageFailure> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &Meta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageFailure> {
        let machine = self.clone();
        let installed =
            blocking(move || machine.install(snapshot_path(*snapshot))).await.unwrap_or_else(panicked);
        installed.map_err(|error| {
            self.failure(StorageIOError::read_snapshot(Some(meta.signature()), AnyError::new(&error)))
        })
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<RaftTypes>>, StorageFailure> {
        let snapshots = self.snapshots.clone();
        let read = blocking(move || snapshots.newest()).await.unwrap_or_else(panicked);
        let stored =
            read.map_err(|error| self.failure(StorageIOError::read_snapshot(None, AnyError::new(&error))))?;
        Ok(stored.map(SnapshotFile::into_raft_snapshot))
    }
}

impl RaftSnapshotBuilder<RaftTypes> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<RaftTypes>, StorageFailure> {
        let stored = self.stopped.run_until_cancelled(self.store_in_turn()).await;
        let stored = stored.unwrap_or_else(|| Err(io::Error::other("the replica has stopped")));
        stored.map_err(|error| StorageIOError::write_snapshot(None, AnyError::new(&error)).into())
    }
}

impl StateMachine {
    /// On a full disk it waits for space, as the log does.
    async fn store_in_turn(&self) -> io::Result<Snapshot<RaftTypes>> {
        let mut warned = false;
        loop {
            let permit = self.snapshot_permits.acquire().await.map_err(io::Error::other)?;
            let machine = self.clone();
            let stored = blocking(move || machine.store()).await.unwrap_or_else(panicked);
            drop(permit);
            match stored {
                Err(error) if is_full(&error) => {
                    if !std::mem::replace(&mut warned, true) {
                        tracing::warn!(%error, "no room for a snapshot: it is written when there is some");
                    }
                    sleep(DISK_FULL_RETRY).await;
                }
                stored => return stored,
            }
        }
    }
}

fn panicked<T>(error: tokio::task::JoinError) -> io::Result<T> {
    Err(io::Error::other(error))
}

#[cfg(test)]
mod tests;
