//! What a decision engine runs in: a node or sidecar of the simulated cluster, or the standalone node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leasehold_client::{AnswerSender, Grant, LeaseError, Upstream, UpstreamAnswer, UpstreamRequest};
use leasehold_decide::{
    Active, Authority, Host, LeaseSettings, Proposal, ProposalReply, ProposeError, Readiness, Region,
    RuleHistory,
};
use leasehold_lease::EdgeId;
use leasehold_lease::recall::Notice;
use leasehold_limit::check::Answer;
use leasehold_model::{Key, Nanos, RequestId, ShardId, WallTime};
use leasehold_placement::Shards;
use leasehold_router::{Router, Session, Time};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply, Settled, Shard};
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::cluster::{Clock, Cluster, Node, SHARDS};
use crate::world::pause;

pub(crate) struct Rules {
    pub(crate) rng: Mutex<oorandom::Rand64>,
    pub(crate) history: RuleHistory<()>,
    pub(crate) region: Option<Region>,
    pub(crate) clock: Arc<Clock>,
}

/// A node's router, as the node itself or a sidecar reaches it.
pub(crate) struct Link {
    pub(crate) router: Router<Node>,
    pub(crate) edge: EdgeId,
    pub(crate) is_sidecar: bool,
    pub(crate) session: Arc<Session>,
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
        panic!("{domain} has only a few keys");
    }
}

impl Link {
    fn cluster(&self) -> &Cluster {
        &self.router.host().cluster
    }

    fn time(&self, deadline: Instant) -> Time {
        self.cluster().clock.time(deadline)
    }

    fn reply_delay(&self) -> impl Future<Output = ()> + use<> {
        let ms = if self.is_sidecar { self.cluster().reply_ms.load(Relaxed) } else { 0 };
        async move {
            if ms > 0 {
                pause(ms).await;
            }
        }
    }

    fn is_led_here(&self, key: Key) -> bool {
        self.cluster().node_of(self.shard(key)) == self.router.host().index
    }
}

impl Upstream for Link {
    fn edge(&self) -> EdgeId {
        self.edge
    }

    fn lease(&self, asks: Vec<UpstreamRequest>, settled: Settled, deadline: Instant, answers: &AnswerSender) {
        for UpstreamRequest { id, spec, ask, .. } in asks {
            let pending = Arc::clone(&self.pending_leases);
            if !pending.lock().insert(id) {
                continue;
            }
            let batch = Batch::of_lease(id, Arc::unwrap_or_clone(spec), ask, Some(settled));
            let (router, answers, deadline) = (self.router.clone(), answers.clone(), self.time(deadline));
            let delay = self.reply_delay();
            tokio::spawn(async move {
                let outcome = match router.propose(batch, deadline).await.as_deref() {
                    Ok(&[Reply::Leased(leased)]) => Ok(Grant { leased, slot_parts: 1 }),
                    _ => Err(LeaseError::Unreachable),
                };
                delay.await;
                pending.lock().remove(&id);
                answers.send(UpstreamAnswer { id, outcome })
            });
        }
    }

    async fn propose(
        &self,
        Proposal { mut batch, .. }: Proposal,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        let mut ids = self.session.open();
        if let ([Command::Acquire(Acquire { id: id @ None, .. })], true) =
            (&mut batch.commands[..], self.is_sidecar)
        {
            *id = Some(ids.next_id());
            batch.settled.extend(self.session.settled());
        }
        let replies = self.router.propose(batch, self.time(deadline)).await;
        self.reply_delay().await;
        // A sidecar has given up by the time that such a reply arrives.
        let is_late = self.is_sidecar && Instant::now() >= deadline;
        replies
            .ok()
            .filter(|_| !is_late)
            .and_then(|mut replies| replies.pop())
            .ok_or(ProposeError::Unreachable)
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        _: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        self.router.preview(limits, acquire, self.time(deadline)).await.map_err(|_| ProposeError::Unreachable)
    }

    fn check_locally(&self, spec: &LimitSpec, demand: Demand) -> Option<Reply> {
        self.router.check_locally(spec, demand, None)
    }

    fn shard(&self, key: Key) -> ShardId {
        Shards::new(SHARDS).expect("a power of two").of(key)
    }

    fn is_here(&self, key: Key) -> bool {
        !self.is_sidecar && self.is_led_here(key)
    }

    fn is_near(&self, key: Key) -> bool {
        self.cluster().regions == 1 || self.is_led_here(key)
    }

    fn accepts_parts(&self) -> bool {
        true
    }

    fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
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
