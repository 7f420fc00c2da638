//! The variant of the layer that holds concurrency slots for as long as the response's body streams.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use leasehold_decide::Decider;
use tower_layer::Layer;
use tower_service::Service;

use super::{Attributes, RateLimit, RateLimitLayer, ResponseFuture};
use crate::SlotGuard;

/// The layer that [`RateLimitLayer::streaming`] returns, or a service wrapped by it.
#[derive(Clone, Debug)]
pub struct Streaming<T>(pub(super) T);

/// A response body that releases its request's concurrency slots when it ends, fails or is dropped.
#[derive(Debug)]
pub struct ResponseBody<B> {
    /// `None` in a rejection.
    inner: Option<Pin<Box<B>>>,
    slots: Option<SlotGuard>,
}

impl<S, D: Clone, F: Clone> Layer<S> for Streaming<RateLimitLayer<D, F>> {
    type Service = Streaming<RateLimit<S, D, F>>;

    fn layer(&self, inner: S) -> Self::Service {
        Streaming(self.0.layer(inner))
    }
}

impl<S, D, F, B, R> Service<Request<B>> for Streaming<RateLimit<S, D, F>>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    D: Decider + Clone,
    F: Fn(&Request<B>) -> Option<Attributes>,
    B: Send + 'static,
{
    type Response = Response<ResponseBody<R>>;
    type Error = S::Error;
    type Future = ResponseFuture<ResponseBody<R>, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.0.call_with(request, |body, slots| ResponseBody { inner: Some(Box::pin(body)), slots })
    }
}

impl<B> Default for ResponseBody<B> {
    fn default() -> Self {
        Self { inner: None, slots: None }
    }
}

impl<B: Body> Body for ResponseBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let Some(inner) = &mut self.inner else { return Poll::Ready(None) };
        let frame = ready!(inner.as_mut().poll_frame(context));
        if !matches!(frame, Some(Ok(_))) || inner.is_end_stream() {
            drop(self.slots.take());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_deref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.as_deref().map_or_else(|| SizeHint::with_exact(0), B::size_hint)
    }
}
