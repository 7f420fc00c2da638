//! The durable state from which a Raft replica restarts: its vote, its last snapshot and the entries after
//! it.

use std::collections::VecDeque;
use std::rc::Rc;

use super::{Entry, LogSnapshot};
use crate::disk::Write;

/// One replica's durable state. Entries follow `base` without a gap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Durable {
    pub(super) term: u64,
    pub(super) voted: Option<usize>,
    /// Index and term of the entry before the first.
    pub(super) base: (u64, u64),
    pub(super) entries: VecDeque<Rc<Entry>>,
    /// The newest snapshot.
    pub(crate) snapshot: Option<Rc<LogSnapshot>>,
}

impl Durable {
    /// Applies a write.
    pub(crate) fn apply(&mut self, write: Write) {
        match write {
            Write::Vote { term, voted } => (self.term, self.voted) = (term, voted),
            Write::Append(entries) => self.append(&entries),
            Write::Snapshot { snapshot, purged } => {
                self.compact(&snapshot, purged);
                self.snapshot = Some(snapshot);
            }
        }
    }

    /// Index and term of the last entry.
    pub(super) fn last(&self) -> (u64, u64) {
        self.entries.back().map_or(self.base, |entry| (entry.index, entry.term))
    }

    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        self.at(index).map(|entry| entry.term)
    }

    pub(super) fn at(&self, index: u64) -> Option<&Rc<Entry>> {
        let offset = index.checked_sub(self.base.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Appends entries, replacing the log from their first index on.
    pub(super) fn append(&mut self, entries: &[Rc<Entry>]) {
        let Some(first) = entries.first() else { return };
        while self.entries.back().is_some_and(|entry| entry.index >= first.index) {
            self.entries.pop_back();
        }
        if self.last().0 + 1 == first.index {
            self.entries.extend(entries.iter().cloned());
        }
    }

    /// Purges the entries up to `purged`, or all of them if the log conflicts with the snapshot.
    pub(super) fn compact(&mut self, snapshot: &LogSnapshot, purged: u64) {
        if self.term_at(snapshot.index) != Some(snapshot.term) {
            self.entries.clear();
            self.base = (snapshot.index, snapshot.term);
            return;
        }
        while self.entries.front().is_some_and(|entry| entry.index <= purged) {
            if let Some(entry) = self.entries.pop_front() {
                self.base = (entry.index, entry.term);
            }
        }
    }
}
