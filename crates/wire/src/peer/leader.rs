//! Requests that only a group's leader can handle, and its responses.

use bytes::{Buf, Bytes};
use leasehold_control::Command;
use leasehold_model::{NodeId, TraceContext};
use leasehold_shard::{Acquire, Batch, LimitSpec, Reply};
use prost::Message as _;

use super::{PeerError, leader_hint_from_proto, leader_hint_to_proto};
use crate::control::{self, ControlError, command_from_proto, command_to_proto};
use crate::entry::{self, acquire_from_proto, acquire_to_proto, limits_from_proto, limits_to_proto};
use crate::part::required;
use crate::proto::leasehold::peer::v1 as proto;
use crate::proto::leasehold::storage::v1 as storage;

/// A command for the control group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandRequest(pub Command);

/// A batch forwarded to a shard's leader. The call's header names the shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedBatch {
    /// The commands.
    pub batch: Batch,
    /// The trace contexts of its requests. Up to [`TRACES_MAX`](crate::trace::TRACES_MAX) are sent.
    pub traces: Vec<TraceContext>,
}

/// Evaluates an acquire without charging it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviewRequest {
    /// What its demands refer to.
    pub limits: Vec<LimitSpec>,
    /// The acquire.
    pub acquire: Acquire,
}

/// The response to a request for a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderResponse<T> {
    /// The leader's reply.
    Reply(T),
    /// Nothing was done, because this node is not the leader.
    NotLeader {
        /// The leader, if the responding node knows it.
        hint: Option<NodeId>,
    },
    /// Nothing was done, because the queue is full.
    Overloaded,
    /// The outcome is unknown. Retry with the same id.
    Unknown {
        /// The leader, if the responding node knows it.
        hint: Option<NodeId>,
    },
}

/// A reply that a [`LeaderResponse`] carries.
pub trait Payload: Sized {
    /// Encodes the message.
    fn encode(&self) -> Bytes;

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    fn decode(from: Bytes) -> Result<Self, PeerError>;
}

impl Payload for Vec<Reply> {
    fn encode(&self) -> Bytes {
        entry::encode_replies(self)
    }

    fn decode(from: Bytes) -> Result<Self, PeerError> {
        Ok(entry::decode_replies(from)?)
    }
}

impl Payload for Reply {
    fn encode(&self) -> Bytes {
        entry::encode_replies(std::slice::from_ref(self))
    }

    fn decode(from: Bytes) -> Result<Self, PeerError> {
        Ok(required(entry::decode_replies(from)?.pop(), "reply")?)
    }
}

impl Payload for leasehold_control::Reply {
    fn encode(&self) -> Bytes {
        control::encode_reply(*self)
    }

    fn decode(from: Bytes) -> Result<Self, PeerError> {
        Ok(control::decode_reply(from)?)
    }
}

impl<T: Payload> LeaderResponse<T> {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        use proto::answer::Answer;
        let answer = match self {
            Self::Reply(reply) => Answer::Reply(reply.encode()),
            Self::NotLeader { hint } => Answer::NotLeader(leader_hint_to_proto(hint)),
            Self::Overloaded => Answer::Overloaded(proto::Nothing {}),
            Self::Unknown { hint } => Answer::Unknown(leader_hint_to_proto(hint)),
        };
        proto::Answer { answer: Some(answer) }.encode_to_vec().into()
    }

    /// Decodes the answer.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        use proto::answer::Answer;
        Ok(match required(proto::Answer::decode(from)?.answer, "answer")? {
            Answer::Reply(reply) => Self::Reply(T::decode(reply)?),
            Answer::NotLeader(hint) => Self::NotLeader { hint: leader_hint_from_proto(hint) },
            Answer::Overloaded(_) => Self::Overloaded,
            Answer::Unknown(hint) => Self::Unknown { hint: leader_hint_from_proto(hint) },
        })
    }
}

impl CommandRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        command_to_proto(&self.0).encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let command = storage::ControlCommand::decode(from)?;
        Ok(Self(command_from_proto(command).map_err(ControlError::from)?))
    }
}

impl ForwardedBatch {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        entry::encode_traced(&self.batch, &self.traces)
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let (batch, traces) = entry::decode_traced(from)?;
        Ok(Self { batch, traces })
    }
}

impl PreviewRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let acquire = Some(acquire_to_proto(&self.acquire));
        proto::PreviewRequest { limits: limits_to_proto(&self.limits), acquire }.encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto = proto::PreviewRequest::decode(from)?;
        let limits = limits_from_proto(&proto.limits)?;
        Ok(Self { limits, acquire: acquire_from_proto(required(proto.acquire, "acquire")?) })
    }
}
