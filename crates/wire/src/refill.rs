//! Refill leases, in a shard's log and snapshot.

use leasehold_model::{RefillRate, Stamp};
use leasehold_shard::RefillLease;

use crate::proto::leasehold::storage::v1 as storage;

/// The lease applies to limits that are divided among this many `regions`. Its rate is a percentage of the
/// normal one.
pub(crate) fn to_proto(lease: RefillLease) -> storage::RefillLease {
    storage::RefillLease {
        regions: lease.regions.into(),
        percent: lease.rate.percent().into(),
        until: lease.until.0,
    }
}

/// Out-of-range values, which no leader writes, yield a lease that matches no limit or has the minimum rate.
pub(crate) fn from_proto(proto: storage::RefillLease) -> RefillLease {
    RefillLease {
        regions: u8::try_from(proto.regions).unwrap_or(0),
        rate: RefillRate::from_percent(proto.percent),
        until: Stamp(proto.until),
    }
}
