//! The time lines that this node stamps entries by: one for each group that it leads, made anew for each term.
//!
//! Invariant: a line begins from the [`Ground`] that this node's own replica gives it, once a term, and leans toward wall time
//! slowly.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_consensus::types::GroupId;
use leasehold_model::Stamp;
use leasehold_shard::{Ground, SteeredClock};
use parking_lot::Mutex;

use crate::clock::Clock;

/// See the module.
#[derive(Debug)]
pub(crate) struct Lines {
    clock: Arc<dyn Clock>,
    lines: Mutex<BTreeMap<GroupId, Line>>,
}

#[derive(Clone, Copy, Debug)]
struct Line {
    term: u64,
    clock: SteeredClock,
}

impl Lines {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, lines: Mutex::default() }
    }

    /// The stamp of what is proposed or read now, by a replica that serves in `term`. None when the group was led in a
    /// later term since.
    pub(crate) fn stamp(&self, group: GroupId, term: u64, ground: impl FnOnce() -> Ground) -> Option<Stamp> {
        if let Some(stamp) = self.known(group, term) {
            return stamp;
        }
        // Not under the lock: the machine may be busy, and other groups wait for no machine but their own.
        let ground = ground();
        let begun = ground.line(self.clock.boot(), self.clock.wall());
        let mut lines = self.lines.lock();
        let line = lines.entry(group).or_insert(Line { term, clock: begun });
        if line.term < term {
            *line = Line { term, clock: begun };
        }
        (line.term == term).then(|| line.clock.stamp(self.clock.boot(), || self.clock.wall()))
    }

    /// None: no line of this term is known. Within: none when there is one of a later term.
    pub(crate) fn known(&self, group: GroupId, term: u64) -> Option<Option<Stamp>> {
        let mut lines = self.lines.lock();
        let line = lines.get_mut(&group).filter(|line| line.term >= term)?;
        Some((line.term == term).then(|| line.clock.stamp(self.clock.boot(), || self.clock.wall())))
    }
}

#[cfg(test)]
mod tests;
