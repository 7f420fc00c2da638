//! Requests to a Raft group's leader to change its members or transfer leadership.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};
use leasehold_model::NodeId;
use prost::Message as _;

use super::status::{set_from_proto, set_to_proto};
use super::{PeerError, leader_hint_from_proto, leader_hint_to_proto};
use crate::part::required;
use crate::proto::leasehold::peer::v1 as proto;

/// Asks a group's leader for a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The Raft group.
    pub group: u32,
    /// The change.
    pub change: Change,
}

/// An idempotent change of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a non-voting replica.
    AddLearner(NodeId),
    /// Removes a non-voting replica.
    RemoveLearner(NodeId),
    /// Replaces the set of voters.
    Voters(BTreeSet<NodeId>),
    /// Transfers leadership to this node.
    Transfer(NodeId),
}

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeReply {
    /// The change is in effect.
    Done,
    /// Nothing was done, because this node is not the leader.
    NotLeader {
        /// The leader, if the responding node knows it.
        hint: Option<NodeId>,
    },
    /// Rejected, with the reason.
    Refused(String),
    /// The outcome is unknown.
    Unknown,
}

impl ChangeRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        use proto::change_request::Change as Proto;
        let change = match &self.change {
            Change::AddLearner(node) => Proto::AddLearner(node.0),
            Change::RemoveLearner(node) => Proto::RemoveLearner(node.0),
            Change::Voters(nodes) => Proto::Voters(set_to_proto(nodes)),
            Change::Transfer(node) => Proto::Transfer(node.0),
        };
        proto::ChangeRequest { group: self.group, change: Some(change) }.encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        use proto::change_request::Change as Proto;
        let proto = proto::ChangeRequest::decode(from)?;
        let change = match required(proto.change, "change")? {
            Proto::AddLearner(node) => Change::AddLearner(NodeId(node)),
            Proto::RemoveLearner(node) => Change::RemoveLearner(NodeId(node)),
            Proto::Voters(nodes) => Change::Voters(set_from_proto(nodes)),
            Proto::Transfer(node) => Change::Transfer(NodeId(node)),
        };
        Ok(Self { group: proto.group, change })
    }
}

impl ChangeReply {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        use proto::change_reply::Answer;
        let answer = match self {
            Self::Done => Answer::Done(proto::Nothing {}),
            Self::NotLeader { hint } => Answer::NotLeader(leader_hint_to_proto(hint)),
            Self::Refused(reason) => Answer::Refused(reason),
            Self::Unknown => Answer::Unknown(proto::Nothing {}),
        };
        proto::ChangeReply { answer: Some(answer) }.encode_to_vec().into()
    }

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        use proto::change_reply::Answer;
        Ok(match required(proto::ChangeReply::decode(from)?.answer, "answer")? {
            Answer::Done(_) => Self::Done,
            Answer::NotLeader(hint) => Self::NotLeader { hint: leader_hint_from_proto(hint) },
            Answer::Refused(reason) => Self::Refused(reason),
            Answer::Unknown(_) => Self::Unknown,
        })
    }
}
