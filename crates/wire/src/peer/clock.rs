//! Reads a peer's wall clock, to measure its offset.

use bytes::{Buf, Bytes};
use leasehold_model::WallTime;
use prost::Message as _;

use super::PeerError;
use crate::proto::leasehold::peer::v1 as proto;

/// A node's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReply {
    /// Its current time.
    pub wall: WallTime,
}

impl ClockReply {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        proto::ClockReply { wall: self.wall.0 }.encode_to_vec().into()
    }

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        Ok(Self { wall: WallTime(proto::ClockReply::decode(from)?.wall) })
    }
}
