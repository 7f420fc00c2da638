//! The concurrency limit and keep-alive of server-sent event streams.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream::Stream;
use leasehold_limit::check::RETRY_UNDECIDED;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::super::problem::Problem;

/// Open streams, of status pages and event subscribers together. Further ones get 503. Streams poll the cluster every
/// second or two, and operators are few.
const STREAMS_MAX: usize = 32;

/// Proxies and clients close streams that stay silent.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Permits for open streams, shared between clones.
#[derive(Clone)]
pub(super) struct StreamPermits(Arc<Semaphore>);

impl Default for StreamPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }
}

/// Responds with `events`, or with 503 if no permit is free.
pub(super) fn stream<S>(
    streams: &StreamPermits,
    events: S,
) -> Result<Sse<impl Stream<Item = S::Item> + Send + use<S>>, Problem>
where
    S: Stream<Item = Result<Event, Infallible>> + Send + 'static,
{
    let permit = Arc::clone(&streams.0).try_acquire_owned().map_err(|_| {
        let detail = "too many streams are open: close a status page, or a command that follows events";
        // The same delay as for a check that no owner answered.
        let retry_after = RETRY_UNDECIDED;
        Problem::overloaded(detail, retry_after)
    })?;
    let events = WithPermit { events: Box::pin(events), _permit: permit };
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL)))
}

/// A stream that holds its permit until it is dropped.
struct WithPermit<S> {
    events: Pin<Box<S>>,
    _permit: OwnedSemaphorePermit,
}

impl<S: Stream> Stream for WithPermit<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        self.events.as_mut().poll_next(context)
    }
}
