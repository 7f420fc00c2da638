//! The envelope of every snapshot: a format number and a checksum, which every version can read.

use bytes::Bytes;
use leasehold_shard::checksum;
use prost::{DecodeError, Message as _};

use crate::proto::leasehold::storage::v1 as storage;

/// The format that is written, and the newest that is read. 2 added leases; a shard of format 1 has none.
pub const SNAPSHOT_FORMAT: u32 = 2;
/// The oldest format that is read.
const SNAPSHOT_FORMAT_MIN: u32 = 1;

/// This version cannot read the snapshot. Fetch another copy; for [`EnvelopeError::Format`] upgrade first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// The envelope is malformed.
    #[error("not a snapshot: {0}")]
    Malformed(#[from] DecodeError),
    /// Written by a newer version, or not by this program.
    #[error(
        "snapshot format {found} is unknown, this version reads up to {SNAPSHOT_FORMAT}: use the version that wrote it, or a later one"
    )]
    Format {
        /// The format it says it has.
        found: u32,
    },
    /// The body is corrupt.
    #[error("the snapshot is damaged: its checksum is {found:016x}, it was written with {expected:016x}")]
    Checksum {
        /// The computed checksum.
        found: u64,
        /// The stored checksum.
        expected: u64,
    },
}

/// Encodes an envelope around `body`.
pub(crate) fn seal(body: Vec<u8>) -> Vec<u8> {
    let checksum = checksum(&body);
    storage::SnapshotEnvelope { format: SNAPSHOT_FORMAT, checksum, body: body.into() }.encode_to_vec()
}

/// Verifies an envelope, and returns its body.
pub(crate) fn open(bytes: &[u8]) -> Result<Bytes, EnvelopeError> {
    let envelope = storage::SnapshotEnvelope::decode(bytes)?;
    verify(&envelope, checksum(&envelope.body))?;
    Ok(envelope.body)
}

/// Checks that this version reads the envelope's format, and that it was sealed with the checksum `found` for its body.
pub(crate) fn verify(envelope: &storage::SnapshotEnvelope, found: u64) -> Result<(), EnvelopeError> {
    if !(SNAPSHOT_FORMAT_MIN..=SNAPSHOT_FORMAT).contains(&envelope.format) {
        return Err(EnvelopeError::Format { found: envelope.format });
    }
    if found != envelope.checksum {
        return Err(EnvelopeError::Checksum { found, expected: envelope.checksum });
    }
    Ok(())
}
