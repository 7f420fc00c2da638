//! Answers a multi-shard check by its deadline, which its commits and rollbacks may outlast.
//!
//! Invariant: the caller's answer never cuts the check short. It goes on in the background, and is charged on all of its
//! shards or on none. But the charges of an unanswered check stay under a caller's id, for its retry, and those of a check
//! that was admitted without its [optional](Part::is_optional) parts stay whatever these reply.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use futures_util::future::{FutureExt as _, join_all};
use leasehold_limit::Operation;
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Acquired, Batch, LimitSpec, Reply};
use parking_lot::Mutex;

use super::acquire::{MultiShardAcquire, may_start_early};
use super::reports::REPORT_MAX;
use super::split::{Outcome, Part, PartId, merge_acquired, required_parts_pass, split_acquire};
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
    /// A part that fails closed gives up at the deadline.
    pub(super) calls_end: Time,
    /// From when it no longer lets a slow part hold up the others.
    pub(super) halfway: Time,
    shards: Shards,
    /// The parts that have been sent, or whose preview refuses.
    replies: Mutex<BTreeMap<PartId, Option<Acquired>>>,
    /// A part whose preview refuses, and which is sent ahead of its turn so that the refusal is stored.
    pub(super) overtaking: OnceLock<PartId>,
    /// Set by whichever comes first: an admission without optional parts, or a failure.
    is_admitted: OnceLock<bool>,
}

impl RunningCheck {
    /// Notes that a part is being sent. Returns its reply, if it got one ahead of its turn.
    pub(super) fn begin(&self, part: &Part) -> Option<Acquired> {
        self.replies.lock().entry(part.id()).or_default().clone()
    }

    pub(super) fn has_begun(&self, part: &Part) -> bool {
        self.replies.lock().contains_key(&part.id())
    }

    pub(super) fn record(&self, part: &Part, acquired: &Acquired) {
        self.replies.lock().insert(part.id(), Some(acquired.clone()));
    }

    pub(super) fn forget_replies(&self) {
        self.replies.lock().values_mut().for_each(|reply| *reply = None);
    }

    pub(super) fn denial_of(&self, part: &Part) -> Option<Acquired> {
        self.replies.lock().get(&part.id())?.clone().filter(Acquired::is_denial)
    }

    pub(super) fn is_refused(&self) -> bool {
        self.replies.lock().values().flatten().any(Acquired::is_denial)
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_admitted.get() == Some(&false)
    }

    /// Rules out an admission, so that the charges may be rolled back. Returns `false` if the check is already admitted.
    pub(super) fn abort(&self) -> bool {
        !self.is_admitted.get_or_init(|| false)
    }

    /// The answer from the replies so far, if one of them refuses or only optional ones are missing. An admission is final.
    pub(super) fn verdict(&self) -> Option<Acquired> {
        let outcome = |part: &Part| {
            self.replies
                .lock()
                .get(&part.id())
                .cloned()
                .flatten()
                .map_or(Outcome::Unanswered, Outcome::Decided)
        };
        let parts = self.parts();
        let outcomes: Vec<_> = parts.iter().map(outcome).collect();
        let merged = merge_acquired(&parts, &outcomes);
        let passes = merged.admitted && required_parts_pass(&parts, &outcomes);
        (self.is_refused() || (passes && *self.is_admitted.get_or_init(|| true))).then_some(merged)
    }

    /// Whether it has lost a sidecar's id.
    fn is_from_sidecar(&self) -> bool {
        self.acquire.id.is_none() && !self.batch.settled.is_empty()
    }

    fn parts(&self) -> Vec<Part> {
        split_acquire(&self.batch.limits, &self.acquire, self.shards)
    }
}

impl<H: Host> Router<H> {
    /// A refusal waits for the other shards for half of a short timeout at most. Near the deadline, a sidecar might time out.
    pub(super) async fn run_check(
        &self,
        batch: Batch,
        acquire: Acquire,
        shards: Shards,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let now = self.host().now();
        let has_report = has_report(&batch.limits, &acquire);
        let (permit, calls_end) = if has_report && let Some(permit) = self.0.report_permits.try_acquire() {
            (permit, deadline.max(now + REPORT_MAX))
        } else if late::is_urgent(&batch.limits)
            && let Some(permit) = self.0.grace_permits.try_acquire()
        {
            (permit, late::grace_end(&batch.limits, deadline))
        } else {
            (self.multi_shard_permit(has_report)?, deadline)
        };
        let has_short_timeout = late::may_be_late(&batch.limits, deadline.since(now));
        let check = Arc::new(RunningCheck {
            batch,
            acquire,
            has_short_timeout,
            calls_end,
            halfway: now + deadline.since(now) / 2,
            shards,
            replies: Mutex::default(),
            overtaking: OnceLock::new(),
            is_admitted: OnceLock::new(),
        });
        let (host, router, running) = (self.host(), self.clone(), Arc::clone(&check));
        let mut work = Uncancellable::new(host, || async move {
            let (_permit, RunningCheck { batch, acquire, .. }) = (permit, &*running);
            MultiShardAcquire::new(&router, batch, acquire, shards, deadline, Some(&running)).run().await
        });

        let fails_closed = || late::rolls_back(&check.batch.limits, &check.acquire);
        let verdict = || {
            // A sidecar has refused it by now, and could not roll back the parts that an admission leaves out.
            if host.now() >= deadline && check.is_from_sidecar() && fails_closed() {
                check.abort();
            }
            check.verdict()
        };
        let result = if let Some(result) = timeout_at(host, check.halfway, &mut work).await {
            result
        } else {
            let mut previews = join_all(
                check.parts().into_iter().map(|part| self.preview_if_waiting(&check, part, deadline)),
            )
            .fuse();
            let may_be_from_sidecar = check.acquire.id.is_some() || check.is_from_sidecar();
            let answer_from = if !has_short_timeout {
                self.refusal_deadline(deadline)
            } else if may_be_from_sidecar || calls_end == deadline {
                self.refusal_deadline(deadline).min(now + deadline.since(now) / 4 * 3)
            } else {
                deadline
            };
            let mut timer = Box::pin(host.sleep_until(answer_from)).fuse();
            // `check` changes only while `previews` and `work` are polled, so it needs no waker of its own.
            let decided = poll_fn(|context| {
                let _ = (previews.poll_unpin(context), timer.poll_unpin(context));
                if let ready @ Poll::Ready(_) = work.poll_unpin(context) {
                    return ready;
                }
                let is_due = host.now() >= answer_from || (has_short_timeout && check.is_refused());
                let verdict = is_due.then(verdict).flatten();
                verdict.map_or(Poll::Pending, |verdict| Poll::Ready(Ok(Reply::Acquired(verdict))))
            });
            if calls_end == deadline {
                // The calls time out by themselves. An answer ahead of them could refuse a check that they then charge.
                decided.await
            } else {
                timeout_at(host, deadline, decided).await.unwrap_or(Err(RequestError::Deadline))
            }
        };
        let result = result.or_else(|error| verdict().map(Reply::Acquired).ok_or(error));
        if result.is_err() && fails_closed() {
            check.abort();
        }
        result
    }

    /// Lets a part refuse while it waits behind a slow shard.
    async fn preview_if_waiting(&self, check: &RunningCheck, mut part: Part, deadline: Time) {
        let must_be_stored = part.acquire.id.take().is_some() || changes_when_refused(&part.limits);
        if part.is_shadow()
            || (must_be_stored && !may_start_early(&part, false))
            || check.is_refused()
            || check.has_begun(&part)
        {
            return;
        }
        let Part { shard, limits, acquire, .. } = &part;
        if let Ok(reply) = self.preview_once(*shard, limits, acquire, deadline).await
            && !reply.is_provisional(limits, acquire)
            && !reply.may_pass_on_retry(limits, acquire)
            && let Reply::Acquired(previewed) = reply
            && previewed.is_denial()
            && !check.has_begun(&part)
        {
            if must_be_stored {
                check.overtaking.get_or_init(|| part.id());
            } else {
                check.record(&part, &previewed);
            }
        }
    }
}

/// Whether a check is retried like a report, because it has one, as Envoy's can. A late check that fails closed must not be charged.
pub(super) fn outlasts_outage(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    has_report(limits, acquire) && !late::rolls_back(limits, acquire)
}

pub(super) fn has_report(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire.demands.iter().any(|demand| demand.operation(limits) == Operation::Report)
}
