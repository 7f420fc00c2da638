//! Holds an exact check back while its owner recalls leased tokens.
//!
//! Invariant: a check is submitted again only after a denial that changed nothing. It waits at the node that received it,
//! by polling with previews: waiting at the owner would block the queue that the tokens come back through.

use std::time::Duration;

use leasehold_lease::recall;
use leasehold_model::future::box_in_place;
use leasehold_shard::{Acquire, Batch, Command, LimitSpec, Reply};

use crate::time::timeout_at;
use crate::{Time, Timer};
use leasehold_model::Nanos;

/// The replies to `batch`. If it is one acquire and gets a provisional denial, it is submitted again after the recall.
///
/// # Errors
/// Those of `submit`.
pub async fn submit<'a, E, S, P>(
    timer: &impl Timer,
    batch: &'a Batch,
    deadline: Option<Time>,
    submit: impl Fn() -> S,
    preview: impl Fn(&'a Acquire) -> P,
) -> Result<Vec<Reply>, E>
where
    S: Future<Output = Result<Vec<Reply>, E>>,
    P: Future<Output = Result<Reply, E>>,
{
    submit_until(timer, batch, || deadline, |_| submit(), preview).await
}

/// As [`submit`], with a deadline that is chosen when the wait begins. `submit` is told whether the wait is over.
pub(crate) async fn submit_until<'a, E, S, P>(
    timer: &impl Timer,
    batch: &'a Batch,
    deadline: impl Fn() -> Option<Time>,
    submit: impl Fn(bool) -> S,
    preview: impl Fn(&'a Acquire) -> P,
) -> Result<Vec<Reply>, E>
where
    S: Future<Output = Result<Vec<Reply>, E>>,
    P: Future<Output = Result<Reply, E>>,
{
    let (mut wait, mut is_last) = (None, false);
    loop {
        let replies = submit(is_last).await?;
        let ([Command::Acquire(acquire)], [reply]) = (&batch.commands[..], &replies[..]) else {
            return Ok(replies);
        };
        let needs_last = !is_last && reply.awaits_last_attempt(&batch.limits, acquire);
        if needs_last && !reply.is_provisional(&batch.limits, acquire) {
            is_last = true;
            continue;
        }
        let is_deferred = needs_last || reply.is_deferred();
        // A denial that is cached under its request id is final. A *deferred* one has not been cached yet.
        // Nor has one that `may_pass_on_retry`, because it only waits for other regions.
        let is_cached = acquire.id.is_some()
            && acquire.remember_denial
            && !is_deferred
            && !reply.may_pass_on_retry(&batch.limits, acquire);
        if is_cached || !reply.is_provisional(&batch.limits, acquire) {
            return Ok(replies);
        }
        let wait = wait.get_or_insert_with(|| Wait::new(timer.now(), deadline()));
        let is_final = |reply: &Reply| !reply.is_provisional(&batch.limits, acquire);
        match box_in_place(|| wait.poll(timer, || preview(acquire), is_final)).await {
            polled if is_deferred => is_last = polled.is_none(),
            // Another attempt could only turn this denial into a timeout, which may fail open.
            Some(Reply::Acquired(denied)) if !denied.admitted && !changes_when_refused(&batch.limits) => {
                return Ok(vec![Reply::Acquired(denied)]);
            }
            // If this attempt times out it may still be charged, so the provisional denial cannot
            // be returned in its place.
            Some(_) => {}
            None => return Ok(replies),
        }
    }
}

/// The first preview that `is_final`, or the first of all if the recall takes too long.
///
/// # Errors
/// Those of the first `preview`.
pub async fn preview<E, P: Future<Output = Result<Reply, E>>>(
    timer: &impl Timer,
    deadline: Option<Time>,
    preview: impl Fn() -> P,
    is_final: impl Fn(&Reply) -> bool,
) -> Result<Reply, E> {
    let first = preview().await?;
    if is_final(&first) {
        return Ok(first);
    }
    Ok(box_in_place(|| Wait::new(timer.now(), deadline).poll(timer, preview, is_final))
        .await
        .unwrap_or(first))
}

/// Repeats a provisionally denied `attempt` until it `is_final`, for a caller that has no router to wait for it. An attempt
/// is never cancelled, because it may charge. `None`: one has failed, or the time from `since` is used up.
pub async fn retry<T, E, A: Future<Output = Result<T, E>>>(
    timer: &impl Timer,
    (since, deadline): (Time, Time),
    attempt: impl Fn() -> A,
    is_final: impl Fn(&T) -> bool,
) -> Option<T> {
    Wait::new(since, Some(deadline)).repeat(timer, attempt, is_final).await
}

/// Whether a refused request may still change its shard: by demands that always apply, such as usage reports,
/// or by starting a lockout.
pub(crate) fn changes_when_refused(limits: &[LimitSpec]) -> bool {
    limits.iter().any(|spec| spec.limit.operation().is_unconditional() || spec.limit.block_for().is_some())
}

/// The time that one check may spend waiting.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Time,
    until: Time,
}

impl Wait {
    /// Leaves half of the remaining time for the last attempt and the response.
    fn new(since: Time, deadline: Option<Time>) -> Self {
        let half = deadline.map_or(Duration::MAX, |deadline| deadline.since(since) / 2);
        Self { since, until: since + half.min(Duration::from_nanos(recall::WAIT_MAX.0)) }
    }

    async fn poll<E, P: Future<Output = Result<Reply, E>>>(
        self,
        timer: &impl Timer,
        preview: impl Fn() -> P,
        is_final: impl Fn(&Reply) -> bool,
    ) -> Option<Reply> {
        timeout_at(timer, self.until, self.repeat(timer, preview, is_final)).await.flatten()
    }

    async fn repeat<T, E, A: Future<Output = Result<T, E>>>(
        self,
        timer: &impl Timer,
        attempt: impl Fn() -> A,
        is_final: impl Fn(&T) -> bool,
    ) -> Option<T> {
        loop {
            let now = timer.now();
            let next = now + Duration::from_nanos(recall::backoff(Nanos::from(now.since(self.since))).0);
            timer.sleep_until(next.min(self.until)).await;
            if next > self.until {
                return None;
            }
            let reply = attempt().await.ok()?;
            if is_final(&reply) {
                return Some(reply);
            }
        }
    }
}
