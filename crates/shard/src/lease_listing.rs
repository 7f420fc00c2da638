//! Lease listings and statistics for operators.
//!
//! Nothing here affects a decision. Counters are identified by their hashed keys, because a shard does not know
//! attribute values.

use std::cmp::Reverse;

use leasehold_lease::EdgeId;
use leasehold_lease::ledger::{LeaseRecord, Totals};
use leasehold_model::{Key, Nanos, Stamp, TenantId};

use crate::Shard;

/// A listing scans at most this many leases, which takes a few milliseconds, and then sets `more`.
const SCAN_MAX: usize = 65_536;

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedLease {
    /// Its counter.
    pub key: Key,
    /// The counter's tenant.
    pub tenant: TenantId,
    /// Who holds it.
    pub edge: EdgeId,
    /// Tokens granted.
    pub granted: u64,
    /// Tokens reported as spent.
    pub spent: u64,
    /// Tokens returned.
    pub returned: u64,
    /// The time until it expires.
    pub expires_in: Nanos,
}

/// Some leases of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseListing {
    /// Sorted by outstanding tokens, descending.
    pub leases: Vec<ListedLease>,
    /// Whether there are more.
    pub more: bool,
}

/// Current and cumulative lease statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseStats {
    /// Leases now.
    pub leases: u64,
    /// Leases plus per-holder demand records, which [`crate::Bounds::leases_max`] bounds.
    pub entries: u64,
    /// Outstanding tokens.
    pub out: u64,
    /// Leases ever granted.
    pub grants: u64,
    /// All tokens ever leased.
    pub granted: u64,
    /// Leased tokens reported as spent.
    pub spent: u64,
    /// Leased tokens returned.
    pub returned: u64,
    /// Leased tokens that expired unreported. They were either spent or wasted.
    pub lapsed: u64,
    /// How often an edge was told to cache a denial.
    pub gates: u64,
    /// Accounting errors seen by this process. Anything but 0 is a bug.
    pub violations: u64,
    /// The largest amount by which a counter's remaining plus outstanding tokens exceeded its capacity in this process.
    /// Anything but 0 is a bug.
    pub excess_max: u64,
}

impl ListedLease {
    /// Outstanding tokens.
    #[must_use]
    pub const fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.spent).saturating_sub(self.returned)
    }
}

impl LeaseListing {
    /// Keeps the `max` leases with the most outstanding tokens.
    pub fn keep_largest(&mut self, max: usize) {
        let rank = |lease: &ListedLease| (Reverse(lease.outstanding()), lease.key, lease.edge);
        // Checks wait for the shard meanwhile, so only those that stay are sorted.
        if self.leases.len() > max {
            self.more = true;
            self.leases.select_nth_unstable_by_key(max, rank);
            self.leases.truncate(max);
        }
        self.leases.sort_by_key(rank);
    }
}

impl LeaseStats {
    /// Combines the statistics of two shards.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            leases: self.leases.saturating_add(other.leases),
            entries: self.entries.saturating_add(other.entries),
            out: self.out.saturating_add(other.out),
            grants: self.grants.saturating_add(other.grants),
            granted: self.granted.saturating_add(other.granted),
            spent: self.spent.saturating_add(other.spent),
            returned: self.returned.saturating_add(other.returned),
            lapsed: self.lapsed.saturating_add(other.lapsed),
            gates: self.gates.saturating_add(other.gates),
            violations: self.violations.saturating_add(other.violations),
            excess_max: self.excess_max.max(other.excess_max),
        }
    }
}

impl Shard {
    /// The `max` unexpired leases with the most outstanding tokens, optionally of one tenant.
    #[must_use]
    pub fn list_leases(&self, tenant: Option<TenantId>, at: Stamp, max: usize) -> LeaseListing {
        let at = self.time.read(at);
        let mut records = self.ledger.leases();
        let scanned = records.by_ref().take(SCAN_MAX).filter(|record| record.expires > at);
        let leases = scanned.filter_map(|record| self.listed_lease(&record, at));
        let wanted = leases.filter(|lease| tenant.is_none_or(|tenant| tenant == lease.tenant));
        let mut listing = LeaseListing { leases: wanted.collect(), more: false };
        listing.more = records.next().is_some();
        listing.keep_largest(max);
        listing
    }

    /// The shard's lease statistics.
    #[must_use]
    pub fn lease_stats(&self) -> LeaseStats {
        let Totals { granted, spent, returned, lapsed, live, gates } = self.ledger.totals();
        let units = |units| u64::try_from(units).unwrap_or(u64::MAX);
        let count = |count| u64::try_from(count).unwrap_or(u64::MAX);
        LeaseStats {
            leases: count(self.ledger.lease_count()),
            entries: count(self.ledger.held()),
            out: units(live),
            grants: self.ledger.grants(),
            granted: units(granted),
            spent: units(spent),
            returned: units(returned),
            lapsed: units(lapsed),
            gates,
            violations: self.ledger.violations(),
            excess_max: self.ledger.excess_max(),
        }
    }

    /// `None` if its counter is gone, in which case the lease is about to be removed.
    fn listed_lease(&self, record: &LeaseRecord, at: Stamp) -> Option<ListedLease> {
        let &LeaseRecord { key, edge, granted, spent, returned, expires, .. } = record;
        let tenant = self.limits.get(self.table.get(key)?.limit).spec.tenant;
        Some(ListedLease { key, tenant, edge, granted, spent, returned, expires_in: expires.since(at) })
    }
}
