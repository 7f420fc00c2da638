//! The application behind a proxy: answers every request with 200, or 403 under `/forbidden`, and its own header. It
//! reports the size of an upload, and echoes one WebSocket message.
//!
//! It is also the meter: a request counts as admitted if it arrives here, whatever the limiter answered.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::clock::Timeline;

/// The header that numbers a request for [`Upstream::arrival_ns`].
pub const REQUEST_NUMBER: &str = "x-test-request";

/// A running application; it ends when dropped.
#[derive(Debug)]
pub struct Upstream {
    /// Where it listens.
    pub address: SocketAddr,
    meter: Arc<Meter>,
    accepting: AbortHandle,
}

#[derive(Debug)]
struct Meter {
    clock: Timeline,
    arrivals_ns: Mutex<BTreeMap<u64, u64>>,
}

impl Upstream {
    /// Starts one on a free port.
    ///
    /// # Panics
    /// When the loopback has no free port.
    pub async fn start() -> Self {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("the loopback has a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let meter = Arc::new(Meter { clock: Timeline::start(), arrivals_ns: Mutex::default() });
        let accepting = tokio::spawn(accept(listener, Arc::clone(&meter))).abort_handle();
        Self { address, meter, accepting }
    }

    /// The time on the meter's clock.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        self.meter.clock.now_ns()
    }

    /// When the request with this [`REQUEST_NUMBER`] arrived, if it did.
    #[must_use]
    pub fn arrival_ns(&self, number: u64) -> Option<u64> {
        self.meter.arrivals_ns.lock().get(&number).copied()
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept(listener: TcpListener, meter: Arc<Meter>) {
    while let Ok((stream, _)) = listener.accept().await {
        let meter = Arc::clone(&meter);
        let service = service_fn(move |request| answer(Arc::clone(&meter), request));
        // More headers than any test sends: the meter must see all that a proxy lets through.
        let connection =
            http1::Builder::new().max_headers(2048).serve_connection(TokioIo::new(stream), service);
        // Connection errors are expected when a proxy exits.
        tokio::spawn(async move { drop(connection.with_upgrades().await) });
    }
}

async fn answer(meter: Arc<Meter>, request: Request<Incoming>) -> hyper::Result<Response<Full<Bytes>>> {
    if let Some(number) =
        request.headers().get(REQUEST_NUMBER).and_then(|value| value.to_str().ok()?.parse().ok())
    {
        meter.arrivals_ns.lock().insert(number, meter.clock.now_ns());
    }
    if let Ok(switching) = create_response_with_body(&request, Full::default) {
        tokio::spawn(echo(request));
        return Ok(switching);
    }
    let forbidden = request.uri().path() == "/forbidden";
    let mut response = Response::new(Full::new(Bytes::from_static(b"hello from the application\n")));
    *response.status_mut() = if forbidden { StatusCode::FORBIDDEN } else { StatusCode::OK };
    response.headers_mut().insert("x-application", http::HeaderValue::from_static("yes"));
    let body = request.into_body().collect().await?.to_bytes();
    response.headers_mut().insert("x-received-bytes", body.len().into());
    Ok(response)
}

async fn echo(request: Request<Incoming>) -> Option<()> {
    let stream = TokioIo::new(hyper::upgrade::on(request).await.ok()?);
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Server, None).await;
    let message = socket.next().await?.ok()?;
    socket.send(message).await.ok()
}
