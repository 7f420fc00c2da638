//! Serves one connection: TLS handshake or protocol detection, HTTP settings, and graceful shutdown.

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use http::header::CONNECTION;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use leasehold_identity::{Accepted, PeerCertificate, ServerStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::activity::{Activity, TrackedBody, WriteTimeout};
use super::guard::Middleware;
use super::http1::Http1Stream;
use super::http2::Http2Stream;
use super::limits::ServerLimits;
use super::listener::{DynConnection, ListenerOptions};
use super::task::StreamExecutor;
use super::timer::ReusedTimer;

/// What every HTTP/2 client sends first.
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The initial wait for the rest of a partial preface. It doubles each time, so a stalled peer costs only a dozen polls.
const PREFACE_PAUSE: Duration = Duration::from_millis(2);
/// Bytes buffered of an HTTP/1 connection beyond its header bound: read-ahead of the body.
const HTTP1_BUFFER_EXTRA_BYTES: usize = 64 * 1024;
/// Headers of an HTTP/1 request that hyper accepts by default.
const HYPER_HEADERS_MAX: usize = 100;
/// HTTP/2 streams that a peer may open and reset before we have looked at them ("rapid reset"). Beyond: GOAWAY.
/// A proxy resets the calls that time out while this process stalls, so it allows for half a second at 2,000 a second.
const PENDING_RESET_STREAMS_MAX: usize = 1024;
/// HTTP/2 streams that we reset because of a peer's errors. Beyond: GOAWAY.
const LOCAL_ERROR_RESETS_MAX: usize = 1024;
/// HTTP/2 flow control windows. They bound the request bytes that one connection can make the server buffer.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;
/// Bytes of a response held for a stream whose peer doesn't read. Beyond: the response's body waits.
const SEND_BUFFER_BYTES: usize = 64 * 1024;

/// During a drain, a connection is closed after being idle this long. Incomplete headers count as idle.
const IDLE_PERIOD: Duration = Duration::from_millis(500);

/// A connection with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

enum Protocol {
    Http1,
    Http2,
}

/// Serves a connection until it closes or has drained. Returns `false` if requests in flight were cut off.
pub(super) async fn run(
    stream: Box<dyn DynConnection>,
    peer: SocketAddr,
    middleware: Arc<Middleware>,
    limits: &ServerLimits,
    options: ListenerOptions,
    draining: CancellationToken,
) -> bool {
    if let Err(error) = stream.configure() {
        tracing::debug!(%error, %peer, "socket options");
    }
    let activity = Arc::new(Activity::default());
    let with_write_timeout = |stream| WriteTimeout::new(stream, limits.write_timeout, Arc::clone(&activity));
    let (stream, handshake): (Box<dyn Stream>, _) =
        match (middleware.authenticator().tls.clone(), options.tls) {
            (None, None) => {
                let Some(protocol) = with_handshake_timeout(protocol(&*stream), limits, &draining).await
                else {
                    tracing::debug!(%peer, "connection closed before its protocol was detected");
                    return true;
                };
                (
                    Box::new(with_write_timeout(stream)),
                    Handshake { peer, certificate: None, protocol, valid_for: None },
                )
            }
            (None, Some(acceptor)) => {
                let accepting = async { acceptor.accept(peer, with_write_timeout(stream)).await.ok() };
                let Some(stream) = with_handshake_timeout(accepting, limits, &draining).await else {
                    return true;
                };
                let valid_for = leasehold_identity::client_valid_for(&stream);
                (
                    Box::new(stream),
                    Handshake { peer, certificate: None, protocol: Protocol::Http2, valid_for },
                )
            }
            (Some((credentials, kind)), _) => {
                // `accept_from` itself reports failed and timed-out handshakes.
                let accepting = async {
                    credentials.accept_from(kind, Some(peer), with_write_timeout(stream)).await.ok()
                };
                let Some(accepted) = with_handshake_timeout(accepting, limits, &draining).await else {
                    return true;
                };
                let (stream, handshake) = Handshake::accepted(accepted, peer);
                (Box::new(stream), handshake)
            }
        };
    let expiry = options.connection_age_max.and_then(|age| expiry(age, peer));
    match serve_http(stream, handshake, middleware, &activity, limits, expiry, &draining).await {
        Ended::Done | Ended::Idle => true,
        Ended::Broken(error) => {
            tracing::debug!(%peer, %error, "connection ended with an error");
            // An error counts as a cut-off only if a drain left response bytes unsent.
            !(draining.is_cancelled() && activity.is_stalled())
        }
        Ended::CutOff => {
            tracing::info!(%peer, "connection cut off: it did not finish within the drain timeout");
            false
        }
    }
}

/// When a new connection reaches its maximum age. The peer's port is the jitter, so that clients do not reconnect together.
fn expiry(age: Duration, peer: SocketAddr) -> Option<Instant> {
    Instant::now().checked_add((age / 100).checked_mul(90 + u32::from(peer.port() % 21))?)
}

/// The result of a connection's handshake.
struct Handshake {
    peer: SocketAddr,
    /// `None` unless the listener authenticates by certificate.
    certificate: Option<Arc<PeerCertificate>>,
    protocol: Protocol,
    /// The time until the client certificate expires.
    valid_for: Option<Duration>,
}

impl Handshake {
    fn accepted<S>(accepted: Accepted<S>, peer: SocketAddr) -> (ServerStream<S>, Self) {
        let Accepted { stream, shown: certificate, is_http2, valid_for } = accepted;
        let protocol = if is_http2 { Protocol::Http2 } else { Protocol::Http1 };
        (stream, Self { peer, certificate: Some(Arc::new(certificate)), protocol, valid_for })
    }
}

/// Returns `None` if the handshake fails or times out, or if a drain starts first.
async fn with_handshake_timeout<T>(
    handshake: impl Future<Output = Option<T>>,
    limits: &ServerLimits,
    draining: &CancellationToken,
) -> Option<T> {
    tokio::select! {
        biased;
        () = draining.cancelled() => None,
        result = tokio::time::timeout(limits.first_bytes_timeout, handshake) => result.ok().flatten(),
    }
}

async fn serve_http(
    stream: Box<dyn Stream>,
    handshake: Handshake,
    middleware: Arc<Middleware>,
    activity: &Arc<Activity>,
    limits: &ServerLimits,
    expiry: Option<Instant>,
    draining: &CancellationToken,
) -> Ended {
    let Handshake { peer, certificate, protocol, valid_for } = handshake;
    // Closing an idle HTTP/1 connection could lose a request that is on its way, so a response announces the close.
    let close_after = expiry.filter(|_| matches!(protocol, Protocol::Http1));
    let counted = Arc::clone(activity);
    let service = hyper::service::service_fn(move |request| {
        let (middleware, in_flight, certificate) =
            (Arc::clone(&middleware), counted.begin(), certificate.clone());
        async move {
            let mut answer = middleware
                .answer(request, peer, certificate.as_deref().unwrap_or(&PeerCertificate::Nothing))
                .await;
            if close_after.is_some_and(|expiry| expiry <= Instant::now()) {
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, std::convert::Infallible>(answer.map(|body| TrackedBody::new(body, in_flight)))
        }
    });
    // A connection must not outlive its client certificate.
    let ending = async {
        match valid_for {
            Some(valid_for) => drop(tokio::time::timeout(valid_for, draining.cancelled()).await),
            None => draining.cancelled().await,
        }
    };
    let streams = StreamExecutor::default();
    match protocol {
        Protocol::Http1 => {
            let io = TokioIo::new(Http1Stream::new(stream, activity));
            let connection = pin!(http1(limits).serve_connection(io, service));
            let shutdown = http1::Connection::graceful_shutdown;
            streams.run(pin!(drive(connection, shutdown, activity, None, ending, limits))).await
        }
        Protocol::Http2 => {
            let io = TokioIo::new(Http2Stream::new(stream, peer));
            let connection = pin!(http2(limits, streams.clone()).serve_connection(io, service));
            let shutdown = http2::Connection::graceful_shutdown;
            streams.run(pin!(drive(connection, shutdown, activity, expiry, ending, limits))).await
        }
    }
}

/// Detects the protocol by peeking at the first bytes. `None` if the peer hung up.
async fn protocol(stream: &dyn DynConnection) -> Option<Protocol> {
    let mut first = [0; PREFACE.len()];
    let mut pause = PREFACE_PAUSE;
    loop {
        let read = stream.peek_boxed(&mut first).await.ok()?;
        if read == 0 {
            return None;
        }
        if first[..read] != PREFACE[..read] {
            return Some(Protocol::Http1);
        }
        if read == PREFACE.len() {
            return Some(Protocol::Http2);
        }
        tokio::time::sleep(pause).await;
        pause = pause.saturating_mul(2);
    }
}

fn http1(limits: &ServerLimits) -> http1::Builder {
    let header_bytes_max = usize::try_from(limits.header_bytes_max).unwrap_or(usize::MAX);
    let mut builder = http1::Builder::new();
    builder
        .timer(ReusedTimer::new())
        .header_read_timeout(limits.header_timeout)
        .max_header_size(header_bytes_max)
        .max_buf_size(header_bytes_max.saturating_add(HTTP1_BUFFER_EXTRA_BYTES))
        // Responses are small: copying one is cheaper than a vectored write.
        .writev(false)
        .keep_alive(true)
        .half_close(false);
    // With any explicit bound, hyper fills two arrays of that length for each request.
    if limits.headers_max != HYPER_HEADERS_MAX {
        builder.max_headers(limits.headers_max);
    }
    builder
}

fn http2(limits: &ServerLimits, streams: StreamExecutor) -> http2::Builder<StreamExecutor> {
    let mut builder = http2::Builder::new(streams);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_per_connection_max)
        .max_pending_accept_reset_streams(PENDING_RESET_STREAMS_MAX)
        .max_local_error_reset_streams(LOCAL_ERROR_RESETS_MAX)
        .max_header_list_size(limits.header_bytes_max)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(limits.ping_interval)
        .keep_alive_timeout(limits.ping_timeout);
    builder
}

/// How a connection ended.
enum Ended {
    Done,
    Broken(hyper::Error),
    /// Closed by a drain with nothing in flight.
    Idle,
    /// Closed by a drain at its timeout, with something in flight.
    CutOff,
}

impl From<hyper::Result<()>> for Ended {
    fn from(ended: hyper::Result<()>) -> Self {
        ended.map_or_else(Self::Broken, |()| Self::Done)
    }
}

/// Drives a connection until it closes. After `ending`, it accepts no new requests and has `drain_timeout` to finish. After
/// `expiry` it accepts none either, but open ones, such as a sidecar's stream, have no time limit.
async fn drive<C: Future<Output = hyper::Result<()>>>(
    mut connection: Pin<&mut C>,
    graceful_shutdown: impl Fn(Pin<&mut C>),
    activity: &Activity,
    expiry: Option<Instant>,
    ending: impl Future<Output = ()>,
    limits: &ServerLimits,
) -> Ended {
    let serving = async {
        if let Some(expiry) = expiry {
            match timeout_at(expiry, connection.as_mut()).await {
                Ok(ended) => return ended,
                Err(_) => graceful_shutdown(connection.as_mut()),
            }
        }
        connection.as_mut().await
    };
    tokio::select! {
        biased;
        ended = serving => return ended.into(),
        () = ending => {}
    }
    graceful_shutdown(connection.as_mut());
    let draining = async {
        let mut written_bytes = activity.written_bytes();
        loop {
            if let Ok(ended) = tokio::time::timeout(IDLE_PERIOD, connection.as_mut()).await {
                return ended.into();
            }
            let before = std::mem::replace(&mut written_bytes, activity.written_bytes());
            if before == written_bytes && !activity.is_busy() {
                return Ended::Idle;
            }
        }
    };
    let ended = tokio::time::timeout(limits.drain_timeout, draining).await;
    ended.unwrap_or(if activity.is_busy() { Ended::CutOff } else { Ended::Idle })
}
