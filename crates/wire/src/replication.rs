//! Encodes cross-region replication: *frames* (messages between shards), a log entry's *exchange*
//! (its cross-region part), and the replication state in snapshots.

use bytes::Bytes;
use leasehold_shard::{Encoded, Entry, Exchange, Frame, Replication};
use prost::Message as _;

use crate::entry::{encode_log_entry, limits_from_proto, limits_to_proto};
use crate::proto::leasehold::storage::v1 as storage;
use crate::snapshot::reply;

/// The bytes are not a valid encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("replication: it is malformed")]
#[non_exhaustive]
pub struct Malformed;

/// Encodes a log entry with its exchange. Without one the bytes are those of [`encode_log_entry`].
#[must_use]
pub fn encode_entry(entry: &Entry, exchange: &Exchange) -> Bytes {
    let bytes = encode_log_entry(entry);
    if exchange.is_empty() { bytes } else { [&bytes[..], &encode(exchange.encode())].concat().into() }
}

/// The exchange in the bytes of a log entry.
///
/// # Errors
/// It is malformed.
pub fn decode_exchange(entry: &[u8]) -> Result<Exchange, Malformed> {
    decode(entry, Exchange::decode).map(Option::unwrap_or_default)
}

/// Encodes a frame.
#[must_use]
pub fn encode_frame(frame: &Frame) -> Bytes {
    encode(Some(frame.encode())).into()
}

/// Decodes the frame.
///
/// # Errors
/// It is malformed.
pub fn decode_frame(bytes: &[u8]) -> Result<Frame, Malformed> {
    decode(bytes, Frame::decode)?.ok_or(Malformed)
}

/// The replication state in the body of a snapshot.
pub(crate) fn decode_state(body: &[u8]) -> Result<Replication, Malformed> {
    decode(body, Replication::decode).map(Option::unwrap_or_default)
}

/// `Encoded` is a value flattened into integers (`words`), with the limits and cached replies that they refer
/// to.
pub(crate) fn encode(encoded: Option<Encoded>) -> Vec<u8> {
    let replication = encoded.map(|encoded| storage::Replication {
        limits: limits_to_proto(&encoded.limits),
        replies: encoded.replies.iter().map(reply::to_proto).collect(),
        words: encoded.words,
    });
    storage::WithReplication { replication }.encode_to_vec()
}

fn decode<T>(bytes: &[u8], read: fn(Encoded) -> Option<T>) -> Result<Option<T>, Malformed> {
    let Some(proto) = storage::WithReplication::decode(bytes).map_err(|_| Malformed)?.replication else {
        return Ok(None);
    };
    let mut encoded = Encoded::default();
    encoded.limits = limits_from_proto(&proto.limits).map_err(|_| Malformed)?;
    encoded.replies = reply::all_from_proto(proto.replies).map_err(|_| Malformed)?;
    encoded.words = proto.words;
    read(encoded).map(Some).ok_or(Malformed)
}
