//! What a router sends to a group's leader, and what comes back.

use std::sync::Arc;
use std::time::Duration;

use leasehold_control as control;
use leasehold_model::{NodeId, ShardId, TraceContext};
use leasehold_shard::{Acquire, Batch, LimitSpec, Reply};

use crate::AttemptError;

/// A Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// Rules, members and the shard map.
    Control,
    /// One shard's counters.
    Shard(ShardId),
}

/// Matches a [`Response`] to its [`Message`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId(pub u64);

/// A request for the host to deliver. The host must [respond](crate::Router::respond) to each; only the first response
/// counts.
#[derive(Clone, Debug)]
pub struct Message {
    /// What the response refers to.
    pub id: MessageId,
    /// The presumed leader, which may be this node. A node that does not lead says so, and never forwards.
    pub to: NodeId,
    /// The group whose leader is addressed.
    pub group: Group,
    /// The request for that leader.
    pub request: Request,
    /// After this long the response is [`Response::TimedOut`].
    pub timeout: Duration,
    /// The traced requests among its commands.
    pub traces: Vec<TraceContext>,
}

/// What a leader is to do.
#[derive(Clone, Debug)]
pub enum Request {
    /// Apply commands to a shard.
    Commands(Arc<Batch>),
    /// Evaluate an acquire without charging it.
    Preview(Arc<(Vec<LimitSpec>, Acquire)>),
    /// Apply a command to the control group.
    Control(Arc<control::Command>),
}

/// What became of a [`Message`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// One reply for each command, or the one of a preview.
    Replies(Vec<Reply>),
    /// The reply of the control group.
    Control(control::Reply),
    /// The node answered without a reply, and named the leader if it knows one.
    Failed(AttemptError, Option<NodeId>),
    /// There is no connection, or it broke.
    Unreachable {
        /// Whether the node may have received the message.
        sent: bool,
    },
    /// The node did not understand the message, or its response is unreadable.
    Malformed {
        /// Whether the node may have carried the message out.
        sent: bool,
    },
    /// No response came within the message's timeout.
    TimedOut,
}
