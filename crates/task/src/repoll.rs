//! Keeps a task whose parts wake each other on its thread.
//!
//! Tokio treats a task that wakes itself as yielding, and wakes another thread to steal it. A `FuturesUnordered` does that
//! whenever it has polled all its futures, and so does a channel with both ends in one task.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Polls in a row. Beyond, the task yields to the others.
const POLLS_MAX: usize = 8;

/// Runs `future`, and polls it again at once if it is woken during a poll.
///
/// [`tokio::task::yield_now`] still yields, unless something else wakes the future during that poll.
pub async fn repolling<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let wakeup = Arc::new(Wakeup::default());
    let waker = Waker::from(Arc::clone(&wakeup));
    poll_fn(|task| {
        wakeup.task.register(task.waker());
        for _ in 0..POLLS_MAX {
            wakeup.begin_poll();
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_ready() || wakeup.try_sleep() {
                return polled;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

/// A waker that wakes the task only between polls.
#[derive(Default)]
struct Wakeup {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wakeup {
    const ASLEEP: u8 = 0;
    const POLLING: u8 = 1;
    const WOKEN: u8 = 2;

    fn begin_poll(&self) {
        // A swap, to see what was written before a wake-up that this poll consumes.
        self.state.swap(Self::POLLING, Ordering::AcqRel);
    }

    /// False if it was woken during the poll.
    fn try_sleep(&self) -> bool {
        self.state.compare_exchange(Self::POLLING, Self::ASLEEP, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(Self::WOKEN, Ordering::AcqRel) == Self::ASLEEP {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests;
