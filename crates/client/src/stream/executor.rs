//! Runs the parts of one gRPC connection on one task.
//!
//! Its socket and a stream's request body wake each other for every message. As tasks of their own, they would wake a second thread too.

use std::panic::AssertUnwindSafe;
use std::pin::pin;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// Its task ends once all clones are dropped and all parts have ended. A connection has a few parts, and one or two for each call.
#[derive(Clone)]
pub(super) struct ConnectionExecutor(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl ConnectionExecutor {
    pub(super) fn start() -> Self {
        let (sender, parts) = mpsc::unbounded_channel();
        // As in a task of its own, a panic ends only that part, and the channel can reconnect.
        let run = |part: BoxFuture<'static, ()>| AssertUnwindSafe(part).catch_unwind().map(drop);
        let parts = UnboundedReceiverStream::new(parts).for_each_concurrent(None, run).boxed();
        leasehold_task::spawn(async { leasehold_task::repolling(pin!(parts)).await });
        Self(sender)
    }
}

impl hyper::rt::Executor<BoxFuture<'static, ()>> for ConnectionExecutor {
    fn execute(&self, part: BoxFuture<'static, ()>) {
        // If the runtime has stopped, dropping the part fails its calls.
        let _ = self.0.send(part);
    }
}
