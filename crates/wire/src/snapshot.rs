//! A shard's snapshot as bytes: an envelope that every version can read, and a body of a numbered format.
//!
//! Invariant: decoding never panics, whatever the bytes, and allocates in proportion to them. Only the structure is checked
//! here; the `shard` crate checks consistency.
//!
//! [`write_shard`] and [`read_shard`] stream the same bytes that [`encode_snapshot`] and [`decode_snapshot`] hold whole.
//! [`write_shard_paced`] also lets its caller pause between batches of counters.
//! Everything but counters and replies is converted in `head`.

mod counter;
mod head;
mod ledger;
mod read;
pub(crate) mod reply;
mod write;

use leasehold_model::RefillRate;
use leasehold_shard::{Bounds, Head, LeaderPermissions, Shard, Snapshot};
use prost::{DecodeError, Message as _};

use crate::envelope;
use crate::limit::LimitProtoError;
use crate::proto::leasehold::storage::v1 as storage;

pub use crate::envelope::{EnvelopeError, SNAPSHOT_FORMAT};
pub use read::{ReadError, read_shard};
pub use write::{encode_snapshot, write_shard, write_shard_paced};

/// The field keys of the body's long lists: the field number, and the wire type of a message.
const COUNTER_KEY: u8 = 5 << 3 | 2;
const REPLY_KEY: u8 = 6 << 3 | 2;
const LEASE_KEY: u8 = 7 << 3 | 2;
const HOLDER_KEY: u8 = 8 << 3 | 2;
/// The field key of the body in its envelope.
const BODY_KEY: u8 = 3 << 3 | 2;

/// Bytes that are buffered while a snapshot is written or read.
const BUFFER_BYTES: usize = 64 << 10;

/// This version cannot read the snapshot. Fetch another copy; for [`EnvelopeError::Format`] upgrade first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The envelope is malformed, corrupt or of an unknown format.
    #[error("{0}")]
    Envelope(#[from] EnvelopeError),
    /// The body is malformed.
    #[error("the snapshot's body can't be decoded: {0}")]
    Body(DecodeError),
    /// An invalid limit.
    #[error("limits[{index}]: {error}")]
    Limit {
        /// Its position.
        index: usize,
        /// What is wrong.
        error: LimitProtoError,
    },
    /// A required field is missing.
    #[error("{list}[{index}]: {field} is absent")]
    Absent {
        /// Which list.
        list: &'static str,
        /// Position in the list.
        index: usize,
        /// The missing field.
        field: &'static str,
    },
    /// A sliding log whose parallel lists differ in length.
    #[error("counters[{index}]: the log has {stamps} timestamps for {units} units")]
    LogColumns {
        /// Its position.
        index: usize,
        /// The number of timestamps.
        stamps: usize,
        /// The number of token counts.
        units: usize,
    },
    /// An unknown kind of refusal.
    #[error("replies[{index}]: refusal {number} is unknown")]
    Refusal {
        /// Its position.
        index: usize,
        /// The number.
        number: i32,
    },
    /// A fallback slot that is out of range.
    #[error("{list}[{index}]: {max} is the largest slot", max = u16::MAX)]
    Slot {
        /// Which list.
        list: &'static str,
        /// Position in the list.
        index: usize,
    },
}

/// Decodes the snapshot.
///
/// # Errors
/// [`SnapshotError`] if the bytes are malformed or a field is invalid.
pub fn decode_snapshot(bytes: &[u8]) -> Result<Snapshot, SnapshotError> {
    decode_body(storage::Snapshot::decode(envelope::open(bytes)?).map_err(SnapshotError::Body)?)
}

fn decode_body(body: storage::Snapshot) -> Result<Snapshot, SnapshotError> {
    // The latest timestamp, the sweep's position, and in `standing` the standing lease and the refill lease.
    let Head { last, cursor, limits, ledger, standing } = head::from_proto(&body)?;
    let counters = body.counters.into_iter().enumerate();
    let counters =
        counters.map(|(index, proto)| counter::from_proto(index, proto)).collect::<Result<_, _>>()?;
    let snapshot =
        Snapshot { last, cursor, limits, counters, replies: reply::all_from_proto(body.replies)?, ledger };
    Ok(at_normal_refill(&snapshot, standing).unwrap_or(snapshot))
}

/// A [`Snapshot`] cannot hold a refill lease, so this credits the shares with what the lease has refilled so far.
/// `None` if they refill at the normal rate anyway, or if the snapshot is inconsistent, which restoring reports.
fn at_normal_refill(snapshot: &Snapshot, permissions: LeaderPermissions) -> Option<Snapshot> {
    permissions.refill.filter(|lease| lease.rate != RefillRate::NORMAL)?;
    let mut shard = Shard::restore(snapshot.clone(), Bounds::default()).ok()?.with_standing(permissions);
    shard.end_refill_lease();
    Some(shard.snapshot())
}

#[cfg(test)]
mod tests;
