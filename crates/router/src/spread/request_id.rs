//! Request ids across shards: whose id a request has, and detecting an id that is reused for another request.
//!
//! Two requests under one id may have no shard in common. A caller's id is therefore first registered, with the digest of its
//! request, on a shard that the id itself selects. Invariant: no limit depends on the registration. If that shard does not answer,
//! the request goes on, and each of its own shards still checks the digest.

use std::time::Duration;

use leasehold_control::Control;
use leasehold_limit::late::{GRACE, WhenLate};
use leasehold_limit::{CommitMode, Operation};
use leasehold_model::{NodeId, RequestId, ShardId};
use leasehold_shard::{
    Acquire, Batch, Command, LimitSpec, ROUTED_REFUND_SALT, Refusal, Reply, Reset, Settled,
};

use super::Routing;
use crate::time::timeout_at;
use crate::uncancellable::Uncancellable;
use crate::{Host, RequestError, Router, Time, late};

/// A registration may take one part in this many of the time that its request has left.
const REGISTRATION_TIME_DIVISOR: u32 = 4;
/// The same with the wait for earlier requests. That ends later, so that those whose registrations time out still go first.
const TURN_TIME_DIVISOR: u32 = 3;
/// A limit can afford a second charge of one part in this many.
const SECOND_CHARGE_DIVISOR: u64 = 100;
/// Keeps a registration apart from its request on a shard that has both.
const REGISTRATION_SALT: u128 = u128::from_be_bytes(*b"claim-of-request");

pub(super) const REUSED: Reply = Reply::Refused(Refusal::RequestIdReused);

/// The batch that registers a caller's id, as `id` on `shard`.
#[derive(Debug)]
pub(super) struct Registration {
    shard: ShardId,
    id: RequestId,
    batch: Batch,
}

/// Who chose the id of an acquire, and so who may send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdChosenBy {
    /// The request had no id. This node generates one for each shard.
    Node,
    /// A sidecar's session, which resends only while it has no answer.
    Sidecar,
    /// The caller, who may retry at any time and expects the first answer.
    Caller,
}

impl IdChosenBy {
    pub(super) fn of(id: Option<RequestId>, settled: &[Settled]) -> Self {
        match id {
            None => Self::Node,
            Some(id) if settled.iter().any(|settled| settled.session == id.session) => Self::Sidecar,
            Some(_) => Self::Caller,
        }
    }
}

/// Decides which replies shards must remember.
///
/// Only a caller's denial is remembered, so the others need no log entry. A refund gets an id that
/// is never acknowledged: a delayed duplicate of an acknowledged request is applied again, which
/// for a refund would over-admit. A sidecar's check loses its id if the leader may
/// [answer it from memory](Acquire::writes_behind) without one.
pub(super) fn choose_ids_and_denial_caching(batch: &mut Batch, random: impl Fn() -> u128) {
    for command in &mut batch.commands {
        let Command::Acquire(acquire) = command else { continue };
        if acquire.demands.iter().any(|demand| demand.operation(&batch.limits) == Operation::Refund) {
            let id = acquire.id.unwrap_or_else(|| RequestId { session: random(), seq: 0 });
            acquire.id = Some(RequestId { session: id.session ^ ROUTED_REFUND_SALT, ..id });
        }
        acquire.remember_denial = IdChosenBy::of(acquire.id, &batch.settled) == IdChosenBy::Caller;
        let id = acquire.id.take();
        if acquire.remember_denial || !acquire.writes_behind(&batch.limits) {
            acquire.id = id;
        }
    }
}

/// Drops a sidecar's id from a check that may be answered from memory, even in part, or has a short timeout, so that each part
/// gets its own. One id for all would have to be revoked by a rollback, so every part and its denials would wait for a commit.
/// Returns whether the check is now this node's own to roll back.
pub(super) fn drop_sidecar_id(batch: &mut Batch, timeout: Duration) -> bool {
    let is_hurried = late::may_be_late(&batch.limits, timeout);
    if !is_hurried && batch.limits.iter().any(|spec| spec.limit.may_lock_out_on_resend()) {
        return false;
    }
    let is_check = batch.limits.iter().all(|spec| {
        matches!(
            spec.limit.operation(),
            Operation::Check | Operation::CheckWithin(_) | Operation::Overdraw | Operation::Count
        )
    });
    let mut is_own = false;
    for command in &mut batch.commands {
        if let Command::Acquire(acquire) = command
            && (acquire.fits_allowances(&batch.limits)
                || (is_check
                    && !acquire.remember_denial
                    && (is_hurried || partly_writes_behind(&batch.limits, acquire))))
        {
            acquire.id = None;
            is_own = true;
        }
    }
    is_own
}

/// Whether some demand needs no commit, and the others can afford the second charge of a resent check.
fn partly_writes_behind(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    let mut costs = acquire
        .demands
        .iter()
        .filter_map(|demand| Some((demand.ask.max, &demand.spec(limits)?.limit)))
        .filter(|&(cost, _)| cost > 0);
    costs.clone().any(|(cost, limit)| limit.fits_allowance(cost))
        && costs.all(|(cost, limit)| {
            limit.fits_allowance(cost)
                || (limit.commit_mode() == CommitMode::WriteBehind
                    && cost <= limit.cap() / SECOND_CHARGE_DIVISOR)
        })
}

impl<H: Host> Router<H> {
    /// Dispatches `batch` unless another request has registered its id. Requests that share a counter stay in order.
    pub(super) async fn register_and_dispatch(
        &self,
        batch: Batch,
        registration: Registration,
        routing: Routing,
    ) -> Result<Vec<Reply>, RequestError> {
        let (host, Routing { arrived, deadline, .. }) = (self.host(), routing);
        let (shard, id, timeout) = (registration.shard, registration.id, deadline.since(arrived));
        let mut ticket = self.0.arrival_order.enqueue(batch.commands.iter().flat_map(Command::keys));
        let is_reused = self.register(registration, arrived + timeout / REGISTRATION_TIME_DIVISOR).await;
        timeout_at(host, arrived + timeout / TURN_TIME_DIVISOR, ticket.turn()).await;
        drop(ticket);
        if is_reused {
            return Ok(vec![REUSED]);
        }
        let replies = self.dispatch(batch, routing).await?;
        if replies == [REUSED] {
            // The id's first request was registered in another region, or not at all. This registration would refuse its retries.
            self.withdraw(shard, id, deadline).await;
        }
        Ok(replies)
    }

    /// A reset of nothing carries the acknowledgement that drops a registration.
    async fn withdraw(&self, shard: ShardId, id: RequestId, deadline: Time) {
        let settled = vec![Settled { session: id.session, below: id.seq.saturating_add(1) }];
        let nothing = Batch::of(Vec::new(), Command::Reset(Reset { keys: Vec::new() }));
        let (call, now) = (self.shard_call(shard, Batch { settled, ..nothing }), self.host().now());
        let withdraw = || async move { call.reply(deadline + GRACE).await };
        let until = now + deadline.since(now) / REGISTRATION_TIME_DIVISOR;
        timeout_at(self.host(), until, Uncancellable::new(self.host(), withdraw)).await;
    }

    /// Sends a registration, and returns whether another request is known by `wait_until` to hold the id.
    async fn register(&self, Registration { shard, batch, .. }: Registration, wait_until: Time) -> bool {
        let (now, is_down) = (self.host().now(), self.0.failed_registrations.lock().contains(&shard));
        let wait_until = if is_down { now } else { wait_until };
        let (router, call) = (self.clone(), self.shard_call(shard, batch));
        // It outlives a short wait, to tell a slow shard from one that is down.
        let register = || async move {
            let reply = call.reply(wait_until.max(now + GRACE)).await;
            let mut failed = router.0.failed_registrations.lock();
            if reply.is_ok() {
                failed.remove(&shard);
            } else {
                failed.insert(shard);
            }
            reply
        };
        let reply = timeout_at(self.host(), wait_until, Uncancellable::new(self.host(), register)).await;
        reply == Some(Ok(REUSED))
    }

    /// The registration of the caller's id of a batch's only command.
    pub(super) fn request_id_registration(&self, batch: &Batch) -> Option<Registration> {
        let [Command::Acquire(acquire)] = &batch.commands[..] else { return None };
        if IdChosenBy::of(acquire.id, &batch.settled) != IdChosenBy::Caller
            || !self.supports_request_binding()
        {
            return None;
        }
        let spec = acquire.demands.iter().find(|demand| !demand.ask.is_peek())?.spec(&batch.limits)?;
        let id = acquire.id.map(|id| RequestId { session: id.session ^ REGISTRATION_SALT, ..id })?;
        let shard = registration_shard(&self.host().control(), self.host().node(), id)?;
        let mut limits = vec![spec.clone()];
        late::mark(&mut limits, WhenLate::Unspecified);
        let mut registration = Acquire { id: Some(id), remember_denial: true, demands: Vec::new() };
        registration.append_digest(&mut limits, Operation::Bind, acquire.digest(&batch.limits));
        Some(Registration { shard, id, batch: Batch::of(limits, Command::Acquire(registration)) })
    }
}

/// A shard of the node's own region if there is one, so that regional limits wait for no other region. `None` in a
/// cluster of one shard, which sees every request anyway.
fn registration_shard(control: &Control, node: NodeId, id: RequestId) -> Option<ShardId> {
    let shards = Some(&control.map().shards).filter(|shards| shards.len() > 1)?;
    let region = control.nodes().get(&node).map(|node| &node.region);
    let any_near = shards.iter().any(|shard| shard.home.as_ref() == region);
    let mut candidates = (0..).zip(shards).filter(|(_, shard)| !any_near || shard.home.as_ref() == region);
    let count = u128::try_from(candidates.clone().count()).ok()?;
    let index = id.session.wrapping_add(u128::from(id.seq)).checked_rem(count)?;
    candidates.nth(usize::try_from(index).ok()?).map(|(shard, _)| ShardId(shard))
}
