//! The timer behind HTTP/1's header timeout.
//!
//! Hyper starts a sleep for each request. Adding one to tokio's timer wheel and removing it takes a lock that all threads
//! share, while postponing one takes none. So a connection keeps a single sleep and moves it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

/// For one connection, which waits for one deadline at a time.
#[derive(Clone)]
pub(super) struct ReusedTimer(Arc<Mutex<Pin<Box<Sleep>>>>);

impl ReusedTimer {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Box::pin(sleep(Duration::ZERO)))))
    }
}

impl hyper::rt::Timer for ReusedTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.0.lock().as_mut().reset(deadline.into());
        Box::pin(self.clone())
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into()
    }
}

impl Future for ReusedTimer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.lock().as_mut().poll(cx)
    }
}

impl hyper::rt::Sleep for ReusedTimer {}
