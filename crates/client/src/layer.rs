//! A rate limiting `tower` layer for axum, tonic and other services built on `http`.
//!
//! | result | HTTP | gRPC (by the request's content type) |
//! |---|---|---|
//! | allowed, or no limit applies | the service's response, with `RateLimit` headers | the same |
//! | over the limit | 429, `Retry-After` | `RESOURCE_EXHAUSTED` |
//! | owner unavailable, and the rule fails closed | 503, `Retry-After` | `UNAVAILABLE` |
//! | overloaded | 503, `Retry-After` | `UNAVAILABLE` |
//! | invalid attributes or limits | 400, and a warning in the log | `INVALID_ARGUMENT` |
//!
//! Rejections have headers but no body. Under a shaper, the layer delays the request before it calls the service.
//!
//! Concurrency slots are held until the service has returned its response or was cancelled. To hold them while a body streams,
//! use [`RateLimitLayer::streaming`]. For work that outlives the body, such as a WebSocket, take the [`SlotGuard`] from the
//! request's extensions. It has the slots of all layers around the service.

mod streaming;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use leasehold_decide::headers;
use leasehold_decide::{CallerLimit, CheckError, CheckOptions, Decider, Reserved};
use leasehold_limit::check::{Answer, Attribute, Verdict};
use parking_lot::Mutex;
use tokio::time::Instant;
use tower_layer::Layer;
use tower_service::Service;

pub use self::streaming::{ResponseBody, Streaming};
use crate::SlotGuard;
use crate::wait::await_turn;

const GRPC: &str = "application/grpc";
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
const INVALID_ARGUMENT: u8 = 3;
const RESOURCE_EXHAUSTED: u8 = 8;
const UNAVAILABLE: u8 = 14;
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// The attributes and cost of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    named: Vec<(&'static str, Vec<u8>)>,
    cost: u64,
    limits: Vec<CallerLimit<'static>>,
}

impl Attributes {
    /// No attributes, and a cost of one token.
    #[must_use]
    pub const fn new() -> Self {
        Self { named: Vec::new(), cost: 1, limits: Vec::new() }
    }

    /// Adds an attribute, under the name that rules use for it.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl AsRef<[u8]>) -> Self {
        self.named.push((name, value.as_ref().to_vec()));
        self
    }

    /// Adds a header's value as an attribute, if the header is present.
    #[must_use]
    pub fn with_header(self, name: &'static str, headers: &HeaderMap, header: &str) -> Self {
        match headers.get(header) {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Sets the rate and burst of a rule with `caller_limit: true`. Its [reports](crate::Client::report) and refunds need them too.
    #[must_use]
    pub fn with_limit(mut self, limit: CallerLimit<'static>) -> Self {
        self.limits.push(limit);
        self
    }

    /// Sets the cost in tokens. A request of cost 0 takes no concurrency slot.
    #[must_use]
    pub const fn at_cost(mut self, cost: u64) -> Self {
        self.cost = cost;
        self
    }
}

impl Default for Attributes {
    fn default() -> Self {
        Self::new()
    }
}

/// Rate limits a service. `D` is usually a [`Client`](crate::Client). `F` extracts a request's [`Attributes`], or
/// returns `None` to exempt it.
#[derive(Clone)]
pub struct RateLimitLayer<D, F> {
    decider: D,
    domain: Arc<str>,
    attributes: F,
}

impl<D, F> RateLimitLayer<D, F> {
    /// Creates a layer that applies the rules of `domain`.
    pub fn new(decider: D, domain: impl Into<Arc<str>>, attributes: F) -> Self {
        Self { decider, domain: domain.into(), attributes }
    }

    /// Holds concurrency slots until the response's body ends, fails or is dropped. The body becomes a [`ResponseBody`].
    pub const fn streaming(self) -> Streaming<Self> {
        Streaming(self)
    }
}

impl<D, F> fmt::Debug for RateLimitLayer<D, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimitLayer").field("domain", &self.domain).finish_non_exhaustive()
    }
}

impl<S, D: Clone, F: Clone> Layer<S> for RateLimitLayer<D, F> {
    type Service = RateLimit<S, D, F>;

    fn layer(&self, inner: S) -> Self::Service {
        RateLimit { inner, limits: self.clone() }
    }
}

/// A service wrapped by [`RateLimitLayer`].
#[derive(Clone, Debug)]
pub struct RateLimit<S, D, F> {
    inner: S,
    limits: RateLimitLayer<D, F>,
}

impl<S, D, F, B, R> Service<Request<B>> for RateLimit<S, D, F>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    D: Decider + Clone,
    F: Fn(&Request<B>) -> Option<Attributes>,
    B: Send + 'static,
    R: Default,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = ResponseFuture<R, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.call_with(request, |body, _slots| body)
    }
}

type ResponseFuture<R, E> = Pin<Box<dyn Future<Output = Result<Response<R>, E>> + Send>>;

impl<S, D, F> RateLimit<S, D, F> {
    /// Limits one request. `wrap` gets the service's response body, and the slots to keep or drop.
    fn call_with<B, R, W>(
        &mut self,
        mut request: Request<B>,
        wrap: impl FnOnce(R, Option<SlotGuard>) -> W + Send + 'static,
    ) -> ResponseFuture<W, S::Error>
    where
        S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
        S::Future: Send,
        D: Decider + Clone,
        F: Fn(&Request<B>) -> Option<Attributes>,
        B: Send + 'static,
        W: Default,
    {
        // Only the original was polled for readiness, so call it and keep the clone.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let Some(attributes) = (self.limits.attributes)(&request) else {
            let response = inner.call(request);
            return Box::pin(async move { Ok(response.await?.map(|body| wrap(body, None))) });
        };
        let (decider, domain) = (self.limits.decider.clone(), Arc::clone(&self.limits.domain));
        Box::pin(async move {
            let Reserved { answer, reservation, .. } = match decide(&decider, &domain, &attributes).await {
                Ok(reserved) if reserved.answer.is_allowed() => reserved,
                Ok(reserved) => return Ok(refusal(&request, &reserved.answer)),
                Err(error) => return Ok(failure(&request, &error)),
            };
            let slots = reservation.map(|reservation| SlotGuard::new(decider, reservation));
            if let Some(slots) = &slots {
                let of_outer_layers = request.extensions_mut().remove();
                request.extensions_mut().insert(slots.clone().and(of_outer_layers));
            }
            await_turn(&answer).await;
            let mut response = inner.call(request).await?;
            headers::append(&answer, response.headers_mut());
            Ok(response.map(|body| wrap(body, slots)))
        })
    }
}

/// Reserves the slots of concurrency rules, and only checks the other rules.
async fn decide(
    decider: &impl Decider,
    domain: &str,
    attributes: &Attributes,
) -> Result<Reserved, CheckError> {
    let Attributes { named, cost, limits } = attributes;
    let attributes: Vec<_> = named.iter().map(|(name, value)| Attribute { name, value }).collect();
    decider
        .reserve(
            &crate::client::request(domain, attributes, *cost)?,
            CheckOptions::default().with_limits(limits).slots_only(true),
        )
        .await
}

fn refusal<B, R: Default>(request: &Request<B>, answer: &Answer) -> Response<R> {
    let (code, message) = match answer.verdict {
        Verdict::Unavailable => (UNAVAILABLE, "the limit can't be decided for now"),
        Verdict::Allowed | Verdict::OverLimit => (RESOURCE_EXHAUSTED, "over the limit"),
    };
    let mut response = empty_response(request, headers::status(answer.verdict), code, message);
    headers::append(answer, response.headers_mut());
    response
}

fn failure<B, R: Default>(request: &Request<B>, error: &CheckError) -> Response<R> {
    match error {
        CheckError::Overloaded { retry_after, .. } => {
            let status = StatusCode::SERVICE_UNAVAILABLE;
            let mut response = empty_response(request, status, UNAVAILABLE, "the rate limiter is overloaded");
            headers::insert_retry_after(response.headers_mut(), *retry_after);
            response.headers_mut().insert(CACHE_CONTROL, NO_STORE);
            response
        }
        CheckError::Invalid { .. } | CheckError::Forbidden(_) | CheckError::RequestIdReused => {
            warn_of_invalid_request(error);
            empty_response(
                request,
                StatusCode::BAD_REQUEST,
                INVALID_ARGUMENT,
                "the request's rate limit attributes are malformed",
            )
        }
    }
}

/// The fault is usually the application's, such as a limit for a rule that has been renamed.
fn warn_of_invalid_request(error: &CheckError) {
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned_at = WARNED_AT.lock();
    if warned_at.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
        *warned_at = Some(Instant::now());
        tracing::warn!(%error, "a request was refused, because its attributes or limits are invalid");
    }
}

/// A response without a body: an HTTP status, or a trailers-only gRPC response.
fn empty_response<B, R: Default>(
    request: &Request<B>,
    status: StatusCode,
    code: u8,
    message: &'static str,
) -> Response<R> {
    let mut response = Response::new(R::default());
    let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if content_type.is_some_and(|value| value.starts_with(GRPC)) {
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        headers.insert(GRPC_STATUS, HeaderValue::from(u16::from(code)));
        headers.insert(GRPC_MESSAGE, HeaderValue::from_static(message));
    } else {
        *response.status_mut() = status;
    }
    response
}
