//! Runs a connection and all its HTTP/2 streams on one task.
//!
//! h2 flushes before it hands out each request, so a response that is ready at once would cost a write of its own. Streams
//! therefore run after the connection has handed out all that it read, and their responses leave in one write.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::rt::Executor;
use parking_lot::Mutex;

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
        let mut running = FuturesUnordered::new();
        let serving = poll_fn(|cx| {
            while !running.is_empty()
                && let Poll::Ready(ended) = running.poll_next_unpin(cx)
            {
                if let Some(Err(_)) = ended {
                    tracing::error!("a request's handler panicked; its stream is reset");
                }
            }
            let polled = connection.as_mut().poll(cx);
            let before = running.len();
            // A stream is dropped after its panic and never looked at again.
            running.extend(self.0.lock().drain(..).map(|stream| AssertUnwindSafe(stream).catch_unwind()));
            if running.len() > before {
                cx.waker().wake_by_ref();
            }
            polled
        });
        // A connection and its requests wake each other for every response.
        leasehold_task::repolling(pin!(serving)).await
    }
}
