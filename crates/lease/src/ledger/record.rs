//! The ledger as plain records for snapshots and inspection, and its validated restore.

use std::collections::BTreeSet;

use leasehold_model::{Key, Stamp};

use super::{Ledger, SlotRecord};
use crate::{EdgeId, LeaseId, MilliRate};

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The counter.
    pub key: Key,
    /// The lease's id.
    pub id: LeaseId,
    /// The holder.
    pub edge: EdgeId,
    /// Tokens leased.
    pub granted: u64,
    /// Tokens reported as spent.
    pub spent: u64,
    /// Tokens returned. Those neither spent nor returned are outstanding.
    pub returned: u64,
    /// When it was granted.
    pub granted_at: Stamp,
    /// When the outstanding tokens count as spent.
    pub expires: Stamp,
}

/// A holder's demand on a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderRecord {
    /// The counter.
    pub key: Key,
    /// The holder.
    pub edge: EdgeId,
    /// The reported demand.
    pub rate: MilliRate,
    /// When this entry expires.
    pub until: Stamp,
}

/// Cumulative accounting of leased tokens. Excludes tokens that were charged immediately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Tokens leased.
    pub granted: u128,
    /// Reported as spent.
    pub spent: u128,
    /// Returned unspent.
    pub returned: u128,
    /// Expired without a report: either spent or wasted.
    pub lapsed: u128,
    /// Currently outstanding.
    pub live: u128,
    /// How often a holder was told to deny locally.
    pub gates: u64,
}

impl Totals {
    /// Whether every leased token is accounted for.
    #[must_use]
    pub const fn conserved(&self) -> bool {
        self.granted == self.spent + self.returned + self.lapsed + self.live
    }
}

/// A ledger as plain values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerRecord {
    /// The next lease id.
    pub next: u64,
    /// Cumulative token accounting.
    pub totals: Totals,
    /// By key, then soonest end first.
    pub leases: Vec<LeaseRecord>,
    /// Sorted by key, then in arrival order.
    pub holders: Vec<HolderRecord>,
    /// The fallback slots, sorted by holder.
    pub slots: Vec<SlotRecord>,
}

/// Lease ids that [`LedgerRecord::void`] skips. Leases granted after the record was made have them, and may still be
/// reported.
pub const VOIDED_LEASE_IDS: u64 = 1 << 40;

impl LedgerRecord {
    /// Detaches every lease from its holder, so that it can be neither reported nor returned. Its tokens stay
    /// outstanding and count as spent at expiry, so none is admitted twice even if the holder keeps spending.
    ///
    /// Holders keep their fallback slots, which they use while disconnected.
    pub fn void(&mut self) {
        for lease in &mut self.leases {
            lease.edge = EdgeId::NOBODY;
        }
        self.holders.clear();
        self.next = self.next.saturating_add(VOIDED_LEASE_IDS);
    }
}

/// An inconsistency in a [`LedgerRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// A lease is out of order, has no outstanding tokens, or has a duplicate or unissued id.
    #[error("lease {index} contradicts the others")]
    Lease {
        /// Its position.
        index: usize,
    },
    /// A holder is out of order or there twice.
    #[error("holder {index} contradicts the others")]
    Holder {
        /// Its position.
        index: usize,
    },
    /// A slot is there twice, or out of bounds.
    #[error("slot {index} contradicts the others")]
    Slot {
        /// Its position.
        index: usize,
    },
    /// The token totals do not add up.
    #[error("the totals don't account for every leased token")]
    Totals,
}

impl Ledger {
    /// Exports the whole ledger.
    #[must_use]
    pub fn record(&self) -> LedgerRecord {
        LedgerRecord {
            next: self.next,
            totals: self.totals,
            leases: self.leases().collect(),
            holders: self.keys.iter().flat_map(|(&key, entry)| entry.holders(key)).collect(),
            slots: self.slots.iter().collect(),
        }
    }

    /// Rebuilds a ledger from its record.
    ///
    /// # Errors
    /// Returns the first inconsistency.
    pub fn restore(record: &LedgerRecord) -> Result<Self, LedgerError> {
        let mut ledger = Self { next: record.next, totals: record.totals, ..Self::default() };
        let mut ids = BTreeSet::new();
        let mut before = Key::MIN;
        let mut live: u128 = 0;
        for (index, lease) in record.leases.iter().enumerate() {
            let has_valid_id = lease.id.0 < record.next && ids.insert(lease.id);
            let restored = ledger.change(lease.key, |entry, _| entry.restore_lease(lease));
            if lease.key < before || !has_valid_id || !restored {
                return Err(LedgerError::Lease { index });
            }
            before = lease.key;
            live += u128::from(lease.granted - lease.spent - lease.returned);
        }
        let mut before = Key::MIN;
        for (index, holder) in record.holders.iter().enumerate() {
            if holder.key < before || !ledger.change(holder.key, |entry, _| entry.restore_holder(*holder)) {
                return Err(LedgerError::Holder { index });
            }
            before = holder.key;
        }
        for (index, slot) in record.slots.iter().enumerate() {
            if !ledger.slots.restore(*slot) {
                return Err(LedgerError::Slot { index });
            }
        }
        if record.totals.live != live || !record.totals.conserved() {
            return Err(LedgerError::Totals);
        }
        Ok(ledger)
    }
}
