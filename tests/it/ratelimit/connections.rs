//! A proxy's connections: their maximum age, calls that HTTP/2 resets, and their spans.

use leasehold_tests::collector::Collector;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::*;

#[tokio::test]
async fn an_old_connection_takes_no_new_calls_and_finishes_those_it_has() {
    let service = Service::start(&[CONFIG], &[("GRPC_MAX_CONNECTION_AGE", "0m1.5s")]);
    let (mut calls, connection) =
        h2::client::handshake(TcpStream::connect(service.grpc).await.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let (response, mut body) =
        calls.send_request(http::Request::post("http://a/json").body(()).unwrap(), false).unwrap();
    let (deadline, http1) = (Deadline::after(STARTED_WITHIN), Http::new(service.grpc));
    while http1.get("/healthcheck").await.header("connection") != Some("close") {
        assert!(!deadline.passed(), "the HTTP/1 connection stays open");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    while calls.clone().ready().await.is_ok() {
        assert!(!deadline.passed(), "no GOAWAY");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    body.send_data(r#"{"domain": "edge", "descriptors": [{}]}"#.into(), true).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
}

#[tokio::test]
async fn a_wildcard_address_takes_ipv6_too_where_the_machine_has_it() {
    let port = localhost_port().port();
    let variables = [("HOST", ""), ("GRPC_HOST", "0.0.0.0"), ("PROMETHEUS_ADDR", &format!(":{port}"))];
    let service = Service::start(&[CONFIG], &variables);
    let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    for port in [service.http.port(), service.grpc.port(), port] {
        assert!(TcpStream::connect(("127.0.0.1", port)).await.is_ok());
        assert_eq!(TcpStream::connect(("::1", port)).await.is_ok(), has_ipv6);
    }
}

#[tokio::test]
async fn a_call_that_is_reset_is_logged_and_counted() {
    let mut node = TestNode::start(CONFIG);
    let (settings, without_method) = ([0, 0, 0, 4, 0, 0, 0, 0, 0], [0, 0, 2, 1, 5, 0, 0, 0, 1, 0x86, 0x84]);
    let mut stream = TcpStream::connect(node.clients).await.unwrap();
    stream
        .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &without_method].concat())
        .await
        .unwrap();
    node.process.wait_for_text("HTTP/2 call reset", STARTED_WITHIN);
    let page = node.admin_http().get("/metrics").await;
    assert_eq!(page.metric(r#"leasehold_http2_errors_total{reason="protocol_error"}"#), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_standard_variables_turn_tracing_on() {
    let (collector, trace) = (Collector::start().await, "0af7651916cd43dd8448eb211c80319c");
    let node = TestNode::start_by(NATIVE, |mut node| {
        node.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.endpoint()).env("OTEL_SERVICE_NAME", "limits");
        node.env("OTEL_RESOURCE_ATTRIBUTES", "service.instance.id=pod-1");
        node
    });
    let parent = format!("00-{trace}-b7ad6b7169203331-01");
    node.http()
        .send(Method::GET, "/v1/authorize?domain=api", &[("traceparent", &parent)], Bytes::new())
        .await;
    let spans = collector.trace(trace, |spans| !spans.is_empty()).await;
    assert_eq!(spans[0].of, ("limits".to_owned(), "pod-1".to_owned()));
}
