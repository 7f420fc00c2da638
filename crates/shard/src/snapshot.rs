//! Snapshots of a shard's state, and their validation on restore.
//!
//! Invariant: a restored shard answers, sweeps and hashes as the one it was taken from. The `wire` crate encodes it.
//! Bounds are not in it: they belong to the configuration, and a shard may be restored beyond them.
//!
//! A [`View`] and a [`Loader`] pass counters one at a time. A [`Snapshot`] holds them all, at about twice their size.

use leasehold_lease::Ledger;
use leasehold_lease::ledger::{LedgerError, LedgerRecord};
use leasehold_limit::{Algorithm, State};
use leasehold_model::planted::{self, Bug};
use leasehold_model::{Key, MonotonicTime, RequestId, Stamp};

use crate::directory::Directory;
use crate::intern::{InternedLimits, Ranks, StoredLimit};
use crate::pages::PagedMap;
use crate::replies::{CachedReply, Replies};
use crate::table::Table;
use crate::{Bounds, LeaderPermissions, Replication, Shard, hash};

/// The small part of a shard's state: everything but its counters and replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The latest timestamp applied.
    pub last: Stamp,
    /// Where the eviction scan continues.
    pub cursor: Key,
    /// The limits that counters were written under, ascending.
    pub limits: Vec<StoredLimit>,
    /// Outstanding leases, and sidecars' fallback slots.
    pub ledger: LedgerRecord,
    /// The standing lease, recent takeovers and the refill lease.
    pub standing: LeaderPermissions,
}

/// A shard's state at one moment, to be read on another thread while the shard goes on. It shares the shard's memory: the
/// shard copies a few dozen counters the first time it changes one of them, as long as the view lives.
#[derive(Debug)]
pub struct View {
    pub(crate) head: Head,
    pub(crate) table: Table,
    /// Each limit's position in `head.limits`, by its local id.
    pub(crate) limit_positions: Ranks,
    pub(crate) replies: PagedMap<CachedReply>,
    pub(crate) replication: Replication,
}

/// Builds a shard from counters that arrive one at a time.
#[derive(Debug)]
pub struct Loader {
    table: Table,
    last_key: Option<Key>,
}

/// A shard as plain values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The latest timestamp applied.
    pub last: Stamp,
    /// Where the eviction scan continues.
    pub cursor: Key,
    /// The limits that counters were written under, ascending: their order is the same on every replica.
    pub limits: Vec<StoredLimit>,
    /// Every counter held, keys ascending.
    pub counters: Vec<SnapshotCounter>,
    /// Every reply remembered, oldest first.
    pub replies: Vec<CachedReply>,
    /// Outstanding leases, and sidecars' fallback slots.
    pub ledger: LedgerRecord,
}

/// One counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotCounter {
    /// Its key.
    pub key: Key,
    /// Which of the snapshot's limits it was written under.
    pub limit: u32,
    /// Its state.
    pub state: State,
}

/// An inconsistent snapshot. Fetch another, or restore from the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// Limits must be in strict order, which they aren't if one is there twice.
    #[error("limit {index} isn't in order")]
    LimitOrder {
        /// Its position.
        index: usize,
    },
    /// No counter refers to it.
    #[error("limit {index} is of no counter")]
    LimitUnused {
        /// Its position.
        index: usize,
    },
    /// Counters must be in strict order of their keys.
    #[error("counter {index} isn't in key order")]
    CounterOrder {
        /// Its position.
        index: usize,
    },
    /// A counter of a limit that isn't there.
    #[error("counter {index} refers to limit {limit}, which isn't there")]
    CounterLimit {
        /// Its position.
        index: usize,
        /// The position it refers to.
        limit: u32,
    },
    /// A counter's state does not match its limit's algorithm.
    #[error("counter {index} holds the state of another algorithm than its limit's")]
    CounterState {
        /// Its position.
        index: usize,
    },
    /// A log's entries must be in strict order of their timestamps.
    #[error("counter {index} has log entries out of order")]
    LogOrder {
        /// Its position.
        index: usize,
    },
    /// Replies must be ordered by timestamp, and none may be after `last`.
    #[error("reply {index} isn't in order of time")]
    ReplyOrder {
        /// Its position.
        index: usize,
    },
    /// One id with two replies.
    #[error("reply {index} is the second to request {id:?}")]
    ReplyTwice {
        /// Its position.
        index: usize,
        /// The id.
        id: RequestId,
    },
    /// The lease ledger is inconsistent.
    #[error("leases: {0}")]
    Leases(#[from] LedgerError),
    /// A lease of a counter that isn't there.
    #[error("lease {index} is of no counter")]
    LeaseCounter {
        /// Its position.
        index: usize,
    },
}

impl Snapshot {
    /// Prepares the snapshot for a restore into a new cluster. Leases are detached from their holders but stay counted
    /// until they expire, and the clock advances to `at` if that is later.
    pub fn prepare_for_new_cluster(&mut self, at: Stamp) {
        self.ledger.void();
        self.last = self.last.max(at);
    }
}

impl Shard {
    /// The state as it is now. Copies the [`Head`], and one pointer for every few thousand counters.
    #[must_use]
    pub fn view(&self) -> View {
        let head = Head {
            last: self.last(),
            cursor: self.cursor,
            limits: self.limits.sorted().cloned().collect(),
            ledger: self.ledger.record(),
            standing: self.leader_permissions.clone(),
        };
        View {
            head,
            table: self.table.clone(),
            limit_positions: self.limits.ranks(),
            replies: self.replies.cheap_copy(),
            replication: self.replication.clone(),
        }
    }

    /// The shard's state, except for its [standing lease](Self::standing).
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let view = self.view();
        let (counters, replies) = (view.counters().collect(), view.replies().cloned().collect());
        let Head { last, cursor, limits, ledger, standing: _ } = view.head;
        Snapshot { last, cursor, limits, counters, replies, ledger }
    }

    /// Restores a shard with new `bounds`. State that exceeds them is kept, and new items are
    /// refused.
    ///
    /// # Errors
    /// [`RestoreError`] names the first thing in the snapshot that contradicts another.
    pub fn restore(snapshot: Snapshot, bounds: Bounds) -> Result<Self, RestoreError> {
        let Snapshot { last, cursor, limits, counters, replies, ledger } = snapshot;
        let mut loader = Loader::new(counters.len());
        counters.into_iter().try_for_each(|counter| loader.push(counter))?;
        loader.finish(
            Head { last, cursor, limits, ledger, standing: LeaderPermissions::default() },
            replies,
            bounds,
        )
    }
}

impl View {
    /// What the shard stores about other regions.
    #[must_use]
    pub const fn replication(&self) -> &Replication {
        &self.replication
    }

    /// Everything but counters and replies.
    #[must_use]
    pub const fn head(&self) -> &Head {
        &self.head
    }

    /// Every counter, keys ascending.
    pub fn counters(&self) -> impl Iterator<Item = SnapshotCounter> {
        self.table.iter().map(|counter| SnapshotCounter {
            key: counter.key,
            limit: self.limit_positions.of(counter.limit),
            state: counter.state.into_owned(),
        })
    }

    /// Every reply remembered, oldest first.
    pub fn replies(&self) -> impl Iterator<Item = &CachedReply> {
        self.replies.values().filter(|_| !planted::is(Bug::ReplyCacheNotInSnapshot))
    }

    /// What [`Shard::state_hash`] was when the view was taken.
    #[must_use]
    pub fn state_hash(&self) -> u128 {
        hash::state_hash(self)
    }
}

impl Loader {
    /// A loader for about that many counters. It reserves less than two bytes for each.
    #[must_use]
    pub fn new(counters: usize) -> Self {
        // The directory is the table's ordered map of keys.
        Self { table: Table::with_directory(Directory::for_entries(counters)), last_key: None }
    }

    /// Adds the next counter.
    ///
    /// # Errors
    /// When its key isn't above the one before.
    pub fn push(&mut self, counter: SnapshotCounter) -> Result<(), RestoreError> {
        if self.last_key.replace(counter.key) >= Some(counter.key) {
            return Err(RestoreError::CounterOrder { index: self.table.len() });
        }
        self.table.put(counter.key, counter.limit, counter.state);
        Ok(())
    }

    /// The shard with these counters, as [`Shard::restore`] makes it.
    ///
    /// # Errors
    /// [`RestoreError`] names the first thing that contradicts another.
    pub fn finish(
        self,
        head: Head,
        replies: Vec<CachedReply>,
        bounds: Bounds,
    ) -> Result<Shard, RestoreError> {
        let Head { last, cursor, limits, ledger: record, standing } = head;
        let table = self.table;
        let limits = restore_limits(limits, &table)?;
        let replies = restore_replies(replies, last)?;
        let ledger = Ledger::restore(&record)?;
        if let Some(index) = record.leases.iter().position(|lease| table.get(lease.key).is_none()) {
            return Err(RestoreError::LeaseCounter { index });
        }
        let shard = Shard {
            bounds,
            time: MonotonicTime::from(last),
            table,
            limits,
            replies,
            ledger,
            leader_permissions: LeaderPermissions::default(),
            cursor,
            evicted: 0,
            overshoot: 0,
            replication: Replication::default(),
        };
        Ok(shard.with_standing(standing))
    }
}

/// The table's counters refer to limits by their position in `stored_limits`.
fn restore_limits(stored_limits: Vec<StoredLimit>, table: &Table) -> Result<InternedLimits, RestoreError> {
    if let Some(index) = stored_limits.windows(2).position(|pair| pair[0] >= pair[1]) {
        return Err(RestoreError::LimitOrder { index: index + 1 });
    }
    let mut counts = vec![0_u32; stored_limits.len()];
    for (index, counter) in table.iter().enumerate() {
        let at = usize::try_from(counter.limit).ok().filter(|&at| at < stored_limits.len());
        let at = at.ok_or(RestoreError::CounterLimit { index, limit: counter.limit })?;
        check_state(counter.state.get(), stored_limits[at].spec.limit.algorithm(), index)?;
        counts[at] = counts[at].saturating_add(1);
    }
    match counts.iter().position(|&count| count == 0) {
        Some(index) => Err(RestoreError::LimitUnused { index }),
        None => Ok(InternedLimits::with_counts(stored_limits.into_iter().zip(counts))),
    }
}

fn check_state(state: &State, algorithm: &Algorithm, index: usize) -> Result<(), RestoreError> {
    if !belongs(state, algorithm) {
        return Err(RestoreError::CounterState { index });
    }
    match state {
        State::Log(log) if !log.entries().iter().is_sorted_by(|(before, _), (after, _)| before < after) => {
            Err(RestoreError::LogOrder { index })
        }
        State::Log(_) | State::Bucket(_) | State::Queue(_) | State::Window(_) | State::Counter(_) => Ok(()),
    }
}

fn restore_replies(from: Vec<CachedReply>, last: Stamp) -> Result<Replies, RestoreError> {
    let mut replies = Replies::default();
    let mut before = Stamp::ZERO;
    for (index, remembered) in from.into_iter().enumerate() {
        if remembered.at < before || remembered.at > last {
            return Err(RestoreError::ReplyOrder { index });
        }
        before = remembered.at;
        if replies.contains(remembered.id) {
            return Err(RestoreError::ReplyTwice { index, id: remembered.id });
        }
        replies.remember(remembered);
    }
    Ok(replies)
}

const fn belongs(state: &State, algorithm: &Algorithm) -> bool {
    match algorithm {
        Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } => matches!(state, State::Bucket(_)),
        Algorithm::Shaper { .. } => matches!(state, State::Queue(_)),
        Algorithm::FixedWindow(_) => matches!(state, State::Window(_)),
        Algorithm::SlidingLog => matches!(state, State::Log(_)),
        Algorithm::SlidingCounter => matches!(state, State::Counter(_)),
    }
}

#[cfg(test)]
mod tests;
