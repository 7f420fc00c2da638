//! Runs a connection and all its HTTP/2 streams on one task.
//!
//! h2 flushes before it hands out each request, so a response that is ready at once would cost a write of its own. Streams
//! therefore run after the connection has handed out all that it read, and their responses leave in one write.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::rt::Executor;
use parking_lot::Mutex;

/// Rounds over a connection and its streams in one poll. Beyond, the task yields to the others.
const ROUNDS_MAX: usize = 8;

/// The streams that a connection has accepted, and that have not run yet.
#[derive(Clone, Default)]
pub(super) struct StreamExecutor(Arc<Mutex<Vec<BoxFuture<'static, ()>>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        self.0.lock().push(Box::pin(stream));
    }
}

impl StreamExecutor {
    /// Runs `connection` to its end, with the streams that it accepts. A panic in a stream resets only that stream.
    pub(super) async fn run<C: Future>(&self, mut connection: Pin<&mut C>) -> C::Output {
        let wakeup = Arc::new(Wakeup::default());
        let waker = Waker::from(Arc::clone(&wakeup));
        let mut running = FuturesUnordered::new();
        poll_fn(|task| {
            wakeup.task.register(task.waker());
            let cx = &mut Context::from_waker(&waker);
            for _ in 0..ROUNDS_MAX {
                wakeup.begin_round();
                while !running.is_empty()
                    && let Poll::Ready(ended) = running.poll_next_unpin(cx)
                {
                    if let Some(Err(_)) = ended {
                        tracing::error!("a request's handler panicked; its stream is reset");
                    }
                }
                if let Poll::Ready(ended) = connection.as_mut().poll(cx) {
                    return Poll::Ready(ended);
                }
                let before = running.len();
                // A stream is dropped after its panic and never looked at again.
                running.extend(self.0.lock().drain(..).map(|stream| AssertUnwindSafe(stream).catch_unwind()));
                if running.len() == before && wakeup.try_sleep() {
                    return Poll::Pending;
                }
            }
            task.waker().wake_by_ref();
            Poll::Pending
        })
        .await
    }
}

/// A waker that turns a wake-up during a poll into another round.
///
/// A connection and its requests wake each other for every response. Tokio treats a task that wakes
/// itself as yielding, and wakes another thread to steal it.
#[derive(Default)]
struct Wakeup {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wakeup {
    const ASLEEP: u8 = 0;
    const POLLING: u8 = 1;
    const WOKEN: u8 = 2;

    fn begin_round(&self) {
        // A swap, to see what was written before a wake-up that this round consumes.
        self.state.swap(Self::POLLING, Ordering::AcqRel);
    }

    /// False if it was woken during the round.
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
