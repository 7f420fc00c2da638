//! P6: a holder stops spending a lease before its owner expires it, whatever their clocks show.
//!
//! The owner expires a lease with the first committed entry whose timestamp reaches its end. A sub-lease ends with its
//! parent.

use std::collections::BTreeMap;

use leasehold_lease::LeaseId;
use leasehold_model::{Key, Stamp};

use super::Findings;
use crate::clocks::Time;

#[derive(Clone, Copy, Debug)]
struct LeaseState {
    group: usize,
    expires: Stamp,
    last_spend: Option<Time>,
}

/// Tracks when each lease was spent and when it expired.
#[derive(Debug, Default)]
pub(crate) struct LeaseExpiry {
    leases: BTreeMap<(Key, LeaseId), LeaseState>,
    /// The parent of each sub-lease.
    parents: BTreeMap<(Key, LeaseId), LeaseId>,
    /// Each group's entry timestamps, with the true time at which they were taken.
    timelines: BTreeMap<usize, Vec<(Stamp, Time)>>,
}

impl LeaseExpiry {
    /// An entry advanced a group's clock.
    pub(crate) fn clock_advanced(&mut self, group: usize, last: Stamp, proposed: Time) {
        self.timelines.entry(group).or_default().push((last, proposed));
    }

    /// A lease was granted.
    pub(crate) fn granted(&mut self, group: usize, key: Key, lease: LeaseId, expires: Stamp) {
        self.leases.insert((key, lease), LeaseState { group, expires, last_spend: None });
    }

    /// A sub-lease was granted.
    pub(crate) fn sub_leased(&mut self, key: Key, sub_lease: LeaseId, parent: LeaseId) {
        self.parents.insert((key, sub_lease), parent);
    }

    /// Records a spend, and returns the owner's lease that the tokens came from.
    pub(crate) fn spent(&mut self, key: Key, lease: LeaseId, now: Time) -> Option<LeaseId> {
        let root = self.parents.get(&(key, lease)).copied().unwrap_or(lease);
        self.leases.get_mut(&(key, root))?.last_spend = Some(now);
        Some(root)
    }

    /// Runs the final check.
    pub(crate) fn finish(&mut self, findings: &mut Findings) {
        for timeline in self.timelines.values_mut() {
            // An entry of a deposed leader may have been proposed after a later one.
            let mut first = Time::MAX;
            for (_, proposed) in timeline.iter_mut().rev() {
                first = first.min(*proposed);
                *proposed = first;
            }
        }
        for ((key, lease), state) in &self.leases {
            let Some(spent) = state.last_spend else { continue };
            let Some(timeline) = self.timelines.get(&state.group) else { continue };
            let expired_at = timeline.partition_point(|(stamp, _)| *stamp < state.expires);
            let Some(&(_, expired_at)) = timeline.get(expired_at) else { continue };
            if spent >= expired_at {
                findings.add("stops_first", spent, || {
                    format!(
                        "{lease:?} of {key} was spent {} ms after its owner counted it as over",
                        (spent - expired_at) / 1_000_000
                    )
                });
            }
        }
    }
}
