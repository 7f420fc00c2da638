//! Who may change counters. On one node it is a shard behind a lock; in a cluster, the leader of the key's shard.
//!
//! Invariant: stamps are taken under the lock that orders the commands, so that a later command never has an earlier one.

mod cluster;
mod upstream;

use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_cluster::{Lent, Question, Told, await_recall};
use leasehold_decide::{Authority, LocalReply, Proposal, ProposeError, Proposed, Terms};
use leasehold_front::AdminError;
use leasehold_lease::recall::{Notice, Recalls};
use leasehold_limit::check::Source;
use leasehold_model::{ShardId, Stamp, TenantId};
use leasehold_shard::{
    Acquire, Batch, Bounds, Command, Demand, LeaseNumbers, LentLeases, LimitSpec, Reply, Shard, SteeredClock,
};
use leasehold_wire::peer::LeaseFlow;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::clock;
pub(crate) use cluster::{ClusterAuthority, NodeLeases};

/// An authority of a node, which holds counters itself.
pub(crate) trait NodeAuthority: Authority {
    /// What is held here now.
    fn holdings(&self) -> Holdings;

    /// What is out on leases of the shards that this node answers for, in numbers.
    fn lease_numbers(&self) -> Vec<(ShardId, LeaseNumbers)>;

    /// The `most` leases with the most units out, and all in numbers; the leases of one tenant's counters only, if one is
    /// named.
    ///
    /// # Errors
    /// The node can't ask anybody yet.
    fn lent(
        &self,
        tenant: Option<TenantId>,
        most: u32,
    ) -> impl Future<Output = Result<Lent, AdminError>> + Send;

    /// What all other members say to a question; nobody, where there are none.
    fn ask_members(&self, question: Question, payload: Bytes) -> impl Future<Output = Vec<Told>> + Send;

    /// What this node holds of counters that other nodes lead, and lends of it; decisions aside.
    fn flow(&self) -> LeaseFlow;

    /// Hash of the state of a node that holds all there is. Walks all of it, and nothing is decided meanwhile: for an
    /// operator's question, not for every scrape, and off the async threads.
    fn state_hash(&self) -> Option<u128>;
}

/// The shard of a node that runs alone.
const ONLY: ShardId = ShardId(0);

/// Notices that wait to be relayed. Beyond, the oldest are lost.
const NOTICES_MAX: usize = 4 << 10;

/// A shard in numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holdings {
    pub(crate) keys: u64,
    pub(crate) evicted: u64,
}

/// The authority of a node that runs alone. Its counters end with the process.
#[derive(Debug)]
pub(crate) struct LocalAuthority {
    owner: Arc<Mutex<Owner>>,
    notices: broadcast::Sender<Notice>,
}

#[derive(Debug)]
struct Owner {
    shard: Shard,
    recalls: Recalls,
    line: SteeredClock,
}

impl LocalAuthority {
    pub(crate) fn new(bounds: Bounds) -> Self {
        let owner = Owner {
            shard: Shard::standalone(bounds),
            recalls: Recalls::default(),
            line: clock::start_line(),
        };
        Self { owner: Arc::new(Mutex::new(owner)), notices: broadcast::Sender::new(NOTICES_MAX) }
    }

    /// What tells the time that commands are stamped with.
    pub(crate) fn line(&self) -> Line {
        Line(Arc::clone(&self.owner))
    }

    /// Moves the shard's time on although nothing is asked, so that what equals a fresh counter is dropped.
    pub(crate) fn sweep(&self) {
        self.apply(&Batch::default());
    }

    /// The shard's notices to lease holders.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Notice> {
        self.notices.subscribe()
    }

    /// Applies a batch, after a recall if it needs one; one reply a command.
    pub(crate) async fn submit(
        &self,
        batch: &Batch,
        deadline: Option<Instant>,
    ) -> Result<Vec<Reply>, ProposeError> {
        let preview = |acquire| ready(Ok(self.preview_now(&batch.limits, acquire)));
        await_recall::submit(batch, deadline, || ready(Ok(self.apply(batch))), preview).await
    }

    /// What an acquire would be answered, after a recall if it needs one.
    pub(crate) async fn look(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<Reply, ProposeError> {
        let preview = || ready(Ok(self.preview_now(limits, acquire)));
        await_recall::preview(deadline, preview, |reply| !reply.is_provisional(limits, acquire)).await
    }

    fn apply(&self, batch: &Batch) -> Vec<Reply> {
        self.with_shard(|shard, recalls, at| shard.apply_reviewed(recalls, batch, at))
    }

    fn preview_now(&self, limits: &[LimitSpec], acquire: &Acquire) -> Reply {
        self.with_shard(|shard, recalls, at| shard.reviewed_preview(recalls, limits, acquire, at))
    }

    /// Runs `decide` at the shard's current time, and sends the notices that result.
    fn with_shard<R>(&self, decide: impl FnOnce(&mut Shard, &mut Recalls, Stamp) -> R) -> R {
        let Owner { shard, recalls, line } = &mut *self.owner.lock();
        let result = decide(shard, recalls, clock::stamp(line));
        for notice in recalls.take_notices() {
            // Nothing is leased before the relay has subscribed.
            let _ = self.notices.send(notice);
        }
        result
    }
}

/// Reads the time line of an authority's counters: what is stamped after a reading isn't earlier than it.
#[derive(Clone, Debug)]
pub(crate) struct Line(Arc<Mutex<Owner>>);

impl Line {
    pub(crate) fn now(&self) -> Stamp {
        clock::stamp(&mut self.0.lock().line)
    }
}

impl Authority for LocalAuthority {
    fn patience(&self) -> Option<Duration> {
        None
    }

    fn try_local(&self, demands: &[Demand], limits: &[LimitSpec], _: &[Terms]) -> Option<LocalReply> {
        let acquire = Acquire { id: None, demands: demands.to_vec(), remember_denial: true };
        let batch =
            Batch { limits: limits.to_vec(), commands: vec![Command::Acquire(acquire)], ..Batch::default() };
        let reply = self.apply(&batch).pop()?;
        // Neither a denial that waits for a recall nor a refusal has charged anything.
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

    async fn propose(&self, proposal: Proposal, deadline: Option<Instant>) -> Result<Proposed, ProposeError> {
        // A proposal has one command, and so one reply.
        self.submit(&proposal.batch, deadline)
            .await?
            .pop()
            .map(Proposed::by_owner)
            .ok_or(ProposeError::Unreachable)
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        _: &[Terms],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<Proposed, ProposeError> {
        self.look(limits, acquire, deadline).await.map(Proposed::by_owner)
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

impl NodeAuthority for LocalAuthority {
    fn holdings(&self) -> Holdings {
        let owner = self.owner.lock();
        Holdings {
            keys: u64::try_from(owner.shard.keys()).unwrap_or(u64::MAX),
            evicted: owner.shard.evicted(),
        }
    }

    fn lease_numbers(&self) -> Vec<(ShardId, LeaseNumbers)> {
        vec![(ONLY, self.owner.lock().shard.lease_numbers())]
    }

    async fn lent(&self, tenant: Option<TenantId>, most: u32) -> Result<Lent, AdminError> {
        let owner = Arc::clone(&self.owner);
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let look = leasehold_task::spawn_blocking(move || {
            let mut owner = owner.lock();
            let now = clock::stamp(&mut owner.line);
            (owner.shard.lent(tenant, now, most), owner.shard.lease_numbers())
        });
        // It panicked, which left a line, or the runtime is going down.
        let (LentLeases { leases, more }, numbers) = look.await.unwrap_or_default();
        let leases = leases.into_iter().map(|lease| (ONLY, lease)).collect();
        Ok(Lent { leases, more, numbers, unanswered: 0 })
    }

    async fn ask_members(&self, _: Question, _: Bytes) -> Vec<Told> {
        Vec::new()
    }

    fn flow(&self) -> LeaseFlow {
        LeaseFlow::default()
    }

    fn state_hash(&self) -> Option<u128> {
        let view = self.owner.lock().shard.view();
        Some(view.state_hash())
    }
}
