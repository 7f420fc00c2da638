//! How the lease service reaches the owners of counters: a standalone node's own shard, or the cluster's shard leaders.

use std::future::Future;

use leasehold_cluster::Phase;
use leasehold_control::FeatureLevels;
use leasehold_decide::{Authority as _, Proposal, ProposeError};
use leasehold_lease::recall::Notice;
use leasehold_model::{NodeId, RequestId, ShardId};
use leasehold_shard::{Acquire, Batch, Demand, LimitSpec, Reply};
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::authority::{ClusterAuthority, LocalAuthority, preview_at_leaders, propose_to_leaders};

/// Sends sidecars' commands to the owners of their counters.
pub trait Owners: Send + Sync + 'static {
    /// The shard layout that sidecars receive with their rules.
    fn home_shards(&self) -> HomeShards;

    /// For each shard, the other node of this region that leads it.
    fn leaders(&self) -> Vec<Option<NodeId>> {
        Vec::new()
    }

    /// Whether this node is much slower than its peers.
    fn is_slow(&self) -> bool {
        false
    }

    /// Whether this node takes part in its cluster. If not, it may have old rules or none.
    fn is_ready(&self) -> bool {
        true
    }

    /// The reply to a sidecar's check of one counter, if that needs no waiting. `None`: nothing was charged.
    fn check_locally(&self, _: &LimitSpec, _: Demand, _: RequestId) -> Option<Reply> {
        None
    }

    /// Subscribes to the owners' notices, as soon as there can be any. `None`: the node stopped
    /// first.
    fn notices(&self) -> impl Future<Output = Option<broadcast::Receiver<Notice>>> + Send;

    /// Applies a batch of one command by `deadline`.
    ///
    /// # Errors
    /// The batch was not applied, or the outcome is unknown.
    fn apply(
        &self,
        batch: Batch,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, ProposeError>> + Send;

    /// Previews an acquire by `deadline`, without charging it.
    ///
    /// # Errors
    /// An owner is unreachable or overloaded.
    fn peek(
        &self,
        limits: Vec<LimitSpec>,
        acquire: Acquire,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, ProposeError>> + Send;
}

/// The shard count, and the shards of this node's region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HomeShards {
    /// The total, or 0 if counters are not sharded.
    pub shards: u32,
    /// The shards whose home is this node's region.
    pub in_region: Vec<ShardId>,
}

impl Owners for LocalAuthority {
    fn home_shards(&self) -> HomeShards {
        HomeShards::default()
    }

    async fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
        Some(self.subscribe())
    }

    async fn apply(&self, batch: Batch, deadline: Instant) -> Result<Reply, ProposeError> {
        Ok(self.propose(Proposal { batch, terms: Vec::new() }, Some(deadline)).await?.reply)
    }

    async fn peek(
        &self,
        limits: Vec<LimitSpec>,
        acquire: Acquire,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        Ok(self.preview(&limits, &[], &acquire, Some(deadline)).await?.reply)
    }
}

impl Owners for ClusterAuthority {
    fn is_slow(&self) -> bool {
        self.cluster().has_alarm(leasehold_cluster::Alarm::Slow)
    }

    fn is_ready(&self) -> bool {
        self.cluster().health().is_ok()
    }

    fn home_shards(&self) -> HomeShards {
        let phase = self.cluster().phase();
        let Phase::Member(control) = &*phase.borrow() else { return HomeShards::default() };
        let node = control.nodes().get(&self.cluster().node());
        let region = node.map(|node| &node.region);
        let in_region = (0..).map(ShardId).zip(&control.map().shards);
        let in_region =
            in_region.filter(|(_, placement)| placement.home.is_some() && placement.home.as_ref() == region);
        HomeShards {
            shards: control.layout().map_or(0, |layout| layout.shards.count()),
            in_region: in_region.map(|(shard, _)| shard).collect(),
        }
    }

    fn leaders(&self) -> Vec<Option<NodeId>> {
        let cluster = self.cluster();
        let Phase::Member(control) = cluster.phase().borrow().clone() else { return Vec::new() };
        if control.feature_level() < FeatureLevels::DIRECT_STREAMS {
            return Vec::new();
        }
        let region = |node: NodeId| control.nodes().get(&node).map(|record| &record.region);
        let is_neighbour = |&node: &NodeId| node != cluster.node() && region(node) == region(cluster.node());
        let shards = control.layout().map_or(0, |layout| layout.shards.count());
        (0..shards).map(|shard| cluster.leader(ShardId(shard)).filter(is_neighbour)).collect()
    }

    fn check_locally(&self, spec: &LimitSpec, demand: Demand, id: RequestId) -> Option<Reply> {
        self.cluster().check_locally(spec, demand, Some(id))
    }

    async fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
        self.cluster().phase().wait_for(|phase| matches!(phase, Phase::Member(_))).await.ok()?;
        self.cluster().notices()
    }

    async fn apply(&self, batch: Batch, deadline: Instant) -> Result<Reply, ProposeError> {
        propose_to_leaders(self.cluster(), batch, deadline).await
    }

    async fn peek(
        &self,
        limits: Vec<LimitSpec>,
        acquire: Acquire,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        preview_at_leaders(self.cluster(), &limits, &acquire, deadline).await
    }
}
