//! The validated requests and replies between nodes, other than Raft's.
//!
//! Invariant: decoding never panics, and allocates in proportion to the input. Messages from non-members are bounded here.
//! The transport's frame identifies the call that a message belongs to.

mod bootstrap;
mod change;
mod clock;
mod export;
mod leader;
mod leases;
mod names;
mod refill;
mod request_lookup;
mod rule_files;
mod stats;
mod status;

use leasehold_control::ClusterId;
use leasehold_model::{Key, NodeId};
use prost::DecodeError;

use crate::control::ControlError;
use crate::entry::{EntryError, RepliesError};
use crate::part::PartError;
use crate::proto::leasehold::peer::v1 as proto;

pub use bootstrap::{
    BOOTSTRAP_NODES_MAX, BOOTSTRAP_TEXT_BYTES_MAX, BootstrapRecord, BootstrapRecordReply,
    BootstrapStateReply, BootstrapStateRequest, JoinReply, JoinRequest,
};
pub use change::{Change, ChangeReply, ChangeRequest};
pub use clock::ClockReply;
// A backup fetches each group's state from its leader.
pub use export::{ExportChunk, ExportRequest};
pub use leader::{CommandRequest, ForwardedBatch, LeaderResponse, Payload, PreviewRequest};
pub use leases::{LeasesReply, LeasesRequest};
pub use names::{EdgeNamesReply, EdgeNamesRequest};
// Nodes compare which version of the refill leases they have applied.
pub use refill::RefillVersion;
pub use request_lookup::{CachedPart, LookupReply, LookupRequest};
pub use rule_files::RuleFilesDigest;
// Statistics: `LeaseFlow` totals a node's leasing, and a `Step` counts a rule's verdicts in one time bucket.
pub use stats::{LeaseFlow, RuleTraffic, StatsReply, StatsRequest, Step};
pub use status::{ReplicaStatus, Role, StateHash, StatusReply, StatusRequest};

pub use crate::renamed::in_peer::*;

/// An invalid message from a peer. It is answered as malformed, and has no other effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The protobuf encoding is malformed.
    #[error("not a message of this type: {0}")]
    Malformed(#[from] DecodeError),
    /// An invalid field.
    #[error("{0}")]
    Part(#[from] PartError),
    /// An invalid batch for a shard.
    #[error("{0}")]
    Entry(#[from] EntryError),
    /// Invalid replies from a shard.
    #[error("{0}")]
    Replies(#[from] RepliesError),
    /// An invalid command or reply of the control group.
    #[error("{0}")]
    Control(#[from] ControlError),
}

fn cluster_id_to_proto(id: ClusterId) -> proto::ClusterId {
    let Key { high, low } = Key::from_u128(id.0);
    proto::ClusterId { high, low }
}

fn cluster_id_from_proto(proto: proto::ClusterId) -> ClusterId {
    ClusterId(Key { high: proto.high, low: proto.low }.to_u128())
}

fn leader_hint_to_proto(hint: Option<NodeId>) -> proto::Hint {
    proto::Hint { node: hint.map(|node| node.0) }
}

fn leader_hint_from_proto(proto: proto::Hint) -> Option<NodeId> {
    proto.node.map(NodeId)
}

#[cfg(test)]
mod tests;
