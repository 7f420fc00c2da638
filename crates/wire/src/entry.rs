//! Encodes a shard's log entries, the batches forwarded to its leader, and its replies.
//!
//! Invariant: decoding never panics, whatever the bytes, and allocates in proportion to them; every replica decodes the same
//! bytes to the same value or to the same error. What a command may refer to is checked by `Shard::apply`, not here.

mod command;
mod write_behind;

use bytes::{Buf, Bytes};
use leasehold_limit::Limit;
use leasehold_model::{Nanos, RulesVersion, Stamp, TenantId, TraceContext};
use leasehold_shard::{Batch, Bounds, Entry, LimitSpec, Reply};
use prost::{DecodeError, Message as _};

use crate::limit::{LimitProtoError, options};
use crate::part::try_collect;
use crate::proto::leasehold::storage::v1 as storage;
use crate::proto::leasehold::v1;
use crate::reply;
use crate::trace::{self, TRACES_MAX};

pub(crate) use command::{acquire_from_proto, acquire_to_proto};

/// A log entry or batch cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The protobuf encoding is malformed.
    #[error("not an entry: {0}")]
    Malformed(#[from] DecodeError),
    /// An entry without its leader's timestamp.
    #[error("at: it is absent; an entry carries its leader's timestamp")]
    NoStamp,
    /// An invalid limit.
    #[error("limits[{index}].limit: {error}")]
    Limit {
        /// Its position.
        index: usize,
        /// What is wrong.
        error: LimitProtoError,
    },
    /// A required field is missing.
    #[error("{list}[{index}].{field}: it is absent")]
    Absent {
        /// Which list.
        list: &'static str,
        /// Position in the list.
        index: usize,
        /// The missing field.
        field: &'static str,
    },
    /// A reset whose lists of high and low key halves differ in length.
    #[error("commands[{index}].reset: {high} upper halves of keys for {low} lower ones")]
    KeyColumns {
        /// Its position.
        index: usize,
        /// The number of high halves.
        high: usize,
        /// The number of low halves.
        low: usize,
    },
}

/// A shard's replies cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepliesError {
    /// The protobuf encoding is malformed.
    #[error("not replies: {0}")]
    Malformed(#[from] DecodeError),
    /// A reply of no kind that this version knows.
    #[error("replies[{index}].reply: it is absent, or of a kind that a later version added")]
    Absent {
        /// Its position.
        index: usize,
    },
    /// An unknown kind of refusal.
    #[error("replies[{index}].refused.refusal: {number} is unknown")]
    Refusal {
        /// Its position.
        index: usize,
        /// The number.
        number: i32,
    },
    /// A fallback slot that is out of range.
    #[error("replies[{index}].leased.slot: {max} is the largest", max = u16::MAX)]
    Slot {
        /// Its position.
        index: usize,
    },
}

/// Encodes a log entry: a batch with its leader's timestamp.
#[must_use]
pub fn encode_entry(at: Stamp, batch: &Batch) -> Bytes {
    encode(Some(at), batch, &[])
}

/// Encodes an entry with its standing lease and usage.
#[must_use]
pub fn encode_log_entry(entry: &Entry) -> Bytes {
    let (write_behind, refill_lease) =
        (write_behind::to_proto(entry), entry.refill.map(crate::refill::to_proto));
    storage::Batch { write_behind, refill_lease, ..to_proto(Some(entry.at), &entry.batch, &[]) }
        .encode_to_vec()
        .into()
}

/// Decodes the entry, with its standing lease and usage.
///
/// # Errors
/// [`EntryError`] if the bytes are malformed or a field is invalid.
pub fn decode_log_entry(from: impl Buf) -> Result<Entry, EntryError> {
    let mut proto = storage::Batch::decode(from)?;
    let at = Stamp(proto.at.ok_or(EntryError::NoStamp)?);
    let (standing_lease, refill) =
        (proto.write_behind.take(), proto.refill_lease.map(crate::refill::from_proto));
    let entry = Entry { at, refill, batch: batch_from_proto(proto)?, ..Entry::default() };
    let Some(standing_lease) = standing_lease else { return Ok(entry) };
    let usage = write_behind::usage_from_proto(at, &standing_lease)?;
    // `holder` identifies the leader, and `renew` says whether it has the standing lease after this entry.
    Ok(Entry { usage, holder: Some(standing_lease.holder), renew: standing_lease.renew, ..entry })
}

/// Decodes only an entry's timestamp and batch.
///
/// # Errors
/// [`EntryError`] if the bytes are malformed or a field is invalid.
pub fn decode_entry(from: impl Buf) -> Result<(Stamp, Batch), EntryError> {
    decode_log_entry(from).map(|entry| (entry.at, entry.batch))
}

/// Encodes a batch that has no timestamp yet.
#[must_use]
pub fn encode_batch(batch: &Batch) -> Bytes {
    encode(None, batch, &[])
}

/// Like [`encode_batch`], with up to [`TRACES_MAX`] trace contexts.
#[must_use]
pub fn encode_traced(batch: &Batch, traces: &[TraceContext]) -> Bytes {
    encode(None, batch, traces)
}

/// Decodes a batch, and ignores any timestamp.
///
/// # Errors
/// [`EntryError`] if the bytes are malformed or a field is invalid.
pub fn decode_batch(from: impl Buf) -> Result<Batch, EntryError> {
    batch_from_proto(storage::Batch::decode(from)?)
}

/// Like [`decode_batch`], with up to [`TRACES_MAX`] trace contexts.
pub(crate) fn decode_traced(from: impl Buf) -> Result<(Batch, Vec<TraceContext>), EntryError> {
    let proto = storage::Batch::decode(from)?;
    let traces = proto.traces.iter().take(TRACES_MAX).filter_map(trace::from_proto).collect();
    Ok((batch_from_proto(proto)?, traces))
}

/// Encodes a batch's replies, one per command.
#[must_use]
pub fn encode_replies(replies: &[Reply]) -> Bytes {
    let replies = replies.iter().map(reply_to_proto).collect();
    storage::Replies { replies }.encode_to_vec().into()
}

/// Decodes the replies.
///
/// # Errors
/// [`RepliesError`] if the bytes are malformed or a field is invalid.
pub fn decode_replies(from: impl Buf) -> Result<Vec<Reply>, RepliesError> {
    let replies = storage::Replies::decode(from)?.replies.into_iter().enumerate();
    try_collect(replies.map(|(index, proto)| reply_from_proto(index, proto)))
}

fn encode(at: Option<Stamp>, batch: &Batch, traces: &[TraceContext]) -> Bytes {
    to_proto(at, batch, traces).encode_to_vec().into()
}

fn to_proto(at: Option<Stamp>, batch: &Batch, traces: &[TraceContext]) -> storage::Batch {
    storage::Batch {
        at: at.map(|at| at.0),
        limits: limits_to_proto(&batch.limits),
        commands: batch.commands.iter().map(command::to_proto).collect(),
        settled: batch.settled.iter().map(command::settled_to_proto).collect(),
        bounds: batch.bounds.as_ref().map(bounds_to_proto),
        traces: traces.iter().take(TRACES_MAX).copied().map(trace::to_proto).collect(),
        write_behind: None,
        refill_lease: None,
    }
}

fn batch_from_proto(proto: storage::Batch) -> Result<Batch, EntryError> {
    let commands = proto.commands.into_iter().enumerate();
    Ok(Batch {
        limits: limits_from_proto(&proto.limits)?,
        commands: try_collect(commands.map(|(index, proto)| command::from_proto(index, proto)))?,
        settled: proto.settled.iter().map(command::settled_from_proto).collect(),
        bounds: proto.bounds.as_ref().map(bounds_from_proto),
    })
}

/// A shard's resource limits. `items_max` bounds the demands, refund items or keys of one command.
fn bounds_to_proto(bounds: &Bounds) -> storage::Bounds {
    storage::Bounds {
        keys_per_tenant_max: bounds.keys_per_tenant_max,
        keys_max: bounds.keys_max,
        replies_per_tenant_max: bounds.replies_per_tenant_max,
        retry_window: bounds.retry_window.0,
        items_max: bounds.items_max,
        leases_max: bounds.leases_max,
    }
}

fn bounds_from_proto(proto: &storage::Bounds) -> Bounds {
    Bounds {
        keys_per_tenant_max: proto.keys_per_tenant_max,
        keys_max: proto.keys_max,
        replies_per_tenant_max: proto.replies_per_tenant_max,
        retry_window: Nanos(proto.retry_window),
        items_max: proto.items_max,
        leases_max: proto.leases_max,
    }
}

pub(crate) fn limits_to_proto(limits: &[LimitSpec]) -> Vec<storage::LimitSpec> {
    let spec = |spec: &LimitSpec| storage::LimitSpec {
        tenant: spec.tenant.0,
        version: spec.version.0,
        // When that version of the rules took effect.
        since: spec.since.0,
        limit: Some(v1::Limit::from(&spec.limit)),
        options: options::to_proto(&spec.limit),
    };
    limits.iter().map(spec).collect()
}

pub(crate) fn limits_from_proto(limits: &[storage::LimitSpec]) -> Result<Vec<LimitSpec>, EntryError> {
    let spec = |(index, proto): (usize, &storage::LimitSpec)| {
        let absent = EntryError::Absent { list: "limits", index, field: "limit" };
        let limit = proto.limit.as_ref().ok_or(absent)?;
        let limit = Limit::try_from(limit).and_then(|limit| options::apply_to_limit(limit, proto.options));
        let limit = limit.map_err(|error| EntryError::Limit { index, error })?;
        let (tenant, version) = (TenantId(proto.tenant), RulesVersion(proto.version));
        Ok(LimitSpec { tenant, version, since: Stamp(proto.since), limit })
    };
    try_collect(limits.iter().enumerate().map(spec))
}

fn reply_to_proto(reply: &Reply) -> storage::Reply {
    use storage::reply::Reply as Proto;
    let reply = match reply {
        Reply::Acquired(acquired) => Proto::Acquired(reply::acquired_to_proto(acquired)),
        Reply::Refunded(units) => Proto::Refunded(v1::RefundedUnits { units: units.clone() }),
        // `held` is how many of the reset counters had usage.
        Reply::Reset(held) => Proto::Reset(storage::Reset { held: *held }),
        Reply::Refused(refusal) => Proto::Refused(reply::refusal_to_proto(*refusal)),
        Reply::Leased(leased) => Proto::Leased(reply::leased_to_proto(leased)),
    };
    storage::Reply { reply: Some(reply) }
}

fn reply_from_proto(index: usize, proto: storage::Reply) -> Result<Reply, RepliesError> {
    use storage::reply::Reply as Proto;
    Ok(match proto.reply.ok_or(RepliesError::Absent { index })? {
        Proto::Acquired(acquired) => Reply::Acquired(reply::acquired_from_proto(acquired)),
        Proto::Refunded(refunded) => Reply::Refunded(refunded.units),
        Proto::Reset(reset) => Reply::Reset(reset.held),
        Proto::Leased(leased) => {
            Reply::Leased(reply::leased_from_proto(&leased).ok_or(RepliesError::Slot { index })?)
        }
        Proto::Refused(refused) => {
            let number = refused.refusal;
            Reply::Refused(
                reply::refusal_from_proto(&refused).ok_or(RepliesError::Refusal { index, number })?,
            )
        }
    })
}

#[cfg(test)]
mod tests;
