//! The times at which this replica received its unapplied entries.
//!
//! Invariant: times are keyed by the full entry id, so an entry never inherits the time of a truncated one, and no time
//! precedes its entry's creation. After a restart or eviction the time is unknown.

use std::collections::VecDeque;
use std::sync::Arc;

use leasehold_model::{Nanos, Stamp};
use parking_lot::Mutex;

use super::{Entry, EntryId};

/// At this limit the oldest times are evicted. That is harmless: a shard clock needs only its newest entry's time.
const ARRIVALS_MAX: usize = 1024;

/// Clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArrivalTimes(Arc<Mutex<VecDeque<ArrivalTime>>>);

#[derive(Clone, Copy, Debug)]
struct ArrivalTime {
    entry: EntryId,
    at: Stamp,
}

impl ArrivalTimes {
    /// Records the arrival of `entries`, replacing any times from their first index on.
    pub(crate) fn record(&self, entries: &[Entry], now: Stamp) {
        let Some(first) = entries.first() else { return };
        let mut arrivals = self.0.lock();
        while arrivals.back().is_some_and(|last| last.entry.index >= first.id.index) {
            arrivals.pop_back();
        }
        for entry in entries {
            if arrivals.len() >= ARRIVALS_MAX {
                arrivals.pop_front();
            }
            arrivals.push_back(ArrivalTime { entry: entry.id, at: now });
        }
    }

    /// Returns the time since `entry` arrived, if known. Removes it and all earlier entries.
    pub(crate) fn take(&self, entry: EntryId, now: Stamp) -> Option<Nanos> {
        let mut arrivals = self.0.lock();
        let mut age = None;
        while let Some(first) = arrivals.front().filter(|first| first.entry.index <= entry.index) {
            age = (first.entry == entry).then(|| now.since(first.at));
            arrivals.pop_front();
        }
        age
    }
}

#[cfg(test)]
mod tests;
