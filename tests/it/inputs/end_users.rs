//! Whatever an end user puts into a request, a proxy gets a verdict: never an error that it could fail open on.

use std::net::SocketAddr;

use bytes::Bytes;
use leasehold_tests::{TestEdge, TestNode};
use leasehold_wire::Message;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::Code;
use leasehold_wire::proto::envoy::service::ratelimit::v3::{RateLimitRequest, RateLimitResponse};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::clients::{Client, PROTOCOLS, rls_request};

const RULES: &str = "
domain: api
limits:
  - { name: key, per: [api_key], limit: 1/day }
  - { name: login, when: { path: /login }, limit: 1/day }
  - { name: root, when: { path: /, method: PUT }, limit: 1/day }
  - { name: shop, when: { host: shop.example }, limit: 1/day }
  - { name: secret-trial, when: { method: GET }, limit: 1/day, shadow: true }
";
const CONFIG: &str = "authorize: { domain: api, timeout_ms: 9000 }";

/// The whole response to a request line and headers that no HTTP client would send.
async fn exchange(server: SocketAddr, line: &str, headers: &[u8]) -> String {
    let mut stream = TcpStream::connect(server).await.expect("it listens");
    let request = [line.as_bytes(), b" HTTP/1.1\r\nconnection: close\r\n", headers, b"\r\n\r\n"].concat();
    stream.write_all(&request).await.expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("it answers");
    response
}

async fn authorize(server: SocketAddr, headers: &[u8], status: &str) {
    let response = exchange(server, "GET /v1/authorize?deny_status=403", headers).await;
    assert_eq!(&response[9..12], status, "{:.80}: {response}", String::from_utf8_lossy(headers));
    assert!(!response.contains("secret-trial"), "{response}");
}

/// Calls `ShouldRateLimit` with bytes that a generated client cannot produce.
async fn rls(server: SocketAddr, message: &[u8]) -> Code {
    let stream = TcpStream::connect(server).await.expect("it listens");
    let (mut client, connection) = h2::client::handshake(stream).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let uri = format!("http://{server}/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit");
    let request = http::Request::post(uri).header("content-type", "application/grpc").body(());
    let (response, mut body) = client.send_request(request.expect("a request"), false).expect("a stream");
    let length = u32::try_from(message.len()).expect("a length").to_be_bytes();
    body.send_data(Bytes::from([&[0], &length[..], message].concat()), true).expect("it is sent");
    let (parts, mut body) = response.await.expect("a response").into_parts();
    let frame = body.data().await.unwrap_or_else(|| panic!("the call failed: {:?}", parts.headers));
    RateLimitResponse::decode(&frame.expect("a frame")[5..]).expect("a message").overall_code()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_any_length_and_bytes_name_one_counter_on_every_api() {
    let node = TestNode::start_with_domains(&[RULES], CONFIG);
    let mut edge = TestEdge::launch(&[node.clients], &format!("{CONFIG}\nwallet: {{ patience_ms: 9000 }}"));
    edge.wait_until_ready();
    for (server, last) in [(node.clients, 0xFF), (edge.clients, 0xFE)] {
        for length in [4_097, 60_000] {
            let key = format!("{}{last}", "k".repeat(length));
            authorize(server, format!("x-api-key: {key}").as_bytes(), "200").await;
            for protocol in PROTOCOLS {
                assert!(!Client::connect(protocol, server).await.admits("api", &[("api_key", &key)]).await);
            }
        }
        let mut message = rls_request("api", &[("api_key", "k?")]).encode_to_vec();
        *message.iter_mut().rfind(|byte| **byte == b'?').expect("the placeholder") = last;
        assert_eq!([rls(server, &message).await, rls(server, &message).await], [Code::Ok, Code::OverLimit]);
        authorize(server, &[&b"x-api-key: k"[..], &[last]].concat(), "403").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envoy_gets_a_verdict_on_calls_of_any_size() {
    let node = TestNode::start(RULES);
    let repeated = |key, count| {
        let one = rls_request("api", &[("api_key", key)]);
        RateLimitRequest { descriptors: vec![one.descriptors[0].clone(); count], ..one }
    };
    for (message, expected) in [
        (rls_request("api", &[]), Code::Ok),
        (rls_request("api", &[("", "nameless"); 100]), Code::Ok),
        (repeated("a", 100), Code::Ok),
        (repeated("a", 100), Code::OverLimit),
        (repeated("b", 300), Code::OverLimit),
        (rls_request("api", &[("x", "y"); 300]), Code::OverLimit),
        (rls_request("api", &[("x", &"y".repeat(2 << 20))]), Code::OverLimit),
    ] {
        assert_eq!(
            rls(node.clients, &message.encode_to_vec()).await,
            expected,
            "{} bytes",
            message.encoded_len()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_spelling_of_a_path_or_host_escapes_its_limit() {
    let node = TestNode::start_with_domains(&[RULES], CONFIG);
    let server = node.clients;
    authorize(server, b"x-original-uri: /login\r\nhost: shop.example", "200").await;
    for path in ["//login", "/%6cogin", "/./login", "/x/../login", "/login?x=1"] {
        authorize(server, format!("x-original-uri: {path}").as_bytes(), "403").await;
        assert_eq!(&exchange(server, &format!("GET /v1/authorize{path}"), b"host: h").await[9..12], "429");
        assert_eq!(
            rls(server, &rls_request("api", &[("path", path)]).encode_to_vec()).await,
            Code::OverLimit
        );
    }
    for headers in [
        &b"x-original-uri: /login?\xff"[..],
        b"x-original-uri: /\xff/../login",
        b"x-original-uri: http://h\xff//login#x",
        b"x-original-uri: /login\r\nx-forwarded-uri: /free",
        b"host: SHOP.example.:x y",
    ] {
        authorize(server, headers, "403").await;
    }
    for headers in
        [&b"x-original-uri: /\xff"[..], b"x-original-uri: *", ["x: y"; 120].join("\r\n").as_bytes()]
    {
        authorize(server, headers, "200").await;
    }
    for status in ["200", "429"] {
        assert_eq!(&exchange(server, "PUT /v1/authorize/", b"host: h").await[9..12], status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shaper_never_holds_an_answer_past_the_proxys_or_the_listeners_timeout() {
    let rules = "domain: api\nlimits: [{ name: slow, algorithm: shaper, limit: 1/hour, queue: 9 }]";
    let node = TestNode::start(rules);
    for (query, status) in [
        ("&timeout_ms=9000", 200),
        ("&timeout_ms=9000", 429),
        ("&timeout_ms=99000000", 429),
        ("&timeout_ms=0", 400),
    ] {
        assert_eq!(
            node.http().get(&format!("/v1/authorize?domain=api{query}")).await.status,
            status,
            "{query}"
        );
    }
    assert_eq!(rls(node.clients, &rls_request("api", &[("x", "y")]).encode_to_vec()).await, Code::OverLimit);
}
