//! Rolls back the charges that a refused or unanswered multi-shard request made on some of its
//! shards.
//!
//! Invariant: only a charge that a shard has confirmed is rolled back, and only once. This can
//! waste tokens, but never over-admits.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_model::{RequestId, ShardId, Stamp};
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Acquired, Batch, Command, Refund, RefundItem, Refusal, Reply};

use super::split::{Part, rollback_items, split_acquire};
use crate::shard_call::ShardCall;
use crate::time::timeout_at;
use crate::uncancellable::Uncancellable;
use crate::{Count, Host, RequestError, Router, Time, late};

/// A rollback is retried for this long, and so is a part whose outcome is unknown; then the tokens are wasted. Longer than
/// an election, and no longer than replies are remembered.
pub(super) const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(60);
/// A refusal waits this long for its rollbacks, so that the caller's next request can use the
/// tokens.
const ROLLBACK_WAIT: Duration = Duration::from_millis(100);
/// For a timer that fires late, and the way to a sidecar. With more time left, the margin is a quarter of it.
const REFUSAL_MARGIN: Duration = Duration::from_millis(3);
/// Pause before an overloaded shard is asked again.
const ROLLBACK_PAUSE: Duration = Duration::from_millis(100);
/// Derives the id of a rollback from its request's, below feature level 4.
const ROLLBACK_SALT: u128 = 0x7265_7475_726e_2d6f_662d_7265_7175_6573;

/// The remembered denial of a request with a caller's id. Once it expires, a retry may be admitted and need its charges.
#[derive(Clone, Copy, Debug)]
pub(super) struct Denial {
    pub(super) shard: ShardId,
    /// On that shard's clock.
    pub(super) at: Stamp,
}

/// Until when a part that has missed its `deadline` is retried, to learn what it charged.
pub(super) fn resolve_deadline(part: &Part, deadline: Time, now: Time) -> Time {
    // A short limit soon recovers by itself, and the retries of a whole outage could empty it at once.
    if part.acquire.writes_behind(&part.limits) {
        late::grace_end(&part.limits, deadline)
    } else {
        now + ROLLBACK_TIMEOUT
    }
}

impl<H: Host> Router<H> {
    /// When a request that is known to be refused is answered at the latest. At its deadline a sidecar would fail open.
    pub(super) fn refusal_deadline(&self, deadline: Time) -> Time {
        let now = self.host().now();
        let left = deadline.since(now);
        now + left.saturating_sub(REFUSAL_MARGIN.max(left / 4))
    }

    /// Rolls back the charges in the background, and waits briefly for that.
    pub(super) async fn roll_back(
        &self,
        charges: Vec<(&Part, &Acquired)>,
        denial: Option<Denial>,
        deadline: Time,
    ) {
        // An answer that has to look at a counter again needs its rollback to have arrived.
        let will_reread = charges.iter().any(|(part, acquired)| !part.demands_to_reread(acquired).is_empty());
        let now = self.host().now();
        let spare = self.refusal_deadline(deadline).since(now) / 2;
        let until = now + if will_reread { spare } else { spare.min(ROLLBACK_WAIT) };
        let mut tasks = Vec::new();
        for (part, acquired) in charges {
            let (router, shard, id, items) =
                (self.clone(), part.shard, part.acquire.id, rollback_items(part, acquired));
            if !items.is_empty() {
                let rollback = || async move { router.send_rollback(shard, items, id, denial).await };
                tasks.push(Uncancellable::new(self.host(), rollback));
            }
        }
        let _ = timeout_at(self.host(), until, join_all(tasks)).await;
    }

    /// Retries a part in the background until its outcome is known, and rolls back what it charged.
    pub(super) fn roll_back_unknown(
        &self,
        part: Part,
        call: ShardCall<H>,
        denial: Option<Denial>,
        resolve_by: Time,
    ) {
        let Some(permit) = self.0.unknown_outcome_permits.try_acquire().filter(|_| call.is_idempotent())
        else {
            return self.0.meters.count(Count::Stranded);
        };
        let (router, call) = (self.clone(), call.into_resolving());
        self.host().spawn(Box::pin(async move {
            let _permit = permit;
            let items = match router.retry(&call, resolve_by).await {
                Ok(Reply::Acquired(acquired)) => rollback_items(&part, &acquired),
                // That no leader was reached this time says nothing about the first attempt.
                Err(_) => return router.0.meters.count(Count::Stranded),
                Ok(_) => return,
            };
            if !items.is_empty() {
                router.send_rollback(part.shard, items, part.acquire.id, denial).await;
            }
        }));
    }

    /// Rolls back a late check of one shard, if that shard is only slow.
    pub(super) fn roll_back_late(&self, call: ShardCall<H>, shards: Shards, deadline: Time) {
        if let [Command::Acquire(acquire)] = &call.batch().commands[..]
            && let Some(mut part) = split_acquire(&call.batch().limits, acquire, shards).pop()
        {
            // As for any part under this node's id, the rollback gets an id of its own.
            part.acquire.id = None;
            let resolve_by = resolve_deadline(&part, deadline, self.host().now());
            self.roll_back_unknown(part, call, None, resolve_by);
        }
    }

    async fn send_rollback(
        &self,
        shard: ShardId,
        items: Vec<RefundItem>,
        id: Option<RequestId>,
        denial: Option<Denial>,
    ) {
        let meters = &self.0.meters;
        // `Returns` counts every rollback, even one that is abandoned below.
        meters.count(Count::Returns);
        let Some(_permit) = self.0.rollback_permits.try_acquire() else {
            return meters.count(Count::Stranded);
        };
        let Some(deadline) = self.rollback_deadline(denial).await else {
            return meters.count(Count::Stranded);
        };
        let id = match id {
            // A new session, which is never acknowledged: a duplicate of the rollback must find its
            // cached reply.
            None => RequestId { session: self.host().random(), seq: 0 },
            // Every replica knows this id, and also revokes the request's cached reply.
            Some(id) if self.supports_request_binding() => Refund::rollback_id(id),
            Some(id) => RequestId { session: id.session ^ ROLLBACK_SALT, ..id },
        };
        let call = self.shard_call(shard, Batch::of(Vec::new(), Command::Refund(Refund { id, items })));
        if !matches!(self.retry(&call, deadline).await, Ok(Reply::Refunded(_))) {
            meters.count(Count::Stranded);
        }
    }

    /// Until when a rollback is safe: a quarter of the retry window before its denial expires. `None`: no longer.
    async fn rollback_deadline(&self, denial: Option<Denial>) -> Option<Time> {
        let began = self.host().now();
        let Some(Denial { shard, at }) = denial else { return Some(began + ROLLBACK_TIMEOUT) };
        // An empty preview reads the shard's clock.
        let reply = self.preview_shard(shard, &[], &Acquire::default(), began + ROLLBACK_TIMEOUT).await;
        let Ok(Reply::Acquired(now)) = reply else { return None };
        let left = (self.host().retry_window().0 / 4 * 3).checked_sub(now.at.since(at).0)?;
        Some(began + Duration::from_nanos(left).min(ROLLBACK_TIMEOUT))
            .filter(|&until| self.host().now() < until)
    }

    /// Sends a call until there is a reply, through overload.
    async fn retry(&self, call: &ShardCall<H>, deadline: Time) -> Result<Reply, RequestError> {
        loop {
            match call.reply(deadline).await {
                Err(RequestError::Overloaded) | Ok(Reply::Refused(Refusal::RepliesFull(_)))
                    if self.host().now() < deadline =>
                {
                    self.host().sleep_until(self.host().now() + ROLLBACK_PAUSE).await;
                }
                answered => return answered,
            }
        }
    }
}

#[cfg(test)]
mod tests;
