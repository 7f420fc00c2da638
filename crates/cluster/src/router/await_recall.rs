//! Lets a denied request wait for recalled tokens on a standalone node: [`leasehold_router::await_recall`] on
//! tokio's clock.

use leasehold_router::await_recall;
use leasehold_shard::{Acquire, Batch, Reply};
use tokio::time::Instant;

use crate::router::timer::TokioTimer;

/// See [`await_recall::submit`].
///
/// # Errors
/// Those of `submit`.
pub async fn submit<'a, E, S, P>(
    batch: &'a Batch,
    deadline: Option<Instant>,
    submit: impl Fn() -> S,
    preview: impl Fn(&'a Acquire) -> P,
) -> Result<Vec<Reply>, E>
where
    S: Future<Output = Result<Vec<Reply>, E>>,
    P: Future<Output = Result<Reply, E>>,
{
    let timer = TokioTimer::new();
    await_recall::submit(&timer, batch, deadline.map(|at| timer.time(at)), submit, preview).await
}

/// See [`await_recall::preview`].
///
/// # Errors
/// Those of the first `preview`.
pub async fn preview<E, P: Future<Output = Result<Reply, E>>>(
    deadline: Option<Instant>,
    preview: impl Fn() -> P,
    is_final: impl Fn(&Reply) -> bool,
) -> Result<Reply, E> {
    let timer = TokioTimer::new();
    await_recall::preview(&timer, deadline.map(|at| timer.time(at)), preview, is_final).await
}
