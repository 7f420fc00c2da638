//! A node's [`Authority`], which charges counters: one shard behind a lock on a standalone node, or the shard leaders in a
//! cluster.
//!
//! Invariant: timestamps are taken under the lock that orders commands, so they never run backwards.

mod cluster;
mod upstream;

use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_cluster::{LeaseReport, MemberQuery, MemberReply, await_recall};
use leasehold_decide::{Authority, LeaseSettings, LocalReply, Proposal, ProposalReply, ProposeError};
use leasehold_front::AdminError;
use leasehold_lease::recall::{Notice, Recalls};
use leasehold_limit::check::Source;
use leasehold_model::{ShardId, Stamp, TenantId};
use leasehold_shard::{
    Acquire, Batch, Bounds, Command, Demand, LeaseListing, LeaseStats, LimitSpec, Reply, Shard, SlewingClock,
};
use leasehold_wire::peer::LeaseFlow;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::clock;
pub(crate) use cluster::{ClusterAuthority, NodeLeases, preview_at_leaders, propose_to_leaders};

/// An [`Authority`] that stores counters, and reports on them for the admin API and metrics.
pub(crate) trait NodeAuthority: Authority {
    fn key_counts(&self) -> KeyCounts;

    /// Lease statistics of each shard that this node leads.
    fn lease_stats(&self) -> Vec<(ShardId, LeaseStats)>;

    /// The `leases_max` leases with the most outstanding tokens, optionally of one tenant, and the totals.
    ///
    /// # Errors
    /// The node has not joined its cluster yet.
    fn list_leases(
        &self,
        tenant: Option<TenantId>,
        leases_max: u32,
    ) -> impl Future<Output = Result<LeaseReport, AdminError>> + Send;

    /// Sends a query to every other member. Empty on a standalone node.
    fn query_members(
        &self,
        query: MemberQuery,
        payload: Bytes,
    ) -> impl Future<Output = Vec<MemberReply>> + Send;

    /// Statistics of the leases that this node holds, and of its sub-leases to sidecars.
    fn lease_flow(&self) -> LeaseFlow;

    /// The state hash of a standalone node. This scans every counter, so call it on a blocking thread and not for each
    /// scrape.
    fn state_hash(&self) -> Option<u128>;
}

/// The only shard of a standalone node.
pub(crate) const ONLY_SHARD: ShardId = ShardId(0);

/// Capacity of the queue of notices to lease holders. When it is full, the oldest are dropped.
const NOTICES_MAX: usize = 4 << 10;

/// How many keys the node stores, and how many it has evicted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    pub(crate) keys: u64,
    pub(crate) evicted: u64,
}

/// The authority of a standalone node whose counters are in memory only.
#[derive(Debug)]
pub(crate) struct LocalAuthority {
    owner: Arc<Mutex<Owner>>,
    notices: broadcast::Sender<Notice>,
}

#[derive(Debug)]
struct Owner {
    shard: Shard,
    recalls: Recalls,
    shard_clock: SlewingClock,
}

impl LocalAuthority {
    pub(crate) fn new(bounds: Bounds) -> Self {
        let owner = Owner {
            shard: Shard::standalone(bounds),
            recalls: Recalls::default(),
            shard_clock: clock::start_shard_clock(),
        };
        Self { owner: Arc::new(Mutex::new(owner)), notices: broadcast::Sender::new(NOTICES_MAX) }
    }

    /// A handle to the clock that timestamps commands.
    pub(crate) fn shard_clock(&self) -> ShardClock {
        let owner = Arc::clone(&self.owner);
        ShardClock::new(move || clock::stamp(&mut owner.lock().shard_clock))
    }

    /// Advances the shard's clock without traffic, so that counters that equal a fresh one are evicted.
    pub(crate) fn sweep(&self) {
        self.apply(&Batch::default());
    }

    /// The shard's notices to lease holders.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Notice> {
        self.notices.subscribe()
    }

    fn apply(&self, batch: &Batch) -> Vec<Reply> {
        self.with_shard(|shard, recalls, at| shard.apply_reviewed(recalls, batch, at))
    }

    fn preview_now(&self, limits: &[LimitSpec], acquire: &Acquire) -> Reply {
        self.with_shard(|shard, recalls, at| shard.reviewed_preview(recalls, limits, acquire, at))
    }

    /// Runs `decide` at the shard's current time, and sends the notices that result.
    fn with_shard<R>(&self, decide: impl FnOnce(&mut Shard, &mut Recalls, Stamp) -> R) -> R {
        let Owner { shard, recalls, shard_clock } = &mut *self.owner.lock();
        let result = decide(shard, recalls, clock::stamp(shard_clock));
        for notice in recalls.take_notices() {
            // Nothing is leased before the task that relays notices to sidecars has subscribed.
            let _ = self.notices.send(notice);
        }
        result
    }
}

/// The clock of a standalone shard. A command applied after a reading never has an earlier timestamp.
#[derive(Clone)]
pub(crate) struct ShardClock(Arc<dyn Fn() -> Stamp + Send + Sync>);

impl ShardClock {
    pub(crate) fn new(now: impl Fn() -> Stamp + Send + Sync + 'static) -> Self {
        Self(Arc::new(now))
    }

    pub(crate) fn now(&self) -> Stamp {
        self.0()
    }
}

impl std::fmt::Debug for ShardClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardClock").finish_non_exhaustive()
    }
}

impl Authority for LocalAuthority {
    fn patience(&self) -> Option<Duration> {
        None
    }

    fn try_local(&self, demands: &[Demand], limits: &[LimitSpec], _: &[LeaseSettings]) -> Option<LocalReply> {
        let acquire = Acquire { id: None, demands: demands.to_vec(), remember_denial: true };
        let batch = Batch::of(limits.to_vec(), Command::Acquire(acquire));
        let reply = self.apply(&batch).pop()?;
        // Neither a denial that waits for a recall nor a rejected command has charged anything.
        match (&batch.commands[..], &reply) {
            ([Command::Acquire(acquire)], Reply::Acquired(acquired))
                if !reply.is_provisional(limits, acquire) =>
            {
                let decisions = acquired.decisions.iter().map(|decision| (*decision, Source::Owner));
                Some(LocalReply::new(acquired.admitted, decisions))
            }
            _ => None,
        }
    }

    async fn propose(
        &self,
        proposal: Proposal,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        let batch = &proposal.batch;
        let preview = |acquire| ready(Ok(self.preview_now(&batch.limits, acquire)));
        let replies = await_recall::submit(batch, deadline, || ready(Ok(self.apply(batch))), preview).await;
        only_reply(replies?).map(ProposalReply::by_owner)
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        _: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        let preview = || ready(Ok(self.preview_now(limits, acquire)));
        let is_final = |reply: &Reply| !reply.is_provisional(limits, acquire);
        await_recall::preview(deadline, preview, is_final).await.map(ProposalReply::by_owner)
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

/// The reply to a batch of one command.
fn only_reply(mut replies: Vec<Reply>) -> Result<Reply, ProposeError> {
    replies.pop().ok_or(ProposeError::Unreachable)
}

impl NodeAuthority for LocalAuthority {
    fn key_counts(&self) -> KeyCounts {
        let owner = self.owner.lock();
        KeyCounts {
            keys: u64::try_from(owner.shard.keys()).unwrap_or(u64::MAX),
            evicted: owner.shard.evicted(),
        }
    }

    fn lease_stats(&self) -> Vec<(ShardId, LeaseStats)> {
        vec![(ONLY_SHARD, self.owner.lock().shard.lease_stats())]
    }

    async fn list_leases(
        &self,
        tenant: Option<TenantId>,
        leases_max: u32,
    ) -> Result<LeaseReport, AdminError> {
        let owner = Arc::clone(&self.owner);
        let leases_max = usize::try_from(leases_max).unwrap_or(usize::MAX);
        let scan = leasehold_task::spawn_blocking(move || {
            let mut owner = owner.lock();
            let now = clock::stamp(&mut owner.shard_clock);
            (owner.shard.list_leases(tenant, now, leases_max), owner.shard.lease_stats())
        });
        // The task fails only if it panicked, which is logged, or the runtime is shutting down.
        let (LeaseListing { leases, more }, totals) = scan.await.unwrap_or_default();
        let leases = leases.into_iter().map(|lease| (ONLY_SHARD, lease)).collect();
        Ok(LeaseReport { leases, more, numbers: totals, unanswered: 0 })
    }

    async fn query_members(&self, _: MemberQuery, _: Bytes) -> Vec<MemberReply> {
        Vec::new()
    }

    fn lease_flow(&self) -> LeaseFlow {
        LeaseFlow::default()
    }

    fn state_hash(&self) -> Option<u128> {
        let view = self.owner.lock().shard.view();
        Some(view.state_hash())
    }
}
