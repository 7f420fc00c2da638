//! A counter's tokens that are outstanding on leases, as its algorithm sees them.
//!
//! Invariant: `units` is the sum over all leases. Only the ledger knows their holders.

use leasehold_model::Stamp;

/// One lease's outstanding tokens, which count as spent when it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OutstandingLease {
    /// The lease's expiry.
    pub at: Stamp,
    /// Its outstanding tokens.
    pub units: u64,
}

/// The outstanding tokens of one counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outstanding<'a> {
    units: u64,
    due: &'a [OutstandingLease],
}

impl<'a> Outstanding<'a> {
    /// No leases.
    pub const NONE: Self = Self { units: 0, due: &[] };

    /// `due` must be sorted by expiry.
    #[must_use]
    pub fn new(due: &'a [OutstandingLease]) -> Self {
        debug_assert!(due.is_sorted_by_key(|due| due.at), "soonest first");
        Self { units: due.iter().fold(0, |sum, due| sum.saturating_add(due.units)), due }
    }

    /// The total of outstanding tokens.
    #[must_use]
    pub const fn units(self) -> u64 {
        self.units
    }

    /// The leases, in order of expiry.
    #[must_use]
    pub const fn due(self) -> &'a [OutstandingLease] {
        self.due
    }

    /// The tokens of the leases that have not expired before `at`.
    pub(crate) fn units_at(self, at: Stamp) -> u64 {
        self.due.iter().filter(|due| due.at >= at).fold(0, |sum, due| sum.saturating_add(due.units))
    }

    pub(crate) fn last_expiry(self) -> Option<Stamp> {
        self.due.last().map(|due| due.at)
    }
}
