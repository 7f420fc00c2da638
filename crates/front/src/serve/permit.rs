//! A request's permit under the listener's in-flight limit.
//!
//! A request releases its permit while it waits for body bytes. Otherwise a few peers that never send their bodies could
//! lock everyone out. Waiting requests are bounded by their connection's stream limit and windows, and by the timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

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
    pub(super) fn take(semaphore: &Arc<Semaphore>) -> Option<Self> {
        let held = Arc::clone(semaphore).try_acquire_owned().ok()?;
        Some(Self {
            semaphore: Arc::clone(semaphore),
            held: Mutex::new(Some(held)),
            is_shed: AtomicBool::new(false),
        })
    }

    /// Whether the request was shed undecided, because no permit was free when its body arrived.
    pub(super) fn is_shed(&self) -> bool {
        self.is_shed.load(Ordering::Relaxed)
    }

    pub(super) fn release(&self) {
        drop(self.held.lock().take());
    }

    /// Returns `false`, and sheds the request, if no permit is free.
    pub(super) fn reacquire(&self) -> bool {
        let mut held = self.held.lock();
        if held.is_none() {
            let Ok(permit) = Arc::clone(&self.semaphore).try_acquire_owned() else {
                self.is_shed.store(true, Ordering::Relaxed);
                return false;
            };
            *held = Some(permit);
        }
        true
    }
}
