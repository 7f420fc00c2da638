//! Holds an exact check back while its owner recalls leased tokens.
//!
//! Invariant: a check is submitted again only after a denial that changed nothing. It waits at the node that received it,
//! by polling with previews: waiting at the owner would block the queue that the tokens come back through.

use std::time::Duration;

use leasehold_lease::recall;
use leasehold_shard::{Acquire, Batch, Command, Reply};

use crate::time::{nanos, timeout_at};
use crate::{Time, Timer};

/// The replies to `batch`. If it is one acquire and gets a provisional denial, it is submitted again after the recall.
///
/// # Errors
/// Those of the first `submit`, and of the one that records a deferred answer under its id.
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
    let (mut wait, mut replies) = (None, submit().await?);
    loop {
        let ([Command::Acquire(acquire)], [reply]) = (&batch.commands[..], &replies[..]) else {
            return Ok(replies);
        };
        let recorded = acquire.id.is_some() && acquire.remember_denial && !reply.is_deferred();
        if recorded || !reply.is_provisional(&batch.limits, acquire) {
            return Ok(replies);
        }
        let wait = wait.get_or_insert_with(|| Wait::new(timer.now(), deadline));
        let is_final = |reply: &Reply| !reply.is_provisional(&batch.limits, acquire);
        match Box::pin(wait.poll(timer, || preview(acquire), is_final)).await {
            _ if reply.is_deferred() => replies = submit().await?,
            // Another attempt could only turn this denial into a timeout, which may fail open.
            Some(Reply::Acquired(denied)) if !denied.admitted => return Ok(vec![Reply::Acquired(denied)]),
            Some(_) => match Box::pin(wait.attempt(timer, submit())).await {
                Some(next) => replies = next,
                None => return Ok(replies),
            },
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
    Ok(Box::pin(Wait::new(timer.now(), deadline).poll(timer, preview, is_final)).await.unwrap_or(first))
}

/// The time that one check may spend waiting.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Time,
    until: Time,
    /// When the denial stands, whatever is in flight. `None`: the caller has no deadline.
    answer_by: Option<Time>,
}

impl Wait {
    /// Leaves half of the remaining time for the last attempt, and half of that for the response.
    fn new(since: Time, deadline: Option<Time>) -> Self {
        let left = deadline.map(|deadline| deadline.since(since));
        let half = left.map_or(Duration::MAX, |left| left / 2);
        let until = since + half.min(Duration::from_nanos(recall::WAIT_MAX.0));
        Self { since, until, answer_by: left.map(|left| since + left / 4 * 3) }
    }

    /// The replies to another attempt. `None`: it failed or took too long, and may still be charged.
    async fn attempt<T, E>(
        self,
        timer: &impl Timer,
        attempt: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        match self.answer_by {
            Some(answer_by) => timeout_at(timer, answer_by, attempt).await?.ok(),
            None => attempt.await.ok(),
        }
    }

    async fn poll<E, P: Future<Output = Result<Reply, E>>>(
        self,
        timer: &impl Timer,
        preview: impl Fn() -> P,
        is_final: impl Fn(&Reply) -> bool,
    ) -> Option<Reply> {
        let polling = async move {
            loop {
                let now = timer.now();
                let backoff = recall::backoff(nanos(now.since(self.since)));
                timer.sleep_until(now + Duration::from_nanos(backoff.0)).await;
                let reply = preview().await.ok()?;
                if is_final(&reply) {
                    return Some(reply);
                }
            }
        };
        timeout_at(timer, self.until, polling).await.flatten()
    }
}
