//! A simulated disk. Only synced writes are certain to survive a crash.
//!
//! Invariant: a crash keeps a random prefix of the unsynced writes, and may tear the last one. One sync runs at a time, and
//! covers all writes queued before it began.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use crate::log::{DurableState, Entry, LogSnapshot, RaftMessage};
use crate::rng::Rng;

/// One write by a Raft replica.
#[derive(Clone, Debug)]
pub(crate) enum Write {
    /// The replica's term and vote.
    Vote {
        /// The newest term known.
        term: u64,
        /// Whom this node voted for in it.
        voted_for: Option<usize>,
    },
    /// Entries, which replace the log from their first index on.
    Append(Vec<Rc<Entry>>),
    /// A snapshot, which purges the entries up to an index.
    Snapshot {
        /// The state machine's snapshot.
        snapshot: Rc<LogSnapshot>,
        /// The index of the last purged entry.
        purged: u64,
    },
}

/// Messages to send once a write is durable.
pub(crate) type AfterSync = Vec<(usize, RaftMessage)>;

#[derive(Clone, Debug)]
struct Pending {
    group: usize,
    write: Write,
    after_sync: AfterSync,
}

/// One node's disk, shared by its replicas.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    groups: BTreeMap<usize, DurableState>,
    pending: VecDeque<Pending>,
    /// The number of pending writes that the running sync covers.
    syncing: Option<usize>,
    /// Whether appends are refused for lack of space. Votes can still be written.
    pub(crate) full: bool,
    /// Extra latency of each sync, in nanoseconds.
    pub(crate) sync_delay_ns: u64,
}

impl Disk {
    /// A group's durable state.
    #[must_use]
    pub(crate) fn read(&self, group: usize) -> DurableState {
        self.groups.get(&group).cloned().unwrap_or_default()
    }

    /// Queues a write.
    pub(crate) fn write(&mut self, group: usize, write: Write, after_sync: AfterSync) {
        self.pending.push_back(Pending { group, write, after_sync });
    }

    /// Begins a sync if there is something to sync and none is under way.
    pub(crate) fn begin_sync(&mut self) -> bool {
        if self.syncing.is_some() || self.pending.is_empty() {
            return false;
        }
        self.syncing = Some(self.pending.len());
        true
    }

    /// Completes the sync, and returns the messages that waited for it, by group.
    pub(crate) fn synced(&mut self) -> Vec<(usize, AfterSync)> {
        let count = self.syncing.take().unwrap_or(0);
        let done: Vec<Pending> = self.pending.drain(..count).collect();
        done.into_iter()
            .map(|Pending { group, write, after_sync }| {
                self.groups.entry(group).or_default().apply(write);
                (group, after_sync)
            })
            .collect()
    }

    /// Simulates a power failure. Returns whether a write was torn.
    pub(crate) fn crash(&mut self, torn: bool, rng: &mut Rng) -> bool {
        self.syncing = None;
        let keep = rng.index(self.pending.len() + 1);
        let mut pending = std::mem::take(&mut self.pending).into_iter();
        for Pending { group, write, .. } in pending.by_ref().take(keep) {
            self.groups.entry(group).or_default().apply(write);
        }
        let Some(Pending { group, write: Write::Append(mut entries), .. }) = pending.next().filter(|_| torn)
        else {
            return false;
        };
        entries.truncate(rng.index(entries.len() + 1));
        if !entries.is_empty() {
            self.groups.entry(group).or_default().apply(Write::Append(entries));
        }
        true
    }
}
