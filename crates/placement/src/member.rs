//! Nodes as placement sees them.

use std::sync::Arc;

use leasehold_model::NodeId;

/// One node that may hold replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Share of the work relative to the others; 100 is usual, 0 holds nothing.
    pub weight: u32,
    /// Its failure domain. A shard's replicas are spread over zones.
    pub zone: Arc<str>,
    /// Its region. A shard's replicas stay in its home region where that has enough nodes.
    pub region: Arc<str>,
    /// Its state, which decides whether it may hold replicas.
    pub standing: NodeState,
}

/// Whether a node may hold replicas, and lead any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The node may hold replicas and lead.
    Active,
    /// The node keeps its replicas but leads none, for maintenance.
    Draining,
    /// The node is being removed, and serves its replicas until they have moved.
    Leaving,
    /// The node has been unreachable beyond the grace period, and its replicas are replaced.
    Dead,
}

impl Member {
    /// Whether the node may hold replicas.
    #[must_use]
    pub fn eligible(&self) -> bool {
        matches!(self.standing, NodeState::Active | NodeState::Draining) && self.weight > 0
    }

    /// Whether the node may lead its shards.
    #[must_use]
    pub fn may_lead(&self) -> bool {
        self.standing == NodeState::Active && self.weight > 0
    }
}
