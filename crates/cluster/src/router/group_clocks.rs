//! The clocks with which this node timestamps log entries: one for each group that it leads, restarted in
//! each Raft term.
//!
//! Invariant: a clock starts once per term, from the local replica's last applied timestamp (its [`ClockOrigin`]).
//! After that it only slews towards wall time.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_consensus::types::GroupId;
use leasehold_model::Stamp;
use leasehold_shard::{ClockOrigin, SlewingClock};
use parking_lot::Mutex;

use crate::clock::Clock;

/// Each group's clock, for the latest term in which this node led it.
#[derive(Debug)]
pub(crate) struct GroupClocks {
    clock: Arc<dyn Clock>,
    by_group: Mutex<BTreeMap<GroupId, TermClock>>,
}

#[derive(Clone, Copy, Debug)]
struct TermClock {
    term: u64,
    clock: SlewingClock,
}

impl GroupClocks {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, by_group: Mutex::default() }
    }

    /// The current timestamp for a leader in `term`. Starts that term's clock if needed. `None` if this node
    /// has since led a later term.
    pub(crate) fn stamp(
        &self,
        group: GroupId,
        term: u64,
        clock_origin: impl FnOnce() -> ClockOrigin,
    ) -> Option<Stamp> {
        if let Some(stamp) = self.stamp_if_started(group, term) {
            return stamp;
        }
        // Called without the lock, so that a busy state machine does not block other groups.
        let clock_origin = clock_origin();
        let started = clock_origin.start_clock(self.clock.boot(), self.clock.wall());
        let mut by_group = self.by_group.lock();
        let current = by_group.entry(group).or_insert(TermClock { term, clock: started });
        if current.term < term {
            *current = TermClock { term, clock: started };
        }
        (current.term == term).then(|| current.clock.stamp(self.clock.boot(), || self.clock.wall()))
    }

    /// Reads a clock that is already running. `None` if the clock of `term` has not started, and `Some(None)`
    /// if a later term's has.
    pub(crate) fn stamp_if_started(&self, group: GroupId, term: u64) -> Option<Option<Stamp>> {
        let mut by_group = self.by_group.lock();
        let current = by_group.get_mut(&group).filter(|current| current.term >= term)?;
        Some((current.term == term).then(|| current.clock.stamp(self.clock.boot(), || self.clock.wall())))
    }
}

#[cfg(test)]
mod tests;
