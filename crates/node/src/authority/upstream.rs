//! Sends the requests of a node's own wallet to the shard leaders, through its router.
//!
//! Invariant: a request in flight is not sent a second time, because the cluster retries it until its deadline.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use leasehold_client::{AnswerSender, Grant, LeaseError, Upstream, UpstreamAnswer, UpstreamRequest};
use leasehold_cluster::Cluster;
use leasehold_decide::{LeaseSettings, Proposal, ProposeError};
use leasehold_lease::EdgeId;
use leasehold_model::{Key, Nanos, RequestId, ShardId};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply, Settled};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::{preview_at_leaders, propose_to_leaders};
use crate::clock;

/// The round-trip estimate before the first measurement.
const ROUND_TRIP_INITIAL: Nanos = Nanos::from_millis(5);

/// The cluster, as the source of a node's own leases.
pub(crate) struct NodeUpstream {
    edge: EdgeId,
    cluster: Cluster,
    runtime: Handle,
    shared: Arc<Shared>,
}

impl fmt::Debug for NodeUpstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeUpstream").field("edge", &self.edge).finish_non_exhaustive()
    }
}

/// State shared with the tasks that send requests.
#[derive(Debug)]
struct Shared {
    in_flight: Mutex<BTreeSet<RequestId>>,
    round_trip_ns: AtomicU64,
    hops: AtomicU64,
}

impl NodeUpstream {
    /// `edge` is the node's holder id, which is random for each process.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub(super) fn new(cluster: Cluster, edge: EdgeId) -> Self {
        let round_trip_ns = AtomicU64::new(ROUND_TRIP_INITIAL.0);
        let shared = Shared { in_flight: Mutex::default(), round_trip_ns, hops: AtomicU64::new(0) };
        Self { edge, cluster, runtime: Handle::current(), shared: Arc::new(shared) }
    }

    /// The number of requests sent to shards that another node led.
    pub(crate) fn hops(&self) -> u64 {
        self.shared.hops.load(Relaxed)
    }

    fn count_hop(&self, shard: ShardId) {
        if !self.cluster.leads(shard) {
            self.shared.hops.fetch_add(1, Relaxed);
        }
    }
}

impl Upstream for NodeUpstream {
    fn edge(&self) -> EdgeId {
        self.edge
    }

    fn lease(
        &self,
        requests: Vec<UpstreamRequest>,
        settled: Settled,
        deadline: Instant,
        answers: &AnswerSender,
    ) {
        for UpstreamRequest { id, spec, ask, .. } in requests {
            if !self.shared.in_flight.lock().insert(id) {
                continue;
            }
            self.count_hop(self.shard(ask.key));
            let batch = Batch::of_lease(id, Arc::unwrap_or_clone(spec), ask, Some(settled));
            let (cluster, shared, answers) =
                (self.cluster.clone(), Arc::clone(&self.shared), answers.clone());
            let task = async move {
                let sent = clock::boot();
                let reply = propose_to_leaders(&cluster, batch, deadline).await;
                if reply.is_ok() {
                    shared.record_round_trip(clock::boot().since(sent));
                }
                shared.in_flight.lock().remove(&id);
                // The wallet is dropped at shutdown.
                let _ = answers.send(UpstreamAnswer { id, outcome: outcome(&reply) });
            };
            self.runtime.spawn(task.instrument(leasehold_observe::trace::current_span()));
        }
    }

    async fn propose(&self, proposal: Proposal, deadline: Instant) -> Result<Reply, ProposeError> {
        if let Some(Command::Acquire(acquire)) = proposal.batch.commands.first() {
            let mut shards: SmallVec<[_; 8]> =
                acquire.demands.iter().map(|demand| self.shard(demand.key)).collect();
            shards.sort_unstable();
            shards.dedup();
            shards.into_iter().for_each(|shard| self.count_hop(shard));
        }
        propose_to_leaders(&self.cluster, proposal.batch, deadline).await
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        _: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        preview_at_leaders(&self.cluster, limits, acquire, deadline).await
    }

    fn check_locally(&self, spec: &LimitSpec, demand: Demand) -> Option<Reply> {
        self.cluster.check_locally(spec, demand, None)
    }

    fn shard(&self, key: Key) -> ShardId {
        self.cluster.shards().map_or(ShardId(0), |shards| shards.of(key))
    }

    /// Whether this node is the counter's owner.
    fn is_here(&self, key: Key) -> bool {
        self.cluster.leads(self.shard(key))
    }

    /// Whether the counter's shard has its home in this region, or has no home region.
    fn is_near(&self, key: Key) -> bool {
        self.cluster.is_home(key)
    }

    fn round_trip(&self) -> Nanos {
        Nanos(self.shared.round_trip_ns.load(Relaxed))
    }
}

impl Shared {
    /// Updates the moving average with a weight of 1/8. A race may lose a sample.
    fn record_round_trip(&self, time: Nanos) {
        let old = self.round_trip_ns.load(Relaxed);
        self.round_trip_ns.store(old - old / 8 + time.0 / 8, Relaxed);
    }
}

const fn outcome(reply: &Result<Reply, ProposeError>) -> Result<Grant, LeaseError> {
    match *reply {
        // `slot_parts: 1`: the holder gets the whole share of its fallback slot.
        Ok(Reply::Leased(leased)) => Ok(Grant { leased, slot_parts: 1 }),
        Ok(Reply::Refused(refusal)) => Err(LeaseError::Refused(refusal)),
        Err(ProposeError::Overloaded(_)) => Err(LeaseError::Overloaded),
        Ok(_) | Err(ProposeError::Unreachable) => Err(LeaseError::Unreachable),
    }
}

#[cfg(test)]
mod tests {
    use leasehold_shard::Refusal;

    use super::*;

    #[test]
    fn only_an_owners_reply_refuses_a_lease_request() {
        assert_eq!(
            outcome(&Ok(Reply::Refused(Refusal::Malformed))),
            Err(LeaseError::Refused(Refusal::Malformed))
        );
        assert_eq!(outcome(&Err(ProposeError::Unreachable)), Err(LeaseError::Unreachable));
        assert_eq!(outcome(&Err(ProposeError::Overloaded(""))), Err(LeaseError::Overloaded));
        assert_eq!(outcome(&Ok(Reply::Reset(0))), Err(LeaseError::Unreachable));
    }
}
