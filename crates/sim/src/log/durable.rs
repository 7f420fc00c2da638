//! The durable state from which a Raft replica restarts: its vote, its last snapshot and the entries after
//! it.

use std::collections::VecDeque;
use std::rc::Rc;

use super::{Entry, LogSnapshot};
use crate::disk::Write;

/// One replica's durable state. Entries follow `last_purged` without a gap.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableState {
    pub(super) term: u64,
    pub(super) voted_for: Option<usize>,
    /// Index and term of the entry before the first.
    pub(super) last_purged: (u64, u64),
    pub(super) entries: VecDeque<Rc<Entry>>,
    /// The newest snapshot.
    pub(crate) snapshot: Option<Rc<LogSnapshot>>,
}

impl DurableState {
    /// Applies a write.
    pub(crate) fn apply(&mut self, write: Write) {
        match write {
            Write::Vote { term, voted_for } => (self.term, self.voted_for) = (term, voted_for),
            Write::Append(entries) => self.append(&entries),
            Write::Snapshot { snapshot, purged } => {
                self.compact(&snapshot, purged);
                self.snapshot = Some(snapshot);
            }
        }
    }

    pub(super) fn last_index(&self) -> u64 {
        self.last_index_and_term().0
    }

    pub(super) fn last_index_and_term(&self) -> (u64, u64) {
        self.entries.back().map_or(self.last_purged, |entry| (entry.index, entry.term))
    }

    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.last_purged.0 {
            return Some(self.last_purged.1);
        }
        self.at(index).map(|entry| entry.term)
    }

    pub(super) fn at(&self, index: u64) -> Option<&Rc<Entry>> {
        let offset = index.checked_sub(self.last_purged.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Appends entries, replacing the log from their first index on.
    pub(super) fn append(&mut self, entries: &[Rc<Entry>]) {
        let Some(first) = entries.first() else { return };
        while self.entries.back().is_some_and(|entry| entry.index >= first.index) {
            self.entries.pop_back();
        }
        if self.last_index() + 1 == first.index {
            self.entries.extend(entries.iter().cloned());
        }
    }

    /// Purges the entries up to `purged`, or all of them if the log conflicts with the snapshot.
    pub(super) fn compact(&mut self, snapshot: &LogSnapshot, purged: u64) {
        if self.term_at(snapshot.index) != Some(snapshot.term) {
            self.entries.clear();
            self.last_purged = (snapshot.index, snapshot.term);
            return;
        }
        while self.entries.front().is_some_and(|entry| entry.index <= purged) {
            if let Some(entry) = self.entries.pop_front() {
                self.last_purged = (entry.index, entry.term);
            }
        }
    }
}
