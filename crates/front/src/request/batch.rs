//! Decides the items of a batch concurrently, with bounded concurrency.
//!
//! Invariant: items start in order, which a `BatchOrder` relies on, and results are in item order. An item that
//! is ready at once finishes before the next starts. An item's own timeout runs only once it has started.

use std::future::Future;
use std::task::Poll;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_decide::{BatchOrder, CheckOptions};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::bounds::BATCH_RESPONSE_LIMITS_MAX;

/// Items of one batch in flight at once; the rest wait. High enough that a batch takes only a few commits, and low enough
/// that one caller cannot fill a shard's queue.
const IN_FLIGHT_MAX: usize = 256;
/// Items in flight across all batches of the process, which share the shard queues. Without this bound, the items of many
/// large batches would time out in those queues and be retried, and few would ever be answered.
const TOTAL_IN_FLIGHT_MAX: usize = 512;

/// The last permits are only for a batch's first few items in flight. Two large batches would otherwise hold all, and every
/// other batch would take one commit for each item.
const RESERVED_PERMITS: usize = TOTAL_IN_FLIGHT_MAX / 4;
const FIRST_FEW: usize = 32;

static PERMITS: Semaphore = Semaphore::const_new(TOTAL_IN_FLIGHT_MAX);

/// What the items of one batch share.
pub(crate) struct Batch {
    budget: Option<Duration>,
    started: Instant,
    order: BatchOrder,
}

impl Batch {
    /// `budget` is the caller's timeout for all items.
    pub(crate) fn start(budget: Option<Duration>) -> Self {
        Self { budget, started: Instant::now(), order: BatchOrder::default() }
    }

    /// The options of an item that begins now, given its own `within` a budget.
    pub(crate) fn item<'a>(
        &'a self,
        within: impl FnOnce(Option<Duration>) -> CheckOptions<'a>,
    ) -> CheckOptions<'a> {
        let waited = self.budget.map_or(Duration::ZERO, |_| self.started.elapsed());
        within(self.budget).after_waiting(waited).in_order(&self.order)
    }
}

/// Decides items until all results sum to [`BATCH_RESPONSE_LIMITS_MAX`] matched limits. Items in flight then still finish,
/// and each remaining item gets the result of `batch_full_error`.
pub(crate) async fn decide<T, F: Future<Output = T>>(
    items: impl ExactSizeIterator<Item = F>,
    count_matched_limits: impl Fn(&T) -> usize,
    batch_full_error: impl Fn() -> T,
) -> Vec<T> {
    decide_with_permits(&PERMITS, items, count_matched_limits, batch_full_error).await
}

async fn decide_with_permits<T, F: Future<Output = T>>(
    permits: &Semaphore,
    items: impl ExactSizeIterator<Item = F>,
    count_matched_limits: impl Fn(&T) -> usize,
    batch_full_error: impl Fn() -> T,
) -> Vec<T> {
    let mut results: Vec<Option<T>> = Vec::with_capacity(items.len());
    let mut in_flight = FuturesUnordered::new();
    let mut limits = 0;
    for (index, item) in items.enumerate() {
        let mut permit = None;
        while limits < BATCH_RESPONSE_LIMITS_MAX {
            let in_flight_max =
                if permits.available_permits() > RESERVED_PERMITS { IN_FLIGHT_MAX } else { FIRST_FEW };
            permit = (in_flight.len() < in_flight_max).then(|| permits.try_acquire().ok()).flatten();
            // One item needs no permit, like a single check. Other batches can hold them all for longer than this one's timeout.
            if permit.is_some() || in_flight.is_empty() {
                break;
            }
            let (index, result) = in_flight.next().await.expect("one is in flight");
            limits += count_matched_limits(&result);
            results[index] = Some(result);
        }
        if limits >= BATCH_RESPONSE_LIMITS_MAX {
            results.push(Some(batch_full_error()));
            continue;
        }
        let mut item = Box::pin(item);
        match futures_util::poll!(item.as_mut()) {
            Poll::Ready(result) => {
                limits += count_matched_limits(&result);
                results.push(Some(result));
            }
            Poll::Pending => {
                results.push(None);
                in_flight.push(async move {
                    let _permit = permit;
                    (index, item.await)
                });
            }
        }
    }
    while let Some((index, result)) = in_flight.next().await {
        results[index] = Some(result);
    }
    results.into_iter().map(|result| result.expect("every item has begun and ended")).collect()
}

#[cfg(test)]
mod tests;
