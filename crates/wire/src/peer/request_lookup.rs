//! Looks up a request id in the reply caches of the shards that a node leads, for the admin API. Protobuf
//! calls this a *recall*, which is unrelated to lease recalls.

use bytes::{Buf, Bytes};
use leasehold_model::{Key, Nanos, RequestId, ShardId};
use prost::Message as _;

use super::PeerError;
use crate::part::required;
use crate::proto::leasehold::peer::v1 as proto;
use crate::proto::leasehold::storage::v1 as storage;

/// The request id to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LookupRequest(pub RequestId);

/// The cached outcomes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LookupReply {
    /// The shards that were searched. One that is missing from `parts` has no cached reply.
    pub shards: Vec<ShardId>,
    /// The parts of the request that were answered there.
    pub parts: Vec<(ShardId, CachedPart)>,
}

/// What one shard answered to its part of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedPart {
    /// Whether its counters were charged.
    pub admitted: bool,
    /// The number of the request's counters on that shard.
    pub counters: u32,
    /// How long ago that was, by the shard's time.
    pub ago: Nanos,
}

impl LookupRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let Key { high, low } = Key::from_u128(self.0.session);
        let id = storage::RequestId { session_high: high, session_low: low, seq: self.0.seq };
        proto::RecallRequest { id: Some(id) }.encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let id = required(proto::RecallRequest::decode(from)?.id, "id")?;
        let session = Key { high: id.session_high, low: id.session_low }.to_u128();
        Ok(Self(RequestId { session, seq: id.seq }))
    }
}

impl LookupReply {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let part = |(shard, part): (ShardId, CachedPart)| proto::RecalledPart {
            shard: shard.0,
            admitted: part.admitted,
            counters: part.counters,
            ago_ns: part.ago.0,
        };
        let shards = self.shards.iter().map(|shard| shard.0).collect();
        proto::RecallReply { shards, parts: self.parts.into_iter().map(part).collect() }
            .encode_to_vec()
            .into()
    }

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto::RecallReply { shards, parts } = proto::RecallReply::decode(from)?;
        let part = |part: proto::RecalledPart| {
            let proto::RecalledPart { shard, admitted, counters, ago_ns } = part;
            (ShardId(shard), CachedPart { admitted, counters, ago: Nanos(ago_ns) })
        };
        let shards = shards.into_iter().map(ShardId).collect();
        Ok(Self { shards, parts: parts.into_iter().map(part).collect() })
    }
}
