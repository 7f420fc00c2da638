//! The messages of Raft between peers. Their bytes travel as payloads of the peer transport.
//!
//! Invariant: a missing required field is an error, never a default value. Only the consensus crate
//! interprets the fields.

use bytes::Bytes;
use prost::Message;

pub use crate::proto::leasehold::peer::v1::{
    AppendReply, AppendRequest, Entry, LogId, PreVoteReply, PreVoteRequest, SnapshotChunk, SnapshotMeta,
    SnapshotReply, Vote, VoteReply, VoteRequest, append_reply,
};

/// An invalid message from a peer. It is answered as malformed, and has no other effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftMessageError {
    /// The protobuf encoding is malformed.
    #[error("not a message of this type")]
    Malformed,
    /// A required field is missing.
    #[error("`{0}` is missing")]
    Missing(&'static str),
}

/// The message's bytes.
#[must_use]
pub fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}

/// The message that [`encode`] was given. Byte fields share the memory of `from`.
///
/// # Errors
/// The bytes are malformed.
pub fn decode<M: Message + Default>(from: Bytes) -> Result<M, RaftMessageError> {
    M::decode(from).map_err(|_| RaftMessageError::Malformed)
}

/// Unwraps a required field.
///
/// # Errors
/// The field is missing.
pub fn required<T>(part: Option<T>, name: &'static str) -> Result<T, RaftMessageError> {
    part.ok_or(RaftMessageError::Missing(name))
}
