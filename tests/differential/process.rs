//! What a decision engine runs in: a node or sidecar of the simulated cluster, or the standalone node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_client::{
    AnswerSender, Grant, LeaseError, NodeStream, Upstream, UpstreamAnswer, UpstreamRequest,
    UpstreamUnavailable,
};
use leasehold_decide::{
    Active, Authority, Host, LeaseSettings, Proposal, ProposalReply, ProposeError, Readiness, Region,
    RuleHistory,
};
use leasehold_lease::EdgeId;
use leasehold_lease::recall::Notice;
use leasehold_limit::check::Answer;
use leasehold_model::{Key, Nanos, RequestId, ShardId, WallTime};
use leasehold_placement::Shards;
use leasehold_router::{Router, Time};
use leasehold_shard::{Acquire, Batch, Demand, LimitSpec, Reply, Settled, Shard};
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::cluster::{Clock, Cluster, Node, SHARDS};

pub(crate) struct Rules {
    /// How often it was told of the bound on keys. `None` unless the test has lowered that.
    pub(crate) refused_keys: Mutex<Option<u64>>,
    pub(crate) rng: Mutex<oorandom::Rand64>,
    pub(crate) history: RuleHistory<()>,
    pub(crate) region: Option<Region>,
    pub(crate) clock: Arc<Clock>,
}

/// A node's router, as the node itself or a sidecar reaches it.
pub(crate) struct Link {
    pub(crate) router: Router<Node>,
    pub(crate) edge: EdgeId,
    /// A sidecar's.
    pub(crate) stream: Option<NodeStream>,
    pub(crate) pending_leases: Arc<Mutex<BTreeSet<RequestId>>>,
}

/// One shard behind a lock.
pub(crate) struct Standalone {
    pub(crate) shard: Mutex<Shard>,
    pub(crate) clock: Arc<Clock>,
}

impl Host for Rules {
    type Meters = ();

    fn nonce(&self) -> u64 {
        self.rng.lock().rand_u64()
    }

    fn active(&self) -> Option<Arc<Active<()>>> {
        self.history.active()
    }

    fn replaced(&self) -> Vec<Arc<Active<()>>> {
        self.history.replaced()
    }

    fn readiness(&self) -> Readiness {
        Readiness::Ready
    }

    fn wall(&self) -> WallTime {
        WallTime(self.clock.stamp().0)
    }

    fn decided(&self, (): &(), _: &Answer, _: Nanos) {}

    fn unmatched(&self, _: bool) {}

    fn full(&self, domain: &str) {
        *self.refused_keys.lock().as_mut().unwrap_or_else(|| panic!("{domain} has only a few keys")) += 1;
    }
}

impl Link {
    fn cluster(&self) -> &Cluster {
        &self.router.host().cluster
    }

    fn time(&self, deadline: Instant) -> Time {
        self.cluster().clock.time(deadline)
    }

    fn is_led_here(&self, key: Key) -> bool {
        self.cluster().node_of(self.shard(key)) == self.router.host().index
    }
}

impl Upstream for Link {
    fn edge(&self) -> EdgeId {
        self.stream.as_ref().map_or(self.edge, Upstream::edge)
    }

    fn lease(&self, asks: Vec<UpstreamRequest>, settled: Settled, deadline: Instant, answers: &AnswerSender) {
        if let Some(stream) = &self.stream {
            return stream.lease(asks, settled, deadline, answers);
        }
        for UpstreamRequest { id, spec, ask, .. } in asks {
            let pending = Arc::clone(&self.pending_leases);
            if !pending.lock().insert(id) {
                continue;
            }
            let batch = Batch::of_lease(id, Arc::unwrap_or_clone(spec), ask, Some(settled));
            let (router, answers, deadline) = (self.router.clone(), answers.clone(), self.time(deadline));
            tokio::spawn(async move {
                let outcome = match router.propose(batch, deadline).await.as_deref() {
                    Ok(&[Reply::Leased(leased)]) => Ok(Grant { leased, slot_parts: 1 }),
                    _ => Err(LeaseError::Unreachable),
                };
                pending.lock().remove(&id);
                answers.send(UpstreamAnswer { id, outcome })
            });
        }
    }

    async fn propose(&self, proposal: Proposal, deadline: Instant) -> Result<Reply, ProposeError> {
        if let Some(stream) = &self.stream {
            return stream.propose(proposal, deadline).await;
        }
        let replies = self.router.propose(proposal.batch, self.time(deadline)).await;
        replies.ok().and_then(|mut replies| replies.pop()).ok_or(ProposeError::Unreachable)
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        if let Some(stream) = &self.stream {
            return stream.preview(limits, terms, acquire, deadline).await;
        }
        self.router.preview(limits, acquire, self.time(deadline)).await.map_err(|_| ProposeError::Unreachable)
    }

    fn check_locally(&self, spec: &LimitSpec, demand: Demand) -> Option<Reply> {
        self.router.check_locally(spec, demand, None)
    }

    fn shard(&self, key: Key) -> ShardId {
        Shards::new(SHARDS).expect("a power of two").of(key)
    }

    fn is_here(&self, key: Key) -> bool {
        self.stream.is_none() && self.is_led_here(key)
    }

    fn is_near(&self, key: Key) -> bool {
        self.cluster().regions == 1 || self.is_led_here(key)
    }

    fn accepts_parts(&self) -> bool {
        true
    }

    fn away(&self) -> Option<UpstreamUnavailable> {
        self.stream.as_ref()?.away()
    }

    fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
        if let Some(stream) = &self.stream {
            return stream.notices();
        }
        Some(self.cluster().notices[self.router.host().index].subscribe())
    }

    fn round_trip(&self) -> Nanos {
        Nanos::from_millis(2)
    }
}

impl Authority for Standalone {
    fn patience(&self) -> Option<Duration> {
        None
    }

    async fn propose(&self, proposal: Proposal, _: Option<Instant>) -> Result<ProposalReply, ProposeError> {
        Ok(ProposalReply::by_owner(self.shard.lock().apply(&proposal.batch, self.clock.stamp()).remove(0)))
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        _: &[LeaseSettings],
        acquire: &Acquire,
        _: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        Ok(ProposalReply::by_owner(self.shard.lock().preview(limits, acquire, self.clock.stamp())))
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}
