//! Middleware around every request: the gRPC content type check, authentication, load shedding, the timeout and tracing.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use axum::extract::ConnectInfo;
use axum::response::IntoResponse;
use http::header::{CONNECTION, CONTENT_TYPE, EXPECT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::Either;
use hyper::body::Incoming;
use leasehold_identity::PeerCertificate;
use leasehold_limit::check::RETRY_UNDECIDED;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::Code;
use tracing::Instrument as _;

use super::body::{self, RequestBody, RequestState};
use super::handler::{DynHandler, ResponseBody};
use super::limits::ServerLimits;
use super::permit::Permit;
use super::traced;
use crate::access::authenticator::{Authenticator, Rejection};
use crate::grpc;
use crate::http::Problem;
use crate::request::timeout::{LISTENER_LIMITS, ListenerLimits, within};

/// Exempt from load shedding, or an orchestrator would restart a process for being busy.
const PROBES: [&str; 3] = ["/livez", "/readyz", "/healthcheck"];

const SHED: &str = "too many requests are in flight; retry later";
const TIMED_OUT: &str = "the request was not answered in time; retry later";

pub(super) struct Middleware {
    handler: Box<dyn DynHandler>,
    authenticator: Authenticator,
    in_flight: Arc<Semaphore>,
    listener: ListenerLimits,
}

impl Middleware {
    pub(super) fn new(
        handler: Box<dyn DynHandler>,
        authenticator: Authenticator,
        limits: &ServerLimits,
    ) -> Self {
        // The semaphore's own bound is far beyond any number of requests.
        let in_flight = Arc::new(Semaphore::new(limits.in_flight_max.min(Semaphore::MAX_PERMITS)));
        let listener =
            ListenerLimits { request_timeout: limits.request_timeout, in_flight_max: limits.in_flight_max };
        Self { handler, authenticator, in_flight, listener }
    }

    pub(super) const fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    /// Responds within the request timeout, with an error status if necessary.
    pub(super) async fn answer(
        &self,
        mut request: Request<Incoming>,
        peer: SocketAddr,
        certificate: &PeerCertificate,
    ) -> Response<ResponseBody> {
        let trace = Trace::begin(&request);
        let span = traced::span(request.uri().path(), request.headers());
        let is_grpc = grpc::is_service(request.uri().path());
        let (version, is_head) = (request.version(), request.method() == Method::HEAD);
        // Reading such a body would make hyper ask the client for it.
        let awaits_continue = version < Version::HTTP_2 && request.headers().contains_key(EXPECT);
        let (mut response, unread) = match self.admit(&mut request, is_grpc, peer, certificate) {
            ControlFlow::Break(refusal) => (refusal, Some(request.into_body())),
            ControlFlow::Continue(permit) => {
                let state = Arc::new(RequestState { permit, unread: Mutex::default() });
                let request = request.map(|body| RequestBody::new(body, Arc::clone(&state)));
                let answer = self.handler.answer_boxed(request);
                let answer = pin!(LISTENER_LIMITS.scope(self.listener, answer).instrument(span.clone()));
                let response = match within(answer, self.listener.request_timeout).await {
                    _ if state.permit.as_ref().is_some_and(Permit::is_shed) => {
                        refuse(is_grpc, Code::Unavailable, SHED)
                    }
                    Some(response) => response,
                    None => refuse(is_grpc, Code::DeadlineExceeded, TIMED_OUT),
                };
                (response, state.unread.lock().take())
            }
        };
        if let Some(body) = unread
            && (awaits_continue || !Box::pin(body::discard(body, version)).await)
        {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        // hyper leaves the body out only over HTTP/1.
        if is_head && version == Version::HTTP_2 {
            *response.body_mut() = Either::Right(axum::body::Body::empty());
        }
        span.record("http.response.status_code", i64::from(response.status().as_u16()));
        trace.end(peer, response.status());
        response
    }

    /// Breaks with the response that refuses the request, or continues with its in-flight permit unless it is exempt.
    fn admit(
        &self,
        request: &mut Request<Incoming>,
        is_grpc: bool,
        peer: SocketAddr,
        certificate: &PeerCertificate,
    ) -> ControlFlow<Response<ResponseBody>, Option<Permit>> {
        if is_grpc && !speaks_grpc(request) {
            return ControlFlow::Break(not_grpc());
        }
        if self.authenticator.is_enabled() {
            match self.authenticator.admit(request, certificate) {
                Ok(Some(caller)) => drop(request.extensions_mut().insert(caller)),
                Ok(None) => {}
                Err(rejection) => return ControlFlow::Break(reject(is_grpc, rejection)),
            }
        }
        let path = request.uri().path();
        let permit = if PROBES.contains(&path) || is_lease_stream(path) {
            None
        } else if let Some(permit) = Permit::take(&self.in_flight) {
            Some(permit)
        } else {
            return ControlFlow::Break(refuse(is_grpc, Code::Unavailable, SHED));
        };
        if !is_grpc {
            request.extensions_mut().insert(ConnectInfo(peer));
        }
        ControlFlow::Continue(permit)
    }
}

/// Lease streams need no permit: they are long-lived, and their service has its own limits.
fn is_lease_stream(path: &str) -> bool {
    path.strip_prefix('/')
        .and_then(|path| path.strip_prefix(grpc::LEASE_SERVICE))
        .is_some_and(|rest| rest.starts_with('/'))
}

/// Whether the request is well-formed gRPC. This blocks cross-site requests: a web page can `POST` plain text anywhere, but
/// needs a CORS preflight for this content type.
fn speaks_grpc<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST
        && request.version() == Version::HTTP_2
        && has_grpc_content(request.headers())
}

fn has_grpc_content(headers: &HeaderMap) -> bool {
    let sent = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    sent.strip_prefix(b"application/grpc")
        .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

fn refuse(is_grpc: bool, code: Code, message: &'static str) -> Response<ResponseBody> {
    if is_grpc {
        return tonic::Status::new(code, message).into_http().map(Either::Left);
    }
    let retry_after = RETRY_UNDECIDED;
    Problem::overloaded(message, retry_after).into_response().map(Either::Right)
}

fn reject(is_grpc: bool, rejection: Rejection) -> Response<ResponseBody> {
    if is_grpc {
        return tonic::Status::new(rejection.code(), rejection.message).into_http().map(Either::Left);
    }
    rejection.problem().into_response().map(Either::Right)
}

fn not_grpc() -> Response<ResponseBody> {
    let detail = "a gRPC service is here; send a POST over HTTP/2 with Content-Type: application/grpc";
    Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail).into_response().map(Either::Right)
}

/// Logs each request. Only at TRACE, because a path may contain attribute values.
struct Trace(Option<(Method, String)>);

impl Trace {
    fn begin(request: &Request<Incoming>) -> Self {
        let enabled = tracing::enabled!(tracing::Level::TRACE);
        Self(enabled.then(|| (request.method().clone(), request.uri().path().to_owned())))
    }

    fn end(self, peer: SocketAddr, status: StatusCode) {
        if let Self(Some((method, path))) = self {
            tracing::trace!(%peer, %method, path, status = status.as_u16(), "answered");
        }
    }
}
