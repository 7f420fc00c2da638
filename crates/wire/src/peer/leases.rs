//! Lists the outstanding leases of the shards that a node leads, for the admin API.

use bytes::{Buf, Bytes};
use leasehold_lease::EdgeId;
use leasehold_model::{Key, Nanos, ShardId, TenantId};
use leasehold_shard::{LeaseStats, ListedLease};
use prost::Message as _;

use super::PeerError;
use crate::proto::leasehold::peer::v1 as proto;

/// Asks for leases of the shards that the receiver leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeasesRequest {
    /// The most leases to return.
    pub most: u32,
    /// Only of this tenant's counters.
    pub tenant: Option<TenantId>,
}

/// A node's outstanding leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasesReply {
    /// The statistics of each shard that it leads.
    pub shards: Vec<(ShardId, LeaseStats)>,
    /// The leases with the most outstanding tokens first, each with its shard.
    pub leases: Vec<(ShardId, ListedLease)>,
    /// Whether there are more.
    pub more: bool,
}

impl LeasesRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let tenant = self.tenant.map(|tenant| tenant.0);
        proto::LeasesRequest { most: self.most, tenant }.encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto::LeasesRequest { most, tenant } = proto::LeasesRequest::decode(from)?;
        Ok(Self { most, tenant: tenant.map(TenantId) })
    }
}

impl LeasesReply {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let shards = self.shards.into_iter().map(shard_to_proto).collect();
        let leases = self.leases.into_iter().map(lease_to_proto).collect();
        proto::LeasesReply { shards, leases, more: self.more }.encode_to_vec().into()
    }

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto::LeasesReply { shards, leases, more } = proto::LeasesReply::decode(from)?;
        let shards = shards.into_iter().map(shard_from_proto).collect();
        Ok(Self { shards, leases: leases.into_iter().map(lease_from_proto).collect(), more })
    }
}

/// `entries` counts leases plus holders' demand records. `violations` counts accounting errors, and
/// `excess_max` is the most by which a counter's tokens exceeded its capacity.
fn shard_to_proto((shard, stats): (ShardId, LeaseStats)) -> proto::ShardLeases {
    let LeaseStats {
        leases,
        entries,
        out,
        grants,
        granted,
        spent,
        returned,
        lapsed,
        gates,
        violations,
        excess_max,
    } = stats;
    proto::ShardLeases {
        shard: shard.0,
        leases,
        entries,
        out,
        grants,
        granted,
        spent,
        returned,
        lapsed,
        gates,
        violations,
        excess_max,
    }
}

fn shard_from_proto(proto: proto::ShardLeases) -> (ShardId, LeaseStats) {
    let proto::ShardLeases { shard, leases, entries, out, .. } = proto;
    let proto::ShardLeases {
        grants, granted, spent, returned, lapsed, gates, violations, excess_max, ..
    } = proto;
    let stats = LeaseStats {
        leases,
        entries,
        out,
        grants,
        granted,
        spent,
        returned,
        lapsed,
        gates,
        violations,
        excess_max,
    };
    (ShardId(shard), stats)
}

fn lease_to_proto((shard, lease): (ShardId, ListedLease)) -> proto::Lease {
    let ListedLease { key, tenant, edge, granted, spent, returned, expires_in } = lease;
    let edge = Key::from_u128(edge.0);
    proto::Lease {
        shard: shard.0,
        key_high: key.high,
        key_low: key.low,
        tenant: tenant.0,
        edge_high: edge.high,
        edge_low: edge.low,
        granted,
        spent,
        returned,
        expires_in_ns: expires_in.0,
    }
}

fn lease_from_proto(proto: proto::Lease) -> (ShardId, ListedLease) {
    let lease = ListedLease {
        key: Key { high: proto.key_high, low: proto.key_low },
        tenant: TenantId(proto.tenant),
        edge: EdgeId(Key { high: proto.edge_high, low: proto.edge_low }.to_u128()),
        granted: proto.granted,
        spent: proto.spent,
        returned: proto.returned,
        expires_in: Nanos(proto.expires_in_ns),
    };
    (ShardId(proto.shard), lease)
}
