//! Around every request: what a browser can't be made to send, a place among those in flight, a deadline, and who asks.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use axum::extract::ConnectInfo;
use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::Either;
use hyper::body::Incoming;
use leasehold_identity::Shown;
use leasehold_limit::check::RETRY_UNDECIDED;
use tokio::sync::Semaphore;
use tonic::Code;
use tracing::Instrument as _;

use super::door::{DoorBody, DynDoor};
use super::entrance::{Entrance, Turned};
use super::limits::ServerLimits;
use super::place::{Place, RequestBody};
use super::traced;
use crate::grpc;
use crate::http::Problem;
use crate::timeout::{LISTENER, Listener, within};

/// Routes that answer even when no place is left: an orchestrator that hears nothing would end a process for being busy.
const PROBES: [&str; 3] = ["/livez", "/readyz", "/healthcheck"];

const SHED: &str = "too many requests are in flight; retry later";
const LATE: &str = "the request was not answered in time; retry later";

/// A request as its door gets it, with its place among those in flight if it needs one.
type Admitted = (Request<RequestBody>, Option<Arc<Place>>);

/// A door behind its guard.
pub(super) struct Guard {
    door: Box<dyn DynDoor>,
    entrance: Entrance,
    in_flight: Arc<Semaphore>,
    listener: Listener,
}

impl Guard {
    pub(super) fn new(door: Box<dyn DynDoor>, entrance: Entrance, limits: &ServerLimits) -> Self {
        // The semaphore's own bound is far beyond any number of requests.
        let in_flight = Arc::new(Semaphore::new(limits.in_flight_max.min(Semaphore::MAX_PERMITS)));
        let listener =
            Listener { request_timeout: limits.request_timeout, in_flight_max: limits.in_flight_max };
        Self { door, entrance, in_flight, listener }
    }

    /// What is asked of whoever comes.
    pub(super) const fn entrance(&self) -> &Entrance {
        &self.entrance
    }

    /// Answers one request of whoever showed that: within its deadline, or with a status that says why not.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        peer: SocketAddr,
        shown: &Shown,
    ) -> Response<DoorBody> {
        let trace = Trace::begin(&request);
        let span = traced::span(request.uri().path(), request.headers());
        let is_grpc = grpc::is_service(request.uri().path());
        let response = match self.admit(request, is_grpc, peer, shown) {
            ControlFlow::Break(refusal) => refusal,
            ControlFlow::Continue((request, place)) => {
                let answer = self.door.answer_boxed(request);
                let answer = pin!(LISTENER.scope(self.listener, answer).instrument(span.clone()));
                match within(answer, self.listener.request_timeout).await {
                    _ if place.is_some_and(|place| place.is_shed()) => {
                        refuse(is_grpc, Code::Unavailable, SHED)
                    }
                    Some(response) => response,
                    None => refuse(is_grpc, Code::DeadlineExceeded, LATE),
                }
            }
        };
        span.record("http.response.status_code", i64::from(response.status().as_u16()));
        trace.end(peer, response.status());
        response
    }

    /// Breaks with the response that refuses the request.
    fn admit(
        &self,
        mut request: Request<Incoming>,
        is_grpc: bool,
        peer: SocketAddr,
        shown: &Shown,
    ) -> ControlFlow<Response<DoorBody>, Admitted> {
        if is_grpc && !speaks_grpc(&request) {
            return ControlFlow::Break(not_grpc());
        }
        if self.entrance.asks() {
            match self.entrance.admit(&request, shown) {
                Ok(Some(caller)) => drop(request.extensions_mut().insert(caller)),
                Ok(None) => {}
                Err(turned) => return ControlFlow::Break(turn_away(is_grpc, turned)),
            }
        }
        let path = request.uri().path();
        let place = if PROBES.contains(&path) || is_lease_stream(path) {
            None
        } else if let Some(place) = Place::take(&self.in_flight) {
            Some(place)
        } else {
            return ControlFlow::Break(refuse(is_grpc, Code::Unavailable, SHED));
        };
        let mut request = request.map(|body| RequestBody::new(body, place.clone()));
        if !is_grpc {
            request.extensions_mut().insert(ConnectInfo(peer));
        }
        ControlFlow::Continue((request, place))
    }
}

/// Whether the request begins a stream of an edge: it lasts, and its service bounds what it may do.
fn is_lease_stream(path: &str) -> bool {
    path.strip_prefix('/')
        .and_then(|path| path.strip_prefix(grpc::LEASE_SERVICE))
        .is_some_and(|rest| rest.starts_with('/'))
}

/// Whether the request is one that a gRPC client sends. A page in a browser can have a `POST` of plain text sent to any
/// address without asking; this content type it can't.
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

fn refuse(is_grpc: bool, code: Code, message: &'static str) -> Response<DoorBody> {
    if is_grpc {
        return tonic::Status::new(code, message).into_http().map(Either::Left);
    }
    Problem::overloaded(message, RETRY_UNDECIDED).into_response().map(Either::Right)
}

fn turn_away(is_grpc: bool, turned: Turned) -> Response<DoorBody> {
    if is_grpc {
        return tonic::Status::new(turned.code(), turned.message).into_http().map(Either::Left);
    }
    turned.problem().into_response().map(Either::Right)
}

fn not_grpc() -> Response<DoorBody> {
    let detail = "a gRPC service is here; send a POST over HTTP/2 with Content-Type: application/grpc";
    Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail).into_response().map(Either::Right)
}

/// A line for every request at the level that shows all. Its path may hold a caller's own values, as keys do.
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
