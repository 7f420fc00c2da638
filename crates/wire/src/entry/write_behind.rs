//! The part of a log entry that belongs to the standing lease. `holder` is a random id of the leader, and
//! `usage` is what it admitted from memory since its previous entry.

use leasehold_model::{Key, Stamp};
use leasehold_shard::{Charge, Entry, Usage};

use super::{EntryError, limits_from_proto, limits_to_proto};
use crate::proto::leasehold::storage::v1 as storage;

/// Absent if no leader holds or wants the standing lease, so that such an entry has the same bytes as below
/// feature level 5.
pub(super) fn to_proto(entry: &Entry) -> Option<storage::WriteBehind> {
    let charge = |charge: &Charge| storage::Charge {
        key_high: charge.key.high,
        key_low: charge.key.low,
        limit: charge.limit,
        units: charge.units,
        age: entry.at.since(charge.at).0,
    };
    Some(storage::WriteBehind {
        holder: entry.holder?,
        // Whether that leader has the standing lease after this entry.
        renew: entry.renew,
        limits: limits_to_proto(&entry.usage.limits),
        charges: entry.usage.charges.iter().map(charge).collect(),
    })
}

pub(super) fn usage_from_proto(at: Stamp, proto: &storage::WriteBehind) -> Result<Usage, EntryError> {
    let charge = |charge: &storage::Charge| Charge {
        key: Key { high: charge.key_high, low: charge.key_low },
        limit: charge.limit,
        units: charge.units,
        at: Stamp(at.0.saturating_sub(charge.age)),
    };
    Ok(Usage {
        limits: limits_from_proto(&proto.limits)?,
        charges: proto.charges.iter().map(charge).collect(),
    })
}
