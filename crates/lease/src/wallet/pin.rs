//! *Pinned* tokens are those that a request has taken from a lease while it waits for its other limits.
//!
//! Invariant: they are not reported as spent until the request is admitted, so a refusal can always put them back.

use leasehold_model::{BootTime, Key};

use super::Wallet;
use crate::{Generation, LeaseId};

impl<L: Clone> Wallet<L> {
    /// Pins tokens that were just taken from a cell, and returns their lease. `from` identifies the filling of the
    /// cell that they came from. `None`: they were reported already.
    pub fn pin(&mut self, key: Key, units: u64, from: Generation, now: BootTime) -> Option<LeaseId> {
        let entry = self.keys.get_mut(&key)?;
        entry.count_demand_and_expire(&mut self.shared, now);
        entry.empty_cell(now);
        let lease = entry.leases.pin(units, from);
        self.run_due_work(key, now);
        lease
    }

    /// Spends pinned tokens, or puts them back.
    pub fn unpin(&mut self, key: Key, units: u64, lease: LeaseId, is_spent: bool, now: BootTime) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        entry.count_demand_and_expire(&mut self.shared, now);
        entry.empty_cell(now);
        // Pinned tokens are accounted for like sub-leased ones.
        if is_spent {
            entry.leases.sub_lease_spent(lease, units);
        } else {
            entry.leases.sub_lease_returned(lease, units);
            entry.note_refusal_by_other_limit(now);
        }
        self.run_due_work(key, now);
    }
}
