//! Answers a multi-shard check within a short timeout, which its commits and rollbacks may outlast.
//!
//! Invariant: the caller's answer never cuts the check short. It goes on in the background, and is charged on all of its
//! shards or on none. Only under a caller's id do the charges of an unanswered check stay, for its retry.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::FutureExt as _;
use leasehold_limit::late::GRACE;
use leasehold_model::ShardId;
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Acquired, Batch, Reply};
use parking_lot::Mutex;

use super::acquire::{MultiShardAcquire, is_denial};
use super::split::{Outcome, Part, merge_acquired, split_acquire};
use crate::time::timeout_at;
use crate::uncancellable::Uncancellable;
use crate::{Host, RequestError, Router, Time, late};

/// A check with a short timeout, and what its shards have replied so far.
pub(super) struct HurriedCheck {
    /// Without commands.
    batch: Batch,
    acquire: Acquire,
    /// When its calls give up: after the caller's deadline if the check [fails open](leasehold_limit::late).
    pub(super) calls_end: Time,
    replies: Mutex<BTreeMap<ShardId, Acquired>>,
}

impl HurriedCheck {
    pub(super) fn record(&self, shard: ShardId, acquired: &Acquired) {
        self.replies.lock().insert(shard, acquired.clone());
    }

    pub(super) fn is_refused(&self) -> bool {
        self.replies.lock().values().any(is_denial)
    }

    /// The answer from the replies so far, if one of them refuses.
    fn refusal(&self, shards: Shards) -> Option<Reply> {
        let replies = self.replies.lock();
        replies.values().any(is_denial).then(|| {
            let outcome = |part: &Part| match replies.get(&part.shard) {
                Some(acquired) => Outcome::Decided(acquired.clone()),
                None => Outcome::Unanswered,
            };
            let parts = split_acquire(&self.batch.limits, &self.acquire, shards);
            Reply::Acquired(merge_acquired(&parts, &parts.iter().map(outcome).collect::<Vec<_>>()))
        })
    }
}

impl<H: Host> Router<H> {
    /// A refusal waits for the other shards for half of the time at most. Near the deadline, a sidecar might fail open.
    pub(super) async fn run_hurried(
        &self,
        batch: Batch,
        acquire: Acquire,
        shards: Shards,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let (permit, calls_end) =
            match late::is_urgent(&batch.limits).then(|| self.0.grace_permits.try_acquire()).flatten() {
                Some(permit) => (permit, deadline + GRACE),
                None => (self.multi_shard_permit()?, deadline),
            };
        let check = Arc::new(HurriedCheck { batch, acquire, calls_end, replies: Mutex::default() });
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

        let now = host.now();
        let result = if let Some(result) = timeout_at(host, now + deadline.since(now) / 2, &mut work).await {
            result
        } else {
            // Replies are recorded while `work` is polled, so they need no waker of their own.
            let decided = poll_fn(|context| match work.poll_unpin(context) {
                Poll::Pending => check.refusal(shards).map(Ok).map_or(Poll::Pending, Poll::Ready),
                ready @ Poll::Ready(_) => ready,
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
}
