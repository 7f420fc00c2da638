//! Rules over xDS, from a scripted server. `tests/gateways/envoy_gateway.py` uses go-control-plane and TLS.

use h2::{RecvStream, SendStream};
use leasehold_wire::Message as _;
use tokio::net::TcpListener;

use super::*;

const TYPE_URL: &[u8] = b"type.googleapis.com/ratelimit.config.ratelimit.v3.RateLimitConfig";
const YEAR: u8 = 6;

/// A length-delimited protobuf field.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2], &value.to_vec().encode_to_vec()[1..]].concat()
}

struct Stream(RecvStream, SendStream<Bytes>);

impl Stream {
    async fn accept(listener: &TcpListener) -> Self {
        let (socket, _) = listener.accept().await.expect("a connection");
        let mut connection = h2::server::handshake(socket).await.expect("HTTP/2");
        let (request, mut respond) = connection.accept().await.and_then(Result::ok).expect("a call");
        tokio::spawn(async move { connection.accept().await.map(drop) });
        let mut stream =
            Self(request.into_body(), respond.send_response(http::Response::new(()), false).expect("open"));
        assert!(stream.request().await.contains("envoy-ratelimit"));
        stream
    }

    async fn request(&mut self) -> String {
        String::from_utf8_lossy(&self.0.data().await.and_then(Result::ok).expect("a request")).into_owned()
    }

    /// Sends one limit per user, as a unit and a number, or no resource. Returns the client's reply.
    async fn push(&mut self, version: &str, limit: Option<(u8, u8)>) -> String {
        let resource = limit.map(|(unit, requests)| {
            let descriptor = [field(1, b"user"), field(3, &[8, unit, 16, requests])].concat();
            let config = [field(2, b"edge"), field(3, &descriptor)].concat();
            field(2, &[field(1, TYPE_URL), field(2, &config)].concat())
        });
        let message = [
            field(1, version.as_bytes()),
            resource.unwrap_or_default(),
            field(4, TYPE_URL),
            field(5, b"nonce"),
        ]
        .concat();
        let length = u32::try_from(message.len()).expect("it is short").to_be_bytes();
        self.1.send_data([&[0][..], &length, &message].concat().into(), false).expect("open");
        self.request().await
    }
}

async fn start(upstream: &str, on_unavailable: &str) -> (Service, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let variables = [
        ("CONFIG_TYPE", "GRPC_XDS_SOTW"),
        ("CONFIG_GRPC_XDS_SERVER_URL", &listener.local_addr().expect("bound").to_string()),
        ("CONFIG_GRPC_XDS_NODE_ID", "envoy-ratelimit"),
        ("FORCE_START_WITHOUT_INITIAL_CONFIG", "true"),
        ("LEASEHOLD_UPSTREAM", upstream),
        ("LEASEHOLD_XDS_ON_UNAVAILABLE", on_unavailable),
    ];
    (Service::start(&[], &variables), listener)
}

async fn check(upstream: &str) {
    let ((service, listener), ann) = (start(upstream, "").await, [("user", "ann")]);
    assert_eq!(Http::new(service.http).get("/healthcheck").await.status, 200);
    assert_eq!(codes(service.http, 1, &ann).await, "503");

    let mut stream = Stream::accept(&listener).await;
    let ack = stream.push("first", Some((YEAR, 5))).await;
    assert!(ack.contains("first") && ack.ends_with("nonce"), "{ack}");
    wait_for_limit(service.http, Some(5)).await;
    let nack = stream.push("second", Some((0, 7))).await;
    assert!(nack.contains("first") && nack.contains("rate_limit.unit"), "{nack}");
    drop(stream);
    assert_eq!(codes(service.http, 1, &ann).await, "200, OK 4");

    let mut stream = Stream::accept(&listener).await;
    stream.push("first", Some((YEAR, 9))).await;
    wait_for_limit(service.http, Some(9)).await;
    assert_eq!(codes(service.http, 1, &ann).await, "200, OK 7");
    stream.push("empty", None).await;
    wait_for_limit(service.http, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_are_acknowledged_refused_kept_and_deleted() {
    let node = TestNode::start(NATIVE);
    for upstream in ["", &node.clients.to_string()] {
        tokio::time::timeout(2 * STARTED_WITHIN, Box::pin(check(upstream))).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_get_their_failure_mode_from_a_variable() {
    let node = TestNode::start(NATIVE);
    let (service, listener) = start(&node.clients.to_string(), "best_effort").await;
    Stream::accept(&listener).await.push("first", Some((YEAR, 2))).await;
    wait_for_limit(service.http, Some(2)).await;
    drop(node);
    let mut statuses = Vec::new();
    for _ in 0..3 {
        statuses.push(codes(service.http, 1, &[("user", "ann")]).await[..3].to_owned());
    }
    assert_eq!(statuses, ["200", "200", "429"]);
}
