//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.

use leasehold_model::{BootTime, RequestId, Stamp, TenantId, WallTime};

use crate::{
    CachedReply, ClockOrigin, LeaseListing, LeaseStats, ListedLease, RefillLease, Shard, SlewingClock,
    Snapshot,
};

/// The former name of [`crate::ClockOrigin`].
#[deprecated(since = "0.2.0", note = "use `ClockOrigin`")]
pub type Ground = crate::ClockOrigin;

/// The former name of [`crate::SlewingClock`].
#[deprecated(since = "0.2.0", note = "use `SlewingClock`")]
pub type SteeredClock = crate::SlewingClock;

/// The former name of [`crate::StoredLimit`].
#[deprecated(since = "0.2.0", note = "use `StoredLimit`")]
pub type Under = crate::StoredLimit;

/// The former name of [`crate::ListedLease`].
#[deprecated(since = "0.2.0", note = "use `ListedLease`")]
pub type LentLease = crate::ListedLease;

/// The former name of [`crate::LeaseListing`].
#[deprecated(since = "0.2.0", note = "use `LeaseListing`")]
pub type LentLeases = crate::LeaseListing;

/// The former name of [`crate::LeaseStats`].
#[deprecated(since = "0.2.0", note = "use `LeaseStats`")]
pub type LeaseNumbers = crate::LeaseStats;

/// The former name of [`crate::CachedReply`].
#[deprecated(since = "0.2.0", note = "use `CachedReply`")]
pub type Remembered = crate::CachedReply;

/// The former name of [`crate::LeaderPermissions`].
#[deprecated(since = "0.2.0", note = "use `LeaderPermissions`")]
pub type Standing = crate::LeaderPermissions;

impl ListedLease {
    /// The former name of [`Self::outstanding`].
    #[deprecated(since = "0.2.0", note = "use `outstanding`")]
    #[must_use]
    pub const fn out(&self) -> u64 {
        self.outstanding()
    }
}

impl LeaseListing {
    /// The former name of [`Self::keep_largest`].
    #[deprecated(since = "0.2.0", note = "use `keep_largest`")]
    pub fn keep(&mut self, max: usize) {
        self.keep_largest(max)
    }
}

impl Shard {
    /// The former name of [`Self::list_leases`].
    #[deprecated(since = "0.2.0", note = "use `list_leases`")]
    #[must_use]
    pub fn lent(&self, tenant: Option<TenantId>, at: Stamp, max: usize) -> LeaseListing {
        self.list_leases(tenant, at, max)
    }

    /// The former name of [`Self::lease_stats`].
    #[deprecated(since = "0.2.0", note = "use `lease_stats`")]
    #[must_use]
    pub fn lease_numbers(&self) -> LeaseStats {
        self.lease_stats()
    }

    /// The former name of [`Self::cached_reply`].
    #[deprecated(since = "0.2.0", note = "use `cached_reply`")]
    #[must_use]
    pub fn recall(&self, id: RequestId) -> Option<&CachedReply> {
        self.cached_reply(id)
    }

    /// The former name of [`Self::has_time_dependent_state`].
    #[deprecated(since = "0.2.0", note = "use `has_time_dependent_state`")]
    #[must_use]
    pub fn holds_anything(&self) -> bool {
        self.has_time_dependent_state()
    }
}

impl Snapshot {
    /// The former name of [`Self::prepare_for_new_cluster`].
    #[deprecated(since = "0.2.0", note = "use `prepare_for_new_cluster`")]
    pub fn begin_anew(&mut self, at: Stamp) {
        self.prepare_for_new_cluster(at)
    }
}

impl RefillLease {
    /// The former name of [`Self::has_same_rate`].
    #[deprecated(since = "0.2.0", note = "use `has_same_rate`")]
    #[must_use]
    pub fn is_like(one: Option<Self>, other: Option<Self>) -> bool {
        Self::has_same_rate(one, other)
    }
}

impl ClockOrigin {
    /// The former name of [`Self::start_clock`].
    #[deprecated(since = "0.2.0", note = "use `start_clock`")]
    #[must_use]
    pub fn line(self, boot: BootTime, wall: WallTime) -> SlewingClock {
        self.start_clock(boot, wall)
    }
}
