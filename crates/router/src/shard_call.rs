//! A retryable call that sends one batch to one shard.
//!
//! Invariant: every attempt uses the same ids, and those generated here are not acknowledged until
//! the call is dropped. So the batch is applied once, and a reply tells what became of all earlier
//! attempts. Only a check that [writes behind](Acquire::writes_behind) may have no id: repeating it can
//! waste tokens, but never over-admits.

use std::sync::Arc;

use futures_util::TryFutureExt as _;
use leasehold_control::FeatureLevels;
use leasehold_lease::FallbackSlotRequest;
use leasehold_model::ShardId;
use leasehold_shard::{Acquire, Batch, Command, LimitSpec, Refusal, Reply};

use crate::calls::Kind;
use crate::preview::{Query, fingerprint};
use crate::sessions::OpenIds;
use crate::uncancellable::Uncancellable;
use crate::{Group, Host, Request, RequestError, Router, Span as _, Time, await_recall, fits, late};

/// A batch, its shard, and the request ids generated for it.
#[derive(Debug)]
pub(crate) struct ShardCall<H> {
    router: Router<H>,
    shard: ShardId,
    batch: Arc<Batch>,
    is_resolving: bool,
    _ids: Option<OpenIds>,
}

impl<H: Host> Router<H> {
    /// Gives the acquires and leases of `batch` their ids. Nothing is sent yet.
    ///
    /// A check that is rolled back if late gets one even if it writes behind, so that a retry tells what it charged.
    pub(crate) fn shard_call(&self, shard: ShardId, mut batch: Batch) -> ShardCall<H> {
        let mut ids = None;
        for command in &mut batch.commands {
            let id = match command {
                Command::Acquire(acquire)
                    if late::rolls_back(&batch.limits, acquire) || !acquire.writes_behind(&batch.limits) =>
                {
                    &mut acquire.id
                }
                Command::Lease(lease) => &mut lease.id,
                Command::Acquire(_) | Command::Refund(_) | Command::Reset(_) => continue,
            };
            id.get_or_insert_with(|| {
                ids.get_or_insert_with(|| self.0.calls.lock().session(Group::Shard(shard)).open()).next_id()
            });
        }
        restrict_to_level(&mut batch, || self.host().control().feature_level());
        ShardCall { router: self.clone(), shard, batch: Arc::new(batch), is_resolving: false, _ids: ids }
    }
}

impl<H: Host> ShardCall<H> {
    pub(crate) fn batch(&self) -> &Batch {
        &self.batch
    }

    pub(crate) const fn router(&self) -> &Router<H> {
        &self.router
    }

    /// Its acquires, each with the limits that it refers to.
    pub(crate) fn acquires(&self) -> impl Iterator<Item = (&[LimitSpec], &Acquire)> {
        self.batch.commands.iter().filter_map(|command| match command {
            Command::Acquire(acquire) => Some((&self.batch.limits[..], acquire)),
            Command::Lease(_) | Command::Refund(_) | Command::Reset(_) => None,
        })
    }

    /// The same call, to be repeated only to find out what it charged.
    pub(crate) fn into_resolving(self) -> Self {
        Self { is_resolving: true, ..self }
    }

    /// Whether sending it again tells what an earlier attempt charged.
    pub(crate) fn is_idempotent(&self) -> bool {
        self.acquires().all(|(_, acquire)| acquire.id.is_some())
    }

    /// Sends the batch until a leader answers. Returns one reply per command. A wait for a recall ends in time for `answer_by`.
    ///
    /// # Errors
    /// [`RequestError`] says whether anything may have been done this time. It says nothing about earlier times.
    pub(crate) async fn replies(&self, answer_by: Time, deadline: Time) -> Result<Vec<Reply>, RequestError> {
        let Self { router, shard, batch, .. } = self;
        // The batch is too large for one message.
        if !fits(batch) {
            return Ok(vec![Reply::Refused(Refusal::Malformed); batch.commands.len()]);
        }
        let span = &router.host().span(*shard);
        let submit = |is_last: bool| async move {
            let last = is_last
                .then(|| late::as_last_attempt(batch, router.host().control().feature_level()))
                .flatten()
                .map(Arc::new);
            let batch = last.as_ref().unwrap_or(batch);
            if let [command] = &batch.commands[..]
                && let Some(reply) = router.host().answer_locally(*shard, &batch.limits, command)
            {
                span.attempts(1);
                return Ok(vec![reply]);
            }
            let request = Request::Commands(Arc::clone(batch));
            let kind = Kind::of(&request);
            let kind = if self.is_resolving { kind.resolving() } else { kind };
            let finished = router.call(Group::Shard(*shard), kind, request, deadline, span.context()).await?;
            span.attempts(finished.attempts);
            Ok(finished.replies)
        };
        let preview = |acquire| router.preview_once(*shard, &batch.limits, acquire, deadline);
        // Once the caller has failed open, a denial that a recall may overturn is worth waiting out.
        let wait_until = || Some(if router.host().now() < answer_by { answer_by } else { deadline });
        let replies = await_recall::submit_until(router.host(), batch, wait_until, submit, preview).await;
        span.outcome(replies.as_ref().err().copied().map_or("answered", RequestError::name));
        replies
    }

    /// Stores `reply` if it is an [early refusal](late::refusal_to_store), even after `deadline`. Returns the stored reply to
    /// wait for, unless the answer does not depend on it.
    pub(crate) fn store_refusal(
        &self,
        reply: &Reply,
        deadline: Time,
    ) -> Option<Uncancellable<'_, H, Result<Reply, RequestError>>> {
        let call = self.router.shard_call(self.shard, late::refusal_to_store(&self.batch, reply)?);
        let is_hit = matches!(&call.batch.commands[..], [Command::Acquire(acquire)] if late::only_counts_hits(&call.batch.limits, acquire));
        let grace_end = late::grace_end(&call.batch.limits, deadline);
        let store = Uncancellable::new(self.router.host(), || async move { call.reply(grace_end).await });
        (!is_hit).then_some(store)
    }

    /// Whether the leader has queued its only acquire, and predicts that the demands of `part` pass.
    pub(crate) async fn will_pass(&self, part: &Acquire, deadline: Time) -> bool {
        let [Command::Acquire(sent)] = &self.batch.commands[..] else { return false };
        let query = Query::Prediction(fingerprint(sent)).to_command(part);
        let request = Request::Commands(Arc::new(Batch::of(self.batch.limits.clone(), query)));
        let reply = self.router.query(self.shard, request, deadline).await;
        matches!(reply, Ok(Reply::Acquired(acquired)) if acquired.admitted)
    }

    /// The reply to its only command.
    ///
    /// # Errors
    /// As for [`Self::replies`].
    pub(crate) fn reply(&self, deadline: Time) -> impl Future<Output = Result<Reply, RequestError>> {
        self.reply_by(deadline, deadline)
    }

    /// The same for a call that may outlive its caller, who waits until `answer_by`.
    pub(crate) fn reply_by(
        &self,
        answer_by: Time,
        deadline: Time,
    ) -> impl Future<Output = Result<Reply, RequestError>> {
        self.replies(answer_by, deadline)
            .map_ok(|mut replies| replies.pop().unwrap_or(Reply::Refused(Refusal::Malformed)))
    }
}

/// Removes fields that older replicas would ignore, because their state would then diverge.
fn restrict_to_level(batch: &mut Batch, level: impl Fn() -> u32) {
    for command in &mut batch.commands {
        if let Command::Lease(lease) = command
            && level() < FeatureLevels::SLOT_REQUESTS
        {
            // Older replicas take every lease request as one for any fallback slot.
            lease.ask.slot = FallbackSlotRequest::ANY;
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_lease::{EdgeId, LIFETIME_DEFAULT, LeaseRequest, MilliRate};
    use leasehold_model::Key;
    use leasehold_shard::LeaseCommand;

    use super::*;

    fn lease_batch(slot: FallbackSlotRequest) -> Batch {
        let (edge, rate, lifetime) = (EdgeId(1), MilliRate(0), LIFETIME_DEFAULT);
        let ask =
            LeaseRequest { edge, key: Key::MIN, need: 0, want: 0, rate, lifetime, usage: Vec::new(), slot };
        Batch::of(Vec::new(), Command::Lease(LeaseCommand { id: None, limit: 0, ask }))
    }

    #[test]
    fn no_fallback_slot_is_released_in_a_log_that_older_programs_may_apply() {
        for (level, logged) in [(2, FallbackSlotRequest::ANY), (3, FallbackSlotRequest::Release)] {
            let mut batch = lease_batch(FallbackSlotRequest::Release);
            restrict_to_level(&mut batch, || level);
            assert_eq!(batch, lease_batch(logged));
        }
    }
}
