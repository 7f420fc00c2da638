//! Converts a limit's operation, lockout, billing day, commit mode and share between
//! `leasehold.v1.LimitOptions` and [`Limit`].
//!
//! Invariant: a limit without options encodes to the same bytes as before feature level 4.
//!
//! [`Operation`] says how a cost is applied to a counter, and documents each variant. Their arguments share
//! two protobuf fields, named after their first use: `wait_max` carries a duration, a timestamp or a hold,
//! and `keep` a number of tokens, or the failure mode of a check.

use leasehold_limit::late::WhenLate;
use leasehold_limit::{CommitMode, Consistency, Limit, Operation, RegionCopy, RegionShare};
use leasehold_model::{Nanos, Stamp};

use super::LimitProtoError;
use crate::proto::leasehold::v1::{self, CounterOperation, LimitOptions, QuotaOperation};

/// How regions coordinate their copies of a counter. Numbered from 1 in the second byte of `regions`.
/// With `SingleOwner`, one region decides all requests of a key.
const CONSISTENCIES: [Consistency; 3] =
    [Consistency::Eventual, Consistency::Strict, Consistency::SingleOwner];

pub(crate) fn to_proto(limit: &Limit) -> Option<LimitOptions> {
    let (operation, wait_max) = match limit.operation() {
        Operation::Check => (CounterOperation::Unspecified.into(), 0),
        // A check that a shaper refuses if it would wait longer.
        Operation::CheckWithin(wait_max) => (CounterOperation::CheckWithin.into(), wait_max.0),
        // A check that may go into debt.
        Operation::Overdraw => (CounterOperation::Overdraw.into(), 0),
        Operation::Report => (CounterOperation::Report.into(), 0),
        // A check that is charged even if it is refused.
        Operation::Count => (CounterOperation::Count.into(), 0),
        Operation::Refund => (CounterOperation::Refund.into(), 0),
        // Binds a request id to all parts of a request. With `BindRefused`, another shard has refused it.
        Operation::Bind => (CounterOperation::Bind.into(), 0),
        Operation::BindRefused => (CounterOperation::BindRefused.into(), 0),
        Operation::TransferIn { .. } => (CounterOperation::TransferIn.into(), 0),
        Operation::TransferOut(refill_time) => (CounterOperation::TransferOut.into(), refill_time.0),
        // Copies usage from another counter.
        Operation::Import(charged_at) => (CounterOperation::TransferIn.into(), charged_at.0.max(1)),
        Operation::Hold => (QuotaOperation::Hold.into(), 0),
        Operation::Settle { hold, .. } => (QuotaOperation::Settle.into(), hold),
        // Restarts the expiry of a concurrency slot.
        Operation::Renew { hold } => (QuotaOperation::Renew.into(), hold),
        // Only reads the usage.
        Operation::Inspect => (QuotaOperation::Inspect.into(), 0),
        Operation::Refuse(wait) => (QuotaOperation::Refuse.into(), wait.0),
        other => unreachable!("{other:?} was added without a wire format"),
    };
    let commit_mode = match limit.commit_mode() {
        CommitMode::Unspecified => v1::CommitMode::Unspecified,
        CommitMode::WriteBehind => v1::CommitMode::WriteBehind,
        CommitMode::WriteThrough => v1::CommitMode::WriteThrough,
    };
    let (region, regions) = region_to_proto(limit);
    let options = LimitOptions {
        operation,
        wait_max,
        block_for: limit.block_for().map_or(0, |length| length.0),
        billing_day: limit.billing_day().map_or(0, u32::from),
        commit_mode: commit_mode.into(),
        regions,
        region,
        keep: if let Operation::TransferIn { keep } | Operation::Settle { cost: keep, .. } = limit.operation()
        {
            keep
        } else {
            match limit.when_late() {
                WhenLate::Unspecified => 0,
                WhenLate::Charge => 1,
                WhenLate::RollBack => 2,
                WhenLate::Unhurried => 3,
            }
        },
    };
    (options != LimitOptions::default()).then_some(options)
}

/// `limit` with the options that accompanied it.
pub(crate) fn apply_to_limit(limit: Limit, options: Option<LimitOptions>) -> Result<Limit, LimitProtoError> {
    let Some(options) = options else { return Ok(limit) };
    let operation = operation(&options).ok_or(LimitProtoError::Operation(options.operation))?;
    // A mode of a later version reads as unspecified, which is always safe.
    let commit_mode = match options.commit_mode() {
        v1::CommitMode::Unspecified => CommitMode::Unspecified,
        v1::CommitMode::WriteBehind => CommitMode::WriteBehind,
        v1::CommitMode::WriteThrough => CommitMode::WriteThrough,
    };
    let limit = limit
        .with_operation(operation)
        .with_block_for(Nanos(options.block_for))
        .with_commit_mode(commit_mode)
        .with_when_late(match (operation, options.keep) {
            (Operation::TransferIn { .. } | Operation::Settle { .. }, _) | (_, 0 | 4..) => {
                WhenLate::Unspecified
            }
            (_, 1) => WhenLate::Charge,
            (_, 2) => WhenLate::RollBack,
            (_, 3) => WhenLate::Unhurried,
        });
    let limit = match (options.region, options.regions) {
        (_, 0) => limit,
        (region, regions) => {
            with_region(limit, region, regions).ok_or(LimitProtoError::RegionShare { region, regions })?
        }
    };
    match options.billing_day {
        0 => Ok(limit),
        day => u8::try_from(day)
            .ok()
            .and_then(|day| limit.with_billing_day(day))
            .ok_or(LimitProtoError::BillingDay(day)),
    }
}

fn operation(options: &LimitOptions) -> Option<Operation> {
    let Ok(known) = CounterOperation::try_from(options.operation) else {
        return match QuotaOperation::try_from(options.operation).ok()? {
            QuotaOperation::Unspecified => None,
            QuotaOperation::Hold => Some(Operation::Hold),
            QuotaOperation::Settle => Some(Operation::Settle { hold: options.wait_max, cost: options.keep }),
            QuotaOperation::Renew => Some(Operation::Renew { hold: options.wait_max }),
            QuotaOperation::Inspect => Some(Operation::Inspect),
            QuotaOperation::Refuse => Some(Operation::Refuse(Nanos(options.wait_max))),
        };
    };
    Some(match known {
        CounterOperation::Unspecified => Operation::Check,
        CounterOperation::CheckWithin => Operation::CheckWithin(Nanos(options.wait_max)),
        CounterOperation::Overdraw => Operation::Overdraw,
        CounterOperation::Report => Operation::Report,
        CounterOperation::Count => Operation::Count,
        CounterOperation::Refund => Operation::Refund,
        CounterOperation::Bind => Operation::Bind,
        CounterOperation::BindRefused => Operation::BindRefused,
        CounterOperation::TransferIn if options.wait_max > 0 => Operation::Import(Stamp(options.wait_max)),
        CounterOperation::TransferIn => Operation::TransferIn { keep: options.keep },
        CounterOperation::TransferOut => Operation::TransferOut(Nanos(options.wait_max)),
    })
}

fn with_region(limit: Limit, region: u32, regions: u32) -> Option<Limit> {
    let region = region.try_into().ok()?;
    match u16::try_from(regions).ok()?.to_le_bytes() {
        [regions, 0] => limit.with_region_share(RegionShare::new(region, regions)?),
        [regions, number] => Some(limit.with_region_copy(RegionCopy::new(
            region,
            regions,
            *CONSISTENCIES.get(usize::from(number - 1))?,
        )?)),
    }
}

fn region_to_proto(limit: &Limit) -> (u32, u32) {
    let Some(copy) = limit.region_copy() else {
        return limit.region_share().map_or((0, 0), |share| (share.region().into(), share.regions().into()));
    };
    let number = (1..).zip(CONSISTENCIES).find(|&(_, known)| known == copy.consistency());
    let (number, _) = number.expect("every consistency has a wire format");
    (copy.region().into(), u16::from_le_bytes([copy.regions(), number]).into())
}
