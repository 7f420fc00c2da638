//! The head of a snapshot: everything but its counters and replies. New small fields of the snapshot belong here.
//!
//! `last` is the latest timestamp applied, `cursor` the sweep's position, and `slots` the fallback slots.
//! `standing` holds the standing lease and the refill lease, whose rate last rose at `refill_raised`.

use leasehold_lease::ledger::LedgerRecord;
use leasehold_limit::Limit;
use leasehold_model::{Key, RulesVersion, Stamp, TenantId};
use leasehold_shard::{Head, LeaderPermissions, LimitSpec, StandingLease, StoredLimit};

use super::{SnapshotError, ledger};
use crate::limit::options;
use crate::proto::leasehold::storage::v1 as storage;
use crate::proto::leasehold::v1;
use crate::refill;

/// The message that opens the body. Leases and their holders are left out: they are written last, one at a time.
pub(super) fn to_proto(head: &Head) -> storage::Snapshot {
    storage::Snapshot {
        last: head.last.0,
        cursor_high: head.cursor.high,
        cursor_low: head.cursor.low,
        limits: head.limits.iter().map(stored_limit_to_proto).collect(),
        slots: head.ledger.slots.iter().map(ledger::slot_to_proto).collect(),
        lease_totals: Some(ledger::totals_to_proto(&head.ledger.totals)),
        next_lease: head.ledger.next,
        standing_lease: head
            .standing
            .lease
            .map(|lease| storage::StandingLease { holder: lease.holder, until: lease.until.0 }),
        takeovers: head.standing.takeovers.iter().map(|at| at.0).collect(),
        refill_lease: head.standing.refill.map(refill::to_proto),
        refill_raised: head.standing.refill_raised.0,
        ..storage::Snapshot::default()
    }
}

pub(super) fn from_proto(body: &storage::Snapshot) -> Result<Head, SnapshotError> {
    let limits = body.limits.iter().enumerate().map(|(index, stored)| stored_limit_from_proto(index, stored));
    let slots = body.slots.iter().enumerate().map(|(index, slot)| ledger::slot_from_proto(index, slot));
    let ledger = LedgerRecord {
        next: body.next_lease,
        totals: body.lease_totals.as_ref().map(ledger::totals_from_proto).unwrap_or_default(),
        leases: body.leases.iter().map(ledger::lease_from_proto).collect(),
        holders: body.holders.iter().map(ledger::holder_from_proto).collect(),
        slots: slots.collect::<Result<_, _>>()?,
    };
    Ok(Head {
        last: Stamp(body.last),
        cursor: Key { high: body.cursor_high, low: body.cursor_low },
        limits: limits.collect::<Result<_, _>>()?,
        ledger,
        standing: LeaderPermissions {
            lease: body
                .standing_lease
                .map(|lease| StandingLease { holder: lease.holder, until: Stamp(lease.until) }),
            takeovers: body.takeovers.iter().copied().map(Stamp).collect(),
            refill: body.refill_lease.map(refill::from_proto),
            refill_raised: Stamp(body.refill_raised),
        },
    })
}

/// `Under` is the limit that counters were last written under. `since` is when its rules took effect, and
/// `carried` when the counters were converted from a different limit.
fn stored_limit_to_proto(stored: &StoredLimit) -> storage::Under {
    storage::Under {
        tenant: stored.spec.tenant.0,
        version: stored.spec.version.0,
        limit: Some(v1::Limit::from(&stored.spec.limit)),
        options: options::to_proto(&stored.spec.limit),
        carried: stored.carried.0,
        since: stored.spec.since.0,
    }
}

fn stored_limit_from_proto(index: usize, proto: &storage::Under) -> Result<StoredLimit, SnapshotError> {
    let absent = SnapshotError::Absent { list: "limits", index, field: "limit" };
    let limit = proto.limit.as_ref().ok_or(absent)?;
    let limit = Limit::try_from(limit).and_then(|limit| options::apply_to_limit(limit, proto.options));
    let limit = limit.map_err(|error| SnapshotError::Limit { index, error })?;
    let (tenant, version) = (TenantId(proto.tenant), RulesVersion(proto.version));
    let spec = LimitSpec { tenant, version, since: Stamp(proto.since), limit };
    Ok(StoredLimit { spec, carried: Stamp(proto.carried) })
}
