//! Answers a multi-shard check by its deadline, which its commits and rollbacks may outlast.
//!
//! Invariant: the caller's answer never cuts the check short. It goes on in the background, and is charged on all of its
//! shards or on none. Only under a caller's id do the charges of an unanswered check stay, for its retry.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{FutureExt as _, join_all};
use leasehold_limit::Operation;
use leasehold_limit::late::GRACE;
use leasehold_model::ShardId;
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Acquired, Batch, LimitSpec, Reply};
use parking_lot::Mutex;

use super::REPORT_MAX;
use super::acquire::{MultiShardAcquire, is_denial};
use super::split::{Outcome, Part, merge_acquired, split_acquire};
use crate::await_recall::changes_when_refused;
use crate::time::timeout_at;
use crate::uncancellable::Uncancellable;
use crate::{Host, RequestError, Router, Time, late};

/// A check, and what its shards have replied so far.
pub(super) struct RunningCheck {
    /// Without commands.
    batch: Batch,
    acquire: Acquire,
    pub(super) has_short_timeout: bool,
    /// When its calls give up: after the caller's deadline if the check [fails open](leasehold_limit::late) or reports usage.
    pub(super) calls_end: Time,
    /// The shards that have been asked, or whose preview refuses.
    replies: Mutex<BTreeMap<ShardId, Option<Acquired>>>,
}

impl RunningCheck {
    /// Notes that a shard is being asked. Returns the refusal of its preview, if there was one.
    pub(super) fn begin(&self, shard: ShardId) -> Option<Acquired> {
        self.replies.lock().entry(shard).or_default().clone()
    }

    pub(super) fn record(&self, shard: ShardId, acquired: &Acquired) {
        self.replies.lock().insert(shard, Some(acquired.clone()));
    }

    pub(super) fn is_refused(&self) -> bool {
        self.replies.lock().values().flatten().any(is_denial)
    }

    /// The answer from the replies so far, if one of them refuses.
    fn refusal(&self, shards: Shards) -> Option<Reply> {
        let replies = self.replies.lock();
        replies.values().flatten().any(is_denial).then(|| {
            let outcome = |part: &Part| match replies.get(&part.shard) {
                Some(Some(acquired)) => Outcome::Decided(acquired.clone()),
                Some(None) | None => Outcome::Unanswered,
            };
            let parts = split_acquire(&self.batch.limits, &self.acquire, shards);
            Reply::Acquired(merge_acquired(&parts, &parts.iter().map(outcome).collect::<Vec<_>>()))
        })
    }
}

impl<H: Host> Router<H> {
    /// A refusal waits for the other shards for half of a short timeout at most. Near the deadline, a sidecar might fail open.
    pub(super) async fn run_check(
        &self,
        batch: Batch,
        acquire: Acquire,
        shards: Shards,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let now = self.host().now();
        let (permit, calls_end) = if outlasts_outage(&batch.limits, &acquire)
            && let Some(permit) = self.0.report_permits.try_acquire()
        {
            (permit, deadline.max(now + REPORT_MAX))
        } else if late::is_urgent(&batch.limits)
            && let Some(permit) = self.0.grace_permits.try_acquire()
        {
            (permit, deadline + GRACE)
        } else {
            (self.multi_shard_permit()?, deadline)
        };
        let has_short_timeout = late::may_be_late(&batch.limits, deadline.since(now));
        let check = Arc::new(RunningCheck {
            batch,
            acquire,
            has_short_timeout,
            calls_end,
            replies: Mutex::default(),
        });
        let (host, router, running) = (self.host(), self.clone(), Arc::clone(&check));
        let mut work = Uncancellable::new(
            host,
            Box::pin(async move {
                let _permit = permit;
                MultiShardAcquire::new(
                    &router,
                    &running.batch,
                    &running.acquire,
                    shards,
                    deadline,
                    Some(&running),
                )
                .run()
                .await
            }),
        );

        let result = if let Some(result) = timeout_at(host, now + deadline.since(now) / 2, &mut work).await {
            result
        } else {
            let parts = split_acquire(&check.batch.limits, &check.acquire, shards);
            let mut previews =
                join_all(parts.into_iter().map(|part| self.preview_if_waiting(&check, part, deadline)))
                    .fuse();
            let refuse_from = if has_short_timeout { now } else { self.refusal_deadline(deadline) };
            let mut timer = Box::pin(host.sleep_until(refuse_from)).fuse();
            // Replies are recorded while `work` and `previews` are polled, so they need no waker of their own.
            let decided = poll_fn(|context| {
                if let ready @ Poll::Ready(_) = work.poll_unpin(context) {
                    return ready;
                }
                let _ = (previews.poll_unpin(context), timer.poll_unpin(context));
                let refusal = check.refusal(shards).filter(|_| host.now() >= refuse_from);
                refusal.map(Ok).map_or(Poll::Pending, Poll::Ready)
            });
            if calls_end == deadline {
                // The calls time out by themselves. An answer ahead of them could refuse a check that they then charge.
                decided.await
            } else {
                timeout_at(host, deadline, decided).await.unwrap_or(Err(RequestError::Deadline))
            }
        };
        result.or_else(|error| check.refusal(shards).ok_or(error))
    }

    /// Lets a part refuse while it waits behind a slow shard, unless its refusal would have to be stored.
    async fn preview_if_waiting(&self, check: &RunningCheck, part: Part, deadline: Time) {
        let Part { shard, limits, acquire, .. } = part;
        let must_be_stored = acquire.id.is_some() || changes_when_refused(&limits);
        if must_be_stored || check.is_refused() || check.replies.lock().contains_key(&shard) {
            return;
        }
        if let Ok(reply) = self.preview_once(shard, &limits, &acquire, deadline).await
            && !reply.is_provisional(&limits, &acquire)
            && !reply.may_pass_on_retry(&limits, &acquire)
            && let Reply::Acquired(previewed) = reply
            && is_denial(&previewed)
        {
            check.replies.lock().entry(shard).or_insert(Some(previewed));
        }
    }
}

/// Whether a check is retried like a report, because it has one, as Envoy's can. A late check that fails closed must not be charged.
pub(super) fn outlasts_outage(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire.demands.iter().any(|demand| demand.operation(limits) == Operation::Report)
        && !late::rolls_back(limits, acquire)
}
