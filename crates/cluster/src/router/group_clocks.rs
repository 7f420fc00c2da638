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
use parking_lot::{Mutex, MutexGuard};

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

    /// The current timestamp for a leader in `term`. Starts that term's clock if needed. `None` if it has no origin yet, or
    /// this node has since led a later term.
    pub(crate) fn stamp(
        &self,
        group: GroupId,
        term: u64,
        origin: impl FnOnce() -> Option<ClockOrigin>,
    ) -> Option<Stamp> {
        let needs_start =
            |clocks: &BTreeMap<_, TermClock>| clocks.get(&group).is_none_or(|last| last.term < term);
        let mut clocks = self.by_group.lock();
        if needs_start(&clocks) {
            // Without the lock, so that a busy state machine does not block other groups.
            let origin = MutexGuard::unlocked(&mut clocks, origin)?;
            if needs_start(&clocks) {
                let clock = origin.start_clock(self.clock.boot(), self.clock.wall());
                clocks.insert(group, TermClock { term, clock });
            }
        }
        let current = clocks.get_mut(&group).filter(|current| current.term == term)?;
        Some(current.clock.stamp(self.clock.boot(), || self.clock.wall()))
    }
}

#[cfg(test)]
mod tests;
