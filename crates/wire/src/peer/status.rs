//! The status of a node's replicas, for operators and for rebalancing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use leasehold_model::NodeId;
use prost::Message as _;

use super::PeerError;
use crate::part::{PartError, convert_each};
use crate::proto::leasehold::peer::v1 as proto;

/// Requests the status of the receiver's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusRequest {
    /// The groups to report, or empty for all.
    pub groups: Vec<u32>,
    /// Whether to hash their states, which takes time.
    pub hash: bool,
}

/// The status of a node's replicas. Groups without a replica there are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusReply {
    /// One per group.
    pub replicas: Vec<ReplicaStatus>,
    /// The node's current warnings.
    pub warnings: Vec<String>,
}

/// A replica's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It gets the log and doesn't vote.
    Learner,
    /// It votes.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It leads.
    Leader,
}

/// The status of one replica. Entries are identified by their log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The group.
    pub group: u32,
    /// Its Raft role.
    pub role: Role,
    /// The newest term it knows.
    pub term: u64,
    /// Who leads, as far as it knows.
    pub leader: Option<NodeId>,
    /// Whether it leads the group and serves requests.
    pub serving: bool,
    /// The last entry in its log.
    pub last_log: Option<u64>,
    /// The last entry that it knows to be committed.
    pub committed: Option<u64>,
    /// The last entry applied to its state machine.
    pub applied: Option<u64>,
    /// The last entry in its newest snapshot.
    pub snapshot: Option<u64>,
    /// The last entry purged from its log.
    pub purged: Option<u64>,
    /// The voters, as committed; two sets while they change.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The nodes that have a replica and don't vote.
    pub learners: BTreeSet<NodeId>,
    /// On a leader: the last entry that each other replica has acknowledged.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    /// The hash of its state, if it was asked for.
    pub hash: Option<StateHash>,
    /// Counters held; `None` in the control group.
    pub keys: Option<u64>,
}

/// The hash of a replica's state. It is equal on replicas that applied the same entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The last entry that is in the state.
    pub applied: Option<u64>,
    /// The hash.
    pub hash: u64,
}

impl Role {
    /// The role's name in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Learner => "learner",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

impl StatusRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        proto::StatusRequest { groups: self.groups, hash: self.hash }.encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto = proto::StatusRequest::decode(from)?;
        Ok(Self { groups: proto.groups, hash: proto.hash })
    }
}

impl StatusReply {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let replicas = self.replicas.into_iter().map(to_proto).collect();
        proto::StatusReply { replicas, warnings: self.warnings }.encode_to_vec().into()
    }

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto = proto::StatusReply::decode(from)?;
        let replicas = convert_each(proto.replicas, "replicas", from_proto)?;
        Ok(Self { replicas, warnings: proto.warnings })
    }
}

pub(super) fn set_to_proto(nodes: &BTreeSet<NodeId>) -> proto::NodeSet {
    proto::NodeSet { nodes: nodes.iter().map(|node| node.0).collect() }
}

pub(super) fn set_from_proto(proto: proto::NodeSet) -> BTreeSet<NodeId> {
    proto.nodes.into_iter().map(NodeId).collect()
}

fn to_proto(status: ReplicaStatus) -> proto::ReplicaStatus {
    let role = match status.role {
        Role::Learner => proto::Role::Learner,
        Role::Follower => proto::Role::Follower,
        Role::Candidate => proto::Role::Candidate,
        Role::Leader => proto::Role::Leader,
    };
    let matched = |(node, index): (NodeId, Option<u64>)| proto::Matched { node: node.0, index };
    proto::ReplicaStatus {
        group: status.group,
        role: role.into(),
        term: status.term,
        leader: status.leader.map(|node| node.0),
        serving: status.serving,
        last_log: status.last_log,
        committed: status.committed,
        applied: status.applied,
        snapshot: status.snapshot,
        purged: status.purged,
        voters: status.voters.iter().map(set_to_proto).collect(),
        learners: status.learners.iter().map(|node| node.0).collect(),
        matched: status.matched.into_iter().map(matched).collect(),
        hash: status.hash.map(|hash| proto::StateHash { applied: hash.applied, hash: hash.hash }),
        keys: status.keys,
    }
}

/// Fails with the path of the first invalid field.
fn from_proto(proto: proto::ReplicaStatus) -> Result<ReplicaStatus, PartError> {
    let role = match proto.role() {
        proto::Role::Unspecified => return Err(PartError::unknown("role", proto.role)),
        proto::Role::Learner => Role::Learner,
        proto::Role::Follower => Role::Follower,
        proto::Role::Candidate => Role::Candidate,
        proto::Role::Leader => Role::Leader,
    };
    Ok(ReplicaStatus {
        group: proto.group,
        role,
        term: proto.term,
        leader: proto.leader.map(NodeId),
        serving: proto.serving,
        last_log: proto.last_log,
        committed: proto.committed,
        applied: proto.applied,
        snapshot: proto.snapshot,
        purged: proto.purged,
        voters: proto.voters.into_iter().map(set_from_proto).collect(),
        learners: proto.learners.into_iter().map(NodeId).collect(),
        matched: proto.matched.into_iter().map(|matched| (NodeId(matched.node), matched.index)).collect(),
        hash: proto.hash.map(|hash| StateHash { applied: hash.applied, hash: hash.hash }),
        keys: proto.keys,
    })
}
