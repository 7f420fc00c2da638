//! A future that finishes in the background if its caller drops it. Unlike a spawned task, it costs nothing otherwise.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, FutureExt as _};
use leasehold_model::future::box_in_place;

use crate::Host;

pub(crate) struct Uncancellable<'a, H: Host, T: 'static> {
    host: &'a H,
    /// Absent once it has finished or panicked.
    work: Option<BoxFuture<'static, T>>,
}

impl<'a, H: Host, T> Uncancellable<'a, H, T> {
    pub(crate) fn new<F: Future<Output = T> + Send + 'static>(host: &'a H, work: impl FnOnce() -> F) -> Self {
        Self { host, work: Some(box_in_place(work)) }
    }
}

impl<H: Host, T> Future for Uncancellable<'_, H, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut work = self.work.take().expect("a finished future is not polled");
        let polled = work.as_mut().poll(context);
        self.work = polled.is_pending().then_some(work);
        polled
    }
}

impl<H: Host, T> Drop for Uncancellable<'_, H, T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.host.spawn(Box::pin(work.map(drop)));
        }
    }
}
