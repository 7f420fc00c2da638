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
    pub standing: Standing,
}

/// Whether a node may hold replicas, and lead any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It may hold replicas and lead.
    Active,
    /// It keeps its replicas but leads none, for maintenance.
    Draining,
    /// It is being removed, and serves its replicas until they have moved.
    Leaving,
    /// It has been unreachable beyond the grace period, and its replicas are replaced.
    Dead,
}

impl Member {
    /// Whether replicas may be here.
    #[must_use]
    pub fn eligible(&self) -> bool {
        matches!(self.standing, Standing::Active | Standing::Draining) && self.weight > 0
    }

    /// Whether it may lead what it holds.
    #[must_use]
    pub fn may_lead(&self) -> bool {
        self.standing == Standing::Active && self.weight > 0
    }
}
