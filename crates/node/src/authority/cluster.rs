//! The authority of a cluster node: it spends the node's own leases first, and otherwise calls the leader of the counter's
//! shard.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_client::{AuthoritySettings, LeaseAuthority, SystemClock};
use leasehold_cluster::{Cluster, Count, LeaseReport, MemberQuery, MemberReply, RequestError};
use leasehold_decide::{
    Authority, LeaseSettings, LocalReply, Proposal, ProposalReply, ProposeError, decision_budget,
};
use leasehold_front::AdminError;
use leasehold_lease::EdgeId;
use leasehold_limit::Decision;
use leasehold_model::{Key, ShardId, TenantId};
use leasehold_shard::{Acquire, Batch, Demand, LeaseStats, LimitSpec, Reply};
use leasehold_wire::peer::LeaseFlow;
use tokio::time::Instant;

use super::upstream::NodeUpstream;
use super::{KeyCounts, NodeAuthority, only_reply};

/// The longest wait for a caller without a deadline. It exceeds an election, so such a caller does not notice a failover.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// The leases of a node on counters that other nodes lead.
pub(crate) type NodeLeases = LeaseAuthority<NodeUpstream>;

/// Decides checks from the node's leases, or through the shard leaders.
#[derive(Debug)]
pub(crate) struct ClusterAuthority {
    cluster: Cluster,
    timeout: Duration,
    leases: Option<Arc<NodeLeases>>,
}

impl ClusterAuthority {
    /// `request_timeout` is the client listener's. The authority gives up a little earlier.
    pub(crate) fn new(cluster: Cluster, request_timeout: Duration) -> Self {
        Self { cluster, timeout: decision_budget(request_timeout).min(TIMEOUT_MAX), leases: None }
    }

    /// Enables leasing. `edge` is the node's holder id, which is random for each process.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub(crate) fn with_leases(self, edge: EdgeId) -> Self {
        let upstream = Arc::new(NodeUpstream::new(self.cluster.clone(), edge));
        let settings = AuthoritySettings { patience: self.timeout, ..AuthoritySettings::default() };
        let leases = LeaseAuthority::start(upstream, Arc::new(SystemClock), settings);
        Self { leases: Some(Arc::new(leases)), ..self }
    }

    /// `None` if `cluster.leases` is off.
    pub(crate) const fn leases(&self) -> Option<&Arc<NodeLeases>> {
        self.leases.as_ref()
    }

    pub(crate) const fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn deadline_or_default(&self, deadline: Option<Instant>) -> Instant {
        deadline.unwrap_or_else(|| Instant::now() + self.timeout)
    }
}

impl Authority for ClusterAuthority {
    fn patience(&self) -> Option<Duration> {
        Some(self.timeout)
    }

    fn try_local(
        &self,
        demands: &[Demand],
        limits: &[LimitSpec],
        settings: &[LeaseSettings],
    ) -> Option<LocalReply> {
        self.leases.as_ref()?.try_local(demands, limits, settings)
    }

    async fn propose(
        &self,
        proposal: Proposal,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        if let Some(leases) = &self.leases {
            return leases.propose(proposal, deadline).await;
        }
        let deadline = self.deadline_or_default(deadline);
        propose_to_leaders(&self.cluster, proposal.batch, deadline).await.map(ProposalReply::by_owner)
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        settings: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        if let Some(leases) = &self.leases {
            return leases.preview(limits, settings, acquire, deadline).await;
        }
        let deadline = self.deadline_or_default(deadline);
        preview_at_leaders(&self.cluster, limits, acquire, deadline).await.map(ProposalReply::by_owner)
    }

    /// Decides from this node's fallback reserve, while the owner is unreachable.
    fn stand_in(
        &self,
        acquire: &Acquire,
        limits: &[LimitSpec],
        settings: &[LeaseSettings],
    ) -> Vec<Option<Decision>> {
        let leases = self.leases.as_ref();
        leases.map_or_else(Vec::new, |leases| leases.stand_in(acquire, limits, settings))
    }

    fn preview_stand_in(
        &self,
        acquire: &Acquire,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Vec<Option<Decision>> {
        self.leases.as_ref().map_or_else(Vec::new, |leases| leases.preview_stand_in(acquire, limits, terms))
    }

    fn shard(&self, key: Key) -> ShardId {
        self.cluster.shards().map_or(ShardId(0), |shards| shards.of(key))
    }

    fn accepts_parts(&self) -> bool {
        true
    }

    fn decides_locally(&self, demand: &Demand, limits: &[LimitSpec], settings: &[LeaseSettings]) -> bool {
        self.leases.as_ref().is_some_and(|leases| leases.decides_locally(demand, limits, settings))
    }

    fn is_leased(&self, demand: &Demand, limits: &[LimitSpec], settings: &[LeaseSettings]) -> bool {
        self.leases.as_ref().is_some_and(|leases| leases.is_leased(demand, limits, settings))
    }

    fn health(&self) -> Result<(), String> {
        self.cluster.health()
    }
}

impl NodeAuthority for ClusterAuthority {
    fn key_counts(&self) -> KeyCounts {
        let stats = self.cluster.counter_stats();
        KeyCounts { keys: stats.keys, evicted: stats.evicted }
    }

    fn lease_stats(&self) -> Vec<(ShardId, LeaseStats)> {
        self.cluster.lease_stats()
    }

    async fn list_leases(
        &self,
        tenant: Option<TenantId>,
        leases_max: u32,
    ) -> Result<LeaseReport, AdminError> {
        self.cluster.leases(tenant, leases_max).await.map_err(|why| AdminError::Unavailable(why.to_string()))
    }

    async fn query_members(&self, query: MemberQuery, payload: Bytes) -> Vec<MemberReply> {
        // A node that has not joined yet knows no other members.
        self.cluster.query_members(query, payload).await.unwrap_or_default()
    }

    /// This node's totals as a lease holder and broker, and the messages that it has sent to other regions.
    fn lease_flow(&self) -> LeaseFlow {
        let far_messages = self.cluster.counts().of(Count::Far);
        let Some(leases) = &self.leases else { return LeaseFlow { far_messages, ..LeaseFlow::default() } };
        let counts = leases.counts();
        let wallet = counts.wallet;
        LeaseFlow {
            decisions: counts.decisions(),
            held_keys: counts.keys,
            granted: wallet.granted,
            returned: wallet.returned,
            lent: wallet.lent,
            stranded: wallet.stranded,
            asks: counts.hops,
            far_messages,
        }
    }

    fn state_hash(&self) -> Option<u128> {
        // Each replica has its own hash, which the cluster report lists.
        None
    }
}

/// Proposes a batch of one command to the leaders of its counters' shards.
pub(crate) async fn propose_to_leaders(
    cluster: &Cluster,
    batch: Batch,
    deadline: Instant,
) -> Result<Reply, ProposeError> {
    only_reply(cluster.propose(batch, deadline).await.map_err(to_propose_error)?)
}

pub(crate) async fn preview_at_leaders(
    cluster: &Cluster,
    limits: &[LimitSpec],
    acquire: &Acquire,
    deadline: Instant,
) -> Result<Reply, ProposeError> {
    cluster.preview(limits, acquire, deadline).await.map_err(to_propose_error)
}

fn to_propose_error(unanswered: RequestError) -> ProposeError {
    match unanswered {
        // A node is also `Forming` after a restart without a quorum, which is an outage.
        RequestError::Deadline | RequestError::Unreached | RequestError::Forming => ProposeError::Unreachable,
        RequestError::Stopping => ProposeError::Overloaded("the node is stopping"),
        RequestError::Overloaded => {
            ProposeError::Overloaded("too many requests are waiting for the counters")
        }
    }
}
