//! A request's permit under the listener's in-flight limit.
//!
//! A request releases its permit while it waits for body bytes. Otherwise a few peers that never send their bodies could
//! lock everyone out. Waiting requests are bounded by their connection's stream limit and windows, and by the timeout.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A permit that can be released and reacquired.
pub(super) struct Permit {
    semaphore: Arc<Semaphore>,
    held: Mutex<Option<OwnedSemaphorePermit>>,
    is_shed: AtomicBool,
}

impl Permit {
    /// Returns `None` if no permit is free.
    pub(super) fn take(semaphore: &Arc<Semaphore>) -> Option<Arc<Self>> {
        let held = Arc::clone(semaphore).try_acquire_owned().ok()?;
        Some(Arc::new(Self {
            semaphore: Arc::clone(semaphore),
            held: Mutex::new(Some(held)),
            is_shed: AtomicBool::new(false),
        }))
    }

    /// Whether the request was shed undecided, because no permit was free when its body arrived.
    pub(super) fn is_shed(&self) -> bool {
        self.is_shed.load(Ordering::Relaxed)
    }

    fn release(&self) {
        drop(self.held.lock().take());
    }

    fn reacquire(&self) -> Result<(), BodyError> {
        let mut held = self.held.lock();
        if held.is_none() {
            let Ok(permit) = Arc::clone(&self.semaphore).try_acquire_owned() else {
                self.is_shed.store(true, Ordering::Relaxed);
                return Err(BodyError::Shed);
            };
            *held = Some(permit);
        }
        Ok(())
    }
}

/// A request's body as a [`Handler`](super::Handler) reads it.
pub struct RequestBody {
    incoming: Incoming,
    permit: Option<Arc<Permit>>,
}

/// A body that can't be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The connection or the stream broke off.
    #[error(transparent)]
    Broken(#[from] hyper::Error),
    /// Too many requests were in flight when it came; the caller is told to retry.
    #[error("too many requests are in flight")]
    Shed,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, permit: Option<Arc<Permit>>) -> Self {
        Self { incoming, permit }
    }
}

impl fmt::Debug for RequestBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestBody").finish_non_exhaustive()
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = Pin::new(&mut self.incoming).poll_frame(cx);
        if let Some(permit) = &self.permit {
            if polled.is_pending() {
                permit.release();
            } else if let Err(shed) = permit.reacquire() {
                return Poll::Ready(Some(Err(shed)));
            }
        }
        polled.map_err(BodyError::Broken)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}
