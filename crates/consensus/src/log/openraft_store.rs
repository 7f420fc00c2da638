//! Adapts one group's part of the log to openraft's storage traits.
//!
//! Invariant: a call returns only when its change is durable, so a group's votes and entries are never reordered. Only the
//! mark that a stored vote has won may wait for the next append. On a full disk, writes wait for space; the group is
//! unavailable but readable. Any other failure has already been reported through `on_fatal`, and stops openraft.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{
    AnyError, EntryPayload, ErrorSubject, ErrorVerb, LeaderId, LogId, OptionalSend, RaftLogReader,
    StorageError, StorageIOError,
};
use tokio::sync::watch;

use super::arrivals::ArrivalTimes;
use super::{Change, Entry, GroupId, Log, ReadError, Vote, WriteError, codec};
use crate::blocking::blocking;
use crate::clock;
use crate::types::RaftTypes;

/// How often a change that a full disk refused is tried again.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// About how many bytes of entries are read for a follower at once.
const READ_BYTES: u64 = 1 << 20;

type Failure = StorageError<u64>;

/// Sees each append before it is written.
pub(crate) trait AppendObserver: Debug + Send + Sync {
    fn before_write(&self, entries: &[openraft::Entry<RaftTypes>]);
}

/// The log storage of one group. Clones share state.
#[derive(Clone, Debug)]
pub struct GroupStore {
    log: Log,
    group: GroupId,
    /// When this replica received each unapplied entry.
    arrival_times: ArrivalTimes,
    must_not_resume_leading: bool,
    /// The replication of a running group. Only a store that has one defers reads and the mark of a won vote.
    observer: Option<Arc<dyn AppendObserver>>,
    /// The stored vote, marked as won. The next append writes it.
    won_vote: Option<Vote>,
    /// openraft then gets no more placeholders, so that it meets the error itself and stops.
    has_failed_read: Arc<AtomicBool>,
    stored_snapshot: Option<watch::Receiver<StoredSnapshot>>,
}

/// How far the log may be purged.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoredSnapshot {
    #[default]
    None,
    /// The index of the last entry in the newest durable snapshot.
    UpTo(u64),
    /// The state machine has stopped for this reason, and stores no further snapshot.
    Failed(Arc<str>),
}

impl GroupStore {
    /// The storage of `group` in `log`.
    #[must_use]
    pub fn new(log: Log, group: GroupId) -> Self {
        Self {
            log,
            group,
            arrival_times: ArrivalTimes::default(),
            must_not_resume_leading: false,
            observer: None,
            won_vote: None,
            has_failed_read: Arc::default(),
            stored_snapshot: None,
        }
    }

    /// Reports the stored vote as uncommitted, so that openraft does not resume leading in its term.
    pub(crate) const fn forbid_resuming_leadership(&mut self) {
        self.must_not_resume_leading = true;
    }

    /// Attaches the group's replication, which sees each append first and [reads uncached entries](Self::read_for_follower) itself.
    pub(crate) fn attach_replication(&mut self, observer: Arc<dyn AppendObserver>) {
        self.observer = Some(observer);
    }

    /// Makes each purge wait for its snapshot. openraft purges as soon as it has queued the installation of a received one.
    pub(crate) fn purge_only_behind(&mut self, stored_snapshot: watch::Receiver<StoredSnapshot>) {
        self.stored_snapshot = Some(stored_snapshot);
    }

    pub(crate) fn last_log_id(&self) -> Option<LogId<u64>> {
        self.log.state(self.group).last.map(codec::log_id)
    }

    /// Whether the stored vote is still for this leader. Another's is stored before any of its entries replaces one.
    pub(crate) fn is_led_by(&self, leader: LeaderId<u64>) -> bool {
        self.log.state(self.group).vote.is_some_and(|vote| LeaderId::new(vote.term, vote.node) == leader)
    }

    /// The first entries of `range`, or none if its start has been purged.
    pub(crate) async fn read_for_follower(
        &self,
        range: Range<u64>,
    ) -> Result<Vec<openraft::Entry<RaftTypes>>, Failure> {
        let start = range.start;
        let read = self.read(range, READ_BYTES).await;
        let entries = read.inspect_err(|_| self.has_failed_read.store(true, Relaxed))?;
        // After a concurrent purge, openraft would send the remaining entries as if they began at `start`. It sends an
        // empty result as a heartbeat instead, and then retries.
        let gap = entries.first().is_some_and(|first| first.log_id.index != start);
        Ok(if gap { Vec::new() } else { entries })
    }

    /// Stands for several entries that would have to come from the disk, and has the id of the last. A new leader's search for the
    /// end of a follower's log asks for thousands that the follower has. No follower accepts it, because of the gap before it.
    fn placeholder(&self, range: Range<u64>) -> Option<openraft::Entry<RaftTypes>> {
        let last = range.end.checked_sub(1).filter(|&last| last > range.start)?;
        if self.observer.is_none()
            || self.has_failed_read.load(Relaxed)
            || self.log.read_cached(self.group, range, 1).is_some()
        {
            return None;
        }
        let id = self.log.entry_id(self.group, last)?;
        Some(openraft::Entry { log_id: codec::log_id(id), payload: EntryPayload::Blank })
    }

    pub(crate) fn arrival_times(&self) -> ArrivalTimes {
        self.arrival_times.clone()
    }

    async fn write(&self, change: Change) -> Result<(), WriteError> {
        let mut logged = false;
        loop {
            match self.log.write(self.group, change.clone()).await {
                Err(WriteError::Full) if !std::mem::replace(&mut logged, true) => {
                    tracing::error!(group = self.group.0, "the disk is full: the group waits for space");
                }
                Err(WriteError::Full) => {}
                result => {
                    if logged && result.is_ok() {
                        tracing::info!(group = self.group.0, "disk space is available: the group resumes");
                    }
                    return result;
                }
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    async fn write_or(&self, change: Change, subject: ErrorSubject<u64>) -> Result<(), Failure> {
        let verb = match &change {
            Change::Append(_) | Change::Vote(_) => ErrorVerb::Write,
            Change::Truncate(_) | Change::Purge(_) | Change::Clear => ErrorVerb::Delete,
        };
        self.write(change)
            .await
            .map_err(|error| StorageIOError::new(subject, verb, AnyError::new(&error)).into())
    }

    async fn read(
        &self,
        range: Range<u64>,
        bytes_max: u64,
    ) -> Result<Vec<openraft::Entry<RaftTypes>>, Failure> {
        let cached = self.log.read_cached(self.group, range.clone(), bytes_max);
        let entries = match cached {
            Some(entries) => entries,
            None => self.read_stored(range, bytes_max).await?,
        };
        entries.into_iter().map(codec::decode).collect::<Result<_, _>>().map_err(|error| unreadable(&error))
    }

    async fn read_stored(&self, range: Range<u64>, bytes_max: u64) -> Result<Vec<Entry>, Failure> {
        let (log, group) = (self.log.clone(), self.group);
        let read = blocking(move || log.read(group, range, bytes_max));
        let entries: Result<Vec<Entry>, ReadError> = read.await.map_err(|error| unreadable(&error))?;
        entries.map_err(|error| unreadable(&error))
    }
}

impl RaftLogReader<RaftTypes> for GroupStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<openraft::Entry<RaftTypes>>, Failure> {
        self.read(half_open(&range), u64::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<openraft::Entry<RaftTypes>>, Failure> {
        match self.placeholder(start..end) {
            Some(placeholder) => Ok(vec![placeholder]),
            None => self.read_for_follower(start..end).await,
        }
    }
}

impl RaftLogStorage<RaftTypes> for GroupStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<RaftTypes>, Failure> {
        let state = self.log.state(self.group);
        Ok(LogState {
            last_purged_log_id: state.purged.map(codec::log_id),
            last_log_id: state.last.map(codec::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &openraft::Vote<u64>) -> Result<(), Failure> {
        let leader = vote.leader_id;
        let vote = Vote { term: leader.term, node: leader.node_id, committed: vote.committed };
        // The mark promises nothing, and its own sync would prolong every change of leader.
        let only_marks = self.observer.is_some()
            && vote.committed
            && self.log.state(self.group).vote == Some(Vote { committed: false, ..vote });
        self.won_vote = only_marks.then_some(vote);
        if only_marks { Ok(()) } else { self.write_or(Change::Vote(vote), ErrorSubject::Vote).await }
    }

    async fn read_vote(&mut self) -> Result<Option<openraft::Vote<u64>>, Failure> {
        let vote = self.log.state(self.group).vote;
        Ok(vote.map(|vote| openraft::Vote {
            leader_id: LeaderId::new(vote.term, vote.node),
            committed: vote.committed && !self.must_not_resume_leading,
        }))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<RaftTypes>) -> Result<(), Failure>
    where
        I: IntoIterator<Item = openraft::Entry<RaftTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        if let Some(observer) = &self.observer {
            observer.before_write(&entries);
        }
        let entries: Vec<Entry> = entries.iter().map(codec::encode).collect();
        self.arrival_times.record(&entries, clock::now());
        let written = match self.won_vote.take() {
            Some(vote) => {
                let both =
                    tokio::join!(biased; self.write(Change::Vote(vote)), self.write(Change::Append(entries)));
                both.0.and(both.1)
            }
            None => self.write(Change::Append(entries)).await,
        };
        callback.log_io_completed(written.map_err(io::Error::other));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<(), Failure> {
        self.write_or(Change::Truncate(log_id.index), ErrorSubject::Log(log_id)).await
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<(), Failure> {
        if let Some(snapshot) = &mut self.stored_snapshot {
            let stored = snapshot.wait_for(|stored| *stored >= StoredSnapshot::UpTo(log_id.index)).await;
            let failure = |reason: &str| StorageIOError::write_snapshot(None, AnyError::error(reason));
            if let StoredSnapshot::Failed(reason) =
                &*stored.map_err(|_| failure("the replica has stopped"))?
            {
                return Err(failure(reason).into());
            }
        }
        self.write_or(Change::Purge(codec::entry_id(log_id)), ErrorSubject::Log(log_id)).await
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

fn unreadable<E: std::error::Error + 'static>(error: &E) -> Failure {
    StorageIOError::read_logs(AnyError::new(error)).into()
}
