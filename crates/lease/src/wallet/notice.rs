//! The holder's side of a [`Notice`]: returning recalled tokens, and dropping cached denials.
//!
//! Invariant: a notice only makes the wallet return tokens or ask the owner again, so a late or repeated one is harmless.

use std::collections::BTreeSet;

use leasehold_model::{BootTime, Key};

use super::entry::{Entry, Shared};
use super::serve::after;
use super::{Wallet, sizing};
use crate::recall::Notice;

impl<L: Clone> Wallet<L> {
    /// Acts on an owner's notice, and returns the recalls that a broker has to pass on to its children.
    pub fn handle_notice(&mut self, notice: Notice, now: BootTime) -> Vec<Notice> {
        match notice {
            Notice::Recall { key, holder } if holder == self.shared.edge => return self.recall(key, now),
            Notice::Recall { .. } => {}
            Notice::Credit { key_high } => self.credit(key_high, now),
        }
        Vec::new()
    }

    /// Returns spare tokens of a key and takes no new lease for a few round trips, because it would soon be recalled.
    pub fn pause_leasing(&mut self, key: Key, now: BootTime) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        entry.pause_leasing(&self.shared, now);
        self.run_due_work(key, now);
    }

    /// Recalls the sub-leases of limits that refill slowly, and returns the recalls to pass on to the children. A faster limit
    /// soon makes up for lost tokens, which costs it less than checks that wait for another region.
    pub fn recall_sub_leases(&mut self, now: BootTime) -> Vec<Notice> {
        let with_children =
            self.keys.iter().filter(|(_, entry)| entry.refills_slowly && !entry.children.is_empty());
        let keys: Vec<Key> = with_children.map(|(key, _)| *key).collect();
        keys.into_iter().flat_map(|key| self.recall(key, now)).collect()
    }

    fn recall(&mut self, key: Key, now: BootTime) -> Vec<Notice> {
        let Some(entry) = self.keys.get_mut(&key) else { return Vec::new() };
        entry.recall(&self.shared, now);
        let children: BTreeSet<_> = entry.children.holders().collect();
        self.run_due_work(key, now);
        children.into_iter().map(|holder| Notice::Recall { key, holder }).collect()
    }

    /// Drops the cached denials of a counter that was reset or refunded. `high` is the high half of its key.
    fn credit(&mut self, high: u64, now: BootTime) {
        let mut credited = Vec::new();
        for (&key, entry) in self.keys.range_mut(Key { high, low: 0 }..=Key { high, low: u64::MAX }) {
            entry.forget_denial();
            credited.push(key);
        }
        for key in credited {
            self.run_due_work(key, now);
        }
    }
}

impl<L> Entry<L> {
    /// Marks all tokens for return, and leaves them to the request that waits for them.
    pub(super) fn recall(&mut self, shared: &Shared, now: BootTime) {
        self.leases.recall();
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.is_recalled = true;
        }
        self.expect_scarcity(now);
        self.pause_leasing(shared, now);
    }

    fn pause_leasing(&mut self, shared: &Shared, now: BootTime) {
        self.no_lease_until = after(now, sizing::pause_after_recall(self.round_trip(shared)));
    }
}
