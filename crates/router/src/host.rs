//! What a router needs from the process that it runs in.

use std::pin::Pin;
use std::sync::Arc;

use leasehold_control::Control;
use leasehold_model::{Nanos, NodeId, ShardId, TraceContext};
use leasehold_shard::{Command, LimitSpec, Reply};

use crate::{Group, Timer};

/// Work that continues after its caller has gone.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A node, or the simulator's model of one.
pub trait Host: Timer + Send + 'static {
    /// The span of one call to a shard.
    type Span: Span;

    /// This node.
    fn node(&self) -> NodeId;

    /// The control state as this node has applied it.
    fn control(&self) -> Arc<Control>;

    /// How long shards remember replies.
    fn retry_window(&self) -> Nanos;

    /// Who may lead a group.
    fn leaders(&self, group: Group) -> Leaders;

    /// The reply of this node's own [`Leader`](crate::Leader), if it serves the shard and needs no commit first.
    fn answer_locally(&self, shard: ShardId, limits: &[LimitSpec], command: &Command) -> Option<Reply>;

    /// Random bits for session ids.
    fn random(&self) -> u128;

    /// Runs a task to its end.
    fn spawn(&self, task: Task);

    /// Schedules a call of [`Router::poll`](crate::Router::poll).
    fn wake(&self);

    /// Starts a span under that of the current request.
    fn span(&self, shard: ShardId) -> Self::Span;
}

/// The candidates for a group's leader, best first. A wrong one costs a redirect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leaders {
    /// This node serves the group.
    Here,
    /// Another node does, if any.
    Elsewhere {
        /// The leader that this node's replica follows.
        followed: Option<NodeId>,
        /// Other nodes that may lead.
        others: Vec<NodeId>,
    },
}

/// A tracing span. `()` records nothing.
pub trait Span: Send + Sync {
    /// The parent context for the leader's spans. `None` if the request is not traced.
    fn context(&self) -> Option<TraceContext>;

    /// Records how many attempts a reply took.
    fn attempts(&self, attempts: u32);

    /// Records how the call ended.
    fn outcome(&self, outcome: &'static str);
}

impl Span for () {
    fn context(&self) -> Option<TraceContext> {
        None
    }

    fn attempts(&self, _: u32) {}

    fn outcome(&self, _: &'static str) {}
}
