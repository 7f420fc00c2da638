//! A request's body, and what becomes of it if the handler does not read it to its end.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::Version;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;

use super::permit::Permit;
use crate::request::timeout::within;

/// An unread body is discarded up to this size and for this long. Then its stream is reset, or its HTTP/1 connection closed.
const DISCARDED_BYTES_MAX: usize = 1 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an HTTP/1 response waits for an unread body. Some proxies announce their client's body, and never send it.
const BODY_WAIT: Duration = Duration::from_millis(1);

/// What the listener shares with a request's body.
pub(super) struct RequestState {
    /// `None` if the request is exempt from the in-flight limit.
    pub(super) permit: Option<Permit>,
    /// The body, if it was dropped before its end.
    pub(super) unread: Mutex<Option<Incoming>>,
}

/// A request's body as a [`Handler`](super::Handler) reads it.
pub struct RequestBody {
    /// `None` after its end or an error.
    incoming: Option<Incoming>,
    state: Arc<RequestState>,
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
    pub(super) const fn new(incoming: Incoming, state: Arc<RequestState>) -> Self {
        Self { incoming: Some(incoming), state }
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
        let Some(incoming) = &mut self.incoming else { return Poll::Ready(None) };
        let polled = Pin::new(incoming).poll_frame(cx);
        if matches!(polled, Poll::Ready(None | Some(Err(_)))) {
            self.incoming = None;
        }
        if let Some(permit) = &self.state.permit {
            if polled.is_pending() {
                permit.release();
            } else if !permit.reacquire() {
                return Poll::Ready(Some(Err(BodyError::Shed)));
            }
        }
        polled.map_err(BodyError::Broken)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if !self.is_end_stream() {
            *self.state.unread.lock() = self.incoming.take();
        }
    }
}

/// Lets the rest of a body arrive, and returns whether its connection can take further requests.
///
/// h2 would reset the stream, count the body as the peer's error, and close the connection after a thousand of those in its
/// lifetime. hyper would close an HTTP/1 connection unannounced, which can also destroy the response on its way.
pub(super) async fn discard(body: Incoming, version: Version) -> bool {
    let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
    let mut discard = Box::pin(async move {
        while body.frame().await.transpose().ok()?.is_some() {}
        Some(())
    });
    let is_http2 = version == Version::HTTP_2;
    let ended =
        if is_http2 { discard.as_mut().now_or_never() } else { within(discard.as_mut(), BODY_WAIT).await };
    if ended.is_none() {
        leasehold_task::spawn(tokio::time::timeout(DISCARD_TIMEOUT, discard));
    }
    is_http2 || ended.flatten().is_some()
}
