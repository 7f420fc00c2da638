//! Every bound of a listener, over real sockets, and how it drains.

mod authentication;
mod cost;
mod cross_site;
mod drain;
mod http2;
mod proxies;

use std::net::SocketAddr;

use axum::extract::ConnectInfo;
use axum::routing::get;
use bytes::Bytes;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use leasehold_wire::proto::envoy::service::ratelimit::v3::RateLimitRequest;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_client::RateLimitServiceClient;
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::limiter_client::LimiterClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tonic::Code;
use tonic::transport::Channel;

use super::*;
use crate::http::HttpConfig;
use crate::testing::FakeProcess;
use tokio::net::TcpListener;

/// Longer than anything here may take.
const TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_REQUEST_HEAD: &str = "POST /v1/check HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n";

struct Server {
    address: SocketAddr,
    shutdown: CancellationToken,
    serve_task: JoinHandle<usize>,
}

impl Server {
    async fn with_handler(handler: impl Handler, limits: ServerLimits) -> Self {
        Self::with(Authenticator::open(), handler, limits).await
    }

    async fn authenticating(authenticator: Authenticator, handler: impl Handler) -> Self {
        Self::with(authenticator, handler, ServerLimits::default()).await
    }

    async fn with(authenticator: Authenticator, handler: impl Handler, limits: ServerLimits) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, shutdown) = (listener.local_addr().unwrap(), CancellationToken::new());
        let serve_task = tokio::spawn(serve(listener, handler, authenticator, limits, shutdown.clone()));
        Self { address, shutdown, serve_task }
    }

    async fn start(limits: ServerLimits) -> Self {
        Self::with_check_delay(Duration::ZERO, limits).await
    }

    async fn with_check_delay(delay: Duration, limits: ServerLimits) -> Self {
        let fake = Arc::new(FakeProcess { delay, ..FakeProcess::allowing() });
        Self::with_handler(ClientHandler::new(fake, HttpConfig::default()), limits).await
    }

    async fn holding_checks(limits: ServerLimits) -> (Self, HeldChecks) {
        let release = CancellationToken::new();
        let fake = Arc::new(FakeProcess { held_until: Some(release.clone()), ..FakeProcess::allowing() });
        let handler = ClientHandler::new(Arc::clone(&fake), HttpConfig::default());
        (Self::with_handler(handler, limits).await, HeldChecks { fake, release })
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    async fn grpc_channel(&self) -> Channel {
        Channel::from_shared(format!("http://{}", self.address)).unwrap().connect().await.unwrap()
    }

    /// Sends bytes on a connection of their own; returns all that comes back until it is closed.
    async fn send_and_read_to_end(&self, sent: &str) -> String {
        let mut stream = self.connect().await;
        stream.write_all(sent.as_bytes()).await.unwrap();
        read_until_closed(&mut stream).await
    }
}

/// A server's checks, which stay in flight until they are released.
struct HeldChecks {
    fake: Arc<FakeProcess>,
    release: CancellationToken,
}

impl HeldChecks {
    fn received(&self) -> usize {
        self.fake.received_checks.lock().len()
    }

    async fn wait_for(&self, count: usize) {
        let arrived = async {
            while self.received() < count {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, arrived).await.expect("the checks should reach the decider");
    }

    fn release(&self) {
        self.release.cancel();
    }
}

async fn read_until_closed(stream: &mut TcpStream) -> String {
    let mut got = Vec::new();
    // A connection reset counts as closed.
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut got)).await.expect("it should be closed");
    String::from_utf8_lossy(&got).into_owned()
}

fn get_request(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
}

fn http_check_request(extra: &str) -> String {
    let body = r#"{"domain":"api","attributes":{"ip":"a"}}"#;
    format!("{CHECK_REQUEST_HEAD}{extra}content-length: {}\r\n\r\n{body}", body.len())
}

fn grpc_check_request() -> v1::CheckRequest {
    let attributes = vec![v1::Attribute { name: "ip".into(), value: "a".into() }];
    v1::CheckRequest { domain: "api".into(), attributes, ..v1::CheckRequest::default() }
}

fn http_status(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or(response)
}

#[tokio::test]
async fn one_port_speaks_http_grpc_and_envoys_protocol() {
    let server = Server::start(ServerLimits::default()).await;
    assert_eq!(http_status(&server.send_and_read_to_end(&get_request("/livez")).await), "200");
    assert_eq!(
        http_status(&server.send_and_read_to_end(&http_check_request("connection: close\r\n")).await),
        "200"
    );
    let channel = server.grpc_channel().await;
    let answer = LimiterClient::new(channel.clone()).check(grpc_check_request()).await.unwrap().into_inner();
    assert_eq!(answer.verdict(), v1::Verdict::Allowed);
    let entries = vec![Entry { key: "ip".into(), value: "a".into() }];
    let descriptors = vec![RateLimitDescriptor { entries, ..RateLimitDescriptor::default() }];
    let request = RateLimitRequest { domain: "api".into(), descriptors, hits_addend: 0 };
    let answer = RateLimitServiceClient::new(channel).should_rate_limit(request).await.unwrap().into_inner();
    assert_eq!(answer.statuses[0].limit_remaining, 9);
}

#[tokio::test]
async fn health_and_reflection_list_the_listeners_services() {
    use tonic_reflection::pb::v1 as reflection;
    let channel = Server::start(ServerLimits::default()).await.grpc_channel().await;
    let mut health = tonic_health::pb::health_client::HealthClient::new(channel.clone());
    let request = tonic_health::pb::HealthCheckRequest { service: "leasehold.v1.Limiter".into() };
    assert_eq!(health.check(request).await.unwrap().get_ref().status, 1);

    let request = reflection::server_reflection_request::MessageRequest::ListServices(String::new());
    let request = reflection::ServerReflectionRequest { host: String::new(), message_request: Some(request) };
    let mut client = reflection::server_reflection_client::ServerReflectionClient::new(channel);
    let mut answers = client.server_reflection_info(tokio_stream::once(request)).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response.unwrap();
    let reflection::server_reflection_response::MessageResponse::ListServicesResponse(list) = answer else {
        panic!("no list: {answer:?}");
    };
    let mut names: Vec<_> = list.service.iter().map(|service| service.name.as_str()).collect();
    names.sort_unstable();
    let own = [
        "envoy.service.ratelimit.v3.RateLimitService",
        "grpc.health.v1.Health",
        "leasehold.v1.Limiter",
        "leasehold.v1.Quotas",
    ];
    assert_eq!(names, own);
}

#[tokio::test]
async fn handlers_know_the_peer() {
    let router = axum::Router::new()
        .route("/", get(async |ConnectInfo(peer): ConnectInfo<SocketAddr>| peer.ip().to_string()));
    let server = Server::with_handler(router, ServerLimits::default()).await;
    assert!(server.send_and_read_to_end(&get_request("/")).await.ends_with("\r\n\r\n127.0.0.1"));
}

#[tokio::test]
async fn a_connection_past_the_cap_is_closed_and_a_freed_slot_is_reused() {
    let server = Server::start(ServerLimits { connections_max: 1, ..ServerLimits::default() }).await;
    let mut first = server.connect().await;
    first.write_all(b"GET").await.unwrap();
    assert_eq!(read_until_closed(&mut server.connect().await).await, "");
    drop(first);
    let served =
        async { while http_status(&server.send_and_read_to_end(&get_request("/livez")).await) != "200" {} };
    tokio::time::timeout(TIMEOUT, served).await.unwrap();
}

#[tokio::test]
async fn a_peer_that_keeps_silent_or_sends_half_a_preface_is_cut() {
    let limits = ServerLimits { first_bytes_timeout: Duration::from_millis(50), ..ServerLimits::default() };
    let server = Server::start(limits).await;
    assert_eq!(server.send_and_read_to_end("").await, "");
    assert_eq!(server.send_and_read_to_end("PRI * HTTP/2.0\r\n").await, "");
}

#[tokio::test]
async fn a_peer_that_never_ends_its_headers_is_cut() {
    let limits = ServerLimits { header_timeout: Duration::from_millis(50), ..ServerLimits::default() };
    let server = Server::start(limits).await;
    server.send_and_read_to_end("GET / HTTP/1.1\r\nhost: a\r\n").await;
    // And so is one that idles between requests.
    assert_eq!(
        http_status(&server.send_and_read_to_end("GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await),
        "200"
    );
}

#[tokio::test]
async fn headers_past_their_bounds_are_answered_431() {
    let server = Server::start(ServerLimits::default()).await;
    let long = format!("GET / HTTP/1.1\r\nhost: a\r\nx: {}\r\n\r\n", "y".repeat(20 * 1024));
    assert_eq!(http_status(&server.send_and_read_to_end(&long).await), "431");
    let many = format!("GET / HTTP/1.1\r\nhost: a\r\n{}\r\n", "x: y\r\n".repeat(101));
    assert_eq!(http_status(&server.send_and_read_to_end(&many).await), "431");
    let mut request = tonic::Request::new(grpc_check_request());
    request.metadata_mut().insert("x", "y".repeat(20 * 1024).parse().unwrap());
    // A client may refuse to send what the server's settings forbid, or hear of it from the server.
    assert!(LimiterClient::new(server.grpc_channel().await).check(request).await.is_err());
}

#[tokio::test]
async fn a_message_past_its_bound_is_refused() {
    let server = Server::start(ServerLimits::default()).await;
    let long =
        v1::CheckRequest { request_id: "i".repeat(crate::bounds::MESSAGE_BYTES_MAX), ..grpc_check_request() };
    let refused = LimiterClient::new(server.grpc_channel().await).check(long).await.unwrap_err();
    assert_eq!(refused.code(), Code::OutOfRange);
    let length = 2 * crate::bounds::MESSAGE_BYTES_MAX;
    let answer = server
        .send_and_read_to_end(&format!(
            "{CHECK_REQUEST_HEAD}connection: close\r\ncontent-length: {length}\r\n\r\n"
        ))
        .await;
    assert_eq!(http_status(&answer), "413");
}

#[tokio::test]
async fn requests_past_the_in_flight_limit_are_shed_with_retry_after() {
    let limits = ServerLimits { in_flight_max: 1, ..ServerLimits::default() };
    let (server, checks) = Server::holding_checks(limits).await;
    let channel = server.grpc_channel().await;
    let mut held = server.connect().await;
    held.write_all(http_check_request("connection: close\r\n").as_bytes()).await.unwrap();
    checks.wait_for(1).await;
    let shed = server.send_and_read_to_end(&http_check_request("connection: close\r\n")).await;
    assert_eq!(http_status(&shed), "503");
    assert!(shed.contains("retry-after: 1\r\n"), "{shed}");
    assert!(shed.contains("content-type: application/problem+json\r\n"), "{shed}");
    assert!(shed.contains("\"type\":\"https://iana.org/assignments/http-problem-types#"), "{shed}");
    assert_eq!(
        LimiterClient::new(channel).check(grpc_check_request()).await.unwrap_err().code(),
        Code::Unavailable
    );
    checks.release();
    assert_eq!(http_status(&read_until_closed(&mut held).await), "200");
}

#[tokio::test]
async fn a_slow_request_gets_a_timeout_status() {
    let limits = ServerLimits { request_timeout: Duration::from_millis(50), ..ServerLimits::default() };
    let server = Server::with_check_delay(TIMEOUT, limits).await;
    let slow = LimiterClient::new(server.grpc_channel().await).check(grpc_check_request()).await.unwrap_err();
    assert_eq!(slow.code(), Code::DeadlineExceeded);
    let body_missing = format!("{CHECK_REQUEST_HEAD}connection: close\r\ncontent-length: 10\r\n\r\n");
    let answer = server.send_and_read_to_end(&body_missing).await;
    assert!(["408", "503"].contains(&http_status(&answer)), "{answer}");
}

struct PanicsAtReset(ClientHandler<FakeProcess>);

impl Handler for PanicsAtReset {
    async fn answer(&self, request: http::Request<RequestBody>) -> http::Response<ResponseBody> {
        assert!(!request.uri().path().ends_with("/Reset"), "as the test wants it");
        self.0.answer(request).await
    }
}

#[tokio::test]
async fn a_panic_ends_its_own_stream_only() {
    let slow = Arc::new(FakeProcess { delay: Duration::from_millis(200), ..FakeProcess::allowing() });
    let handler = PanicsAtReset(ClientHandler::new(slow, HttpConfig::default()));
    let mut client =
        LimiterClient::new(Server::with_handler(handler, ServerLimits::default()).await.grpc_channel().await);
    let mut neighbour = client.clone();
    let held = tokio::spawn(async move { neighbour.check(grpc_check_request()).await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(client.reset(v1::ResetRequest::default()).await.is_err());
    held.await.unwrap().expect("the neighbour on the same connection is answered");
}

/// A server whose response exceeds the kernel's buffers, so that writes block until the peer reads.
async fn server_with_large_response(limits: ServerLimits) -> Server {
    let router = axum::Router::new().route("/", get(async || vec![b'x'; LARGE_RESPONSE_BYTES]));
    Server::with_handler(router, limits).await
}

const LARGE_RESPONSE_BYTES: usize = 32 * 1024 * 1024;

#[tokio::test]
async fn a_peer_that_never_reads_its_answers_is_cut() {
    let limits = ServerLimits {
        write_timeout: Duration::from_millis(100),
        connections_max: 1,
        ..ServerLimits::default()
    };
    let server = server_with_large_response(limits).await;
    let mut stream = server.connect().await;
    stream.write_all(get_request("/").as_bytes()).await.unwrap();
    // The server takes another connection only after it has cut this one.
    let cut = async {
        while http_status(&server.send_and_read_to_end(&get_request("/other")).await) != "404" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, cut).await.expect("the connection should be cut");
    assert!(read_until_closed(&mut stream).await.len() < LARGE_RESPONSE_BYTES);
}

#[tokio::test]
async fn a_peer_that_reads_slowly_gets_all_of_its_answer() {
    // Longer than a stall of this thread, and shorter than the pauses between the 128 or more reads together.
    let write_timeout = Duration::from_secs(2);
    let server = server_with_large_response(ServerLimits { write_timeout, ..ServerLimits::default() }).await;
    let mut stream = server.connect().await;
    stream.write_all(get_request("/").as_bytes()).await.unwrap();
    let (started, mut chunk, mut total) = (Instant::now(), vec![0; 256 * 1024], 0);
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        match stream.read(&mut chunk).await.unwrap() {
            0 => break,
            read => total += read,
        }
    }
    assert!(total > LARGE_RESPONSE_BYTES);
    assert!(started.elapsed() > write_timeout, "only a reader slower than the timeout proves it");
}

#[tokio::test]
async fn every_refused_connection_is_logged_in_time() {
    let mut refusals = RefusedConnectionLog::of(&ServerLimits::default());
    // `Full` says which cap on connections was reached: the listener's, or that of one source address.
    refusals.record(Full::Listener);
    assert_eq!(refusals.unlogged, 0, "the first is logged at once");
    refusals.record(Full::Source);
    refusals.record(Full::Listener);
    assert_eq!(refusals.unlogged, 2);
    let due = tokio::time::timeout(Duration::from_millis(20), refusals.due()).await;
    assert!(due.is_err(), "the next line has to wait");
    refusals.logged_at = Instant::now().checked_sub(REFUSAL_LOG_PERIOD);
    tokio::time::timeout(TIMEOUT, refusals.due()).await.expect("the rest is logged although no more come");
    refusals.log();
    assert_eq!(refusals.unlogged, 0);
}
