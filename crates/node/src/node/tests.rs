//! A whole node in this process.

mod brokers;
mod cluster;
mod edges;
mod leases;
mod recalls;
mod regions;
mod retries;

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::config::DevOptions;
use crate::testing::CapturedLog;

/// The built-in examples on ports of their own.
async fn start_dev_node() -> Node {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config::dev(DevOptions { rules: None, clients: Some(any), admin: Some(any) });
    Node::start(config).await.expect("it starts")
}

/// Sends an HTTP request, and returns the status and the rest of the response.
async fn http_request(addr: SocketAddr, method: &str, path: &str, body: &str) -> (u16, String) {
    http_request_with(addr, (method, path), "", body).await
}

/// The same with further `headers`, each of which ends its line.
async fn http_request_with(
    addr: SocketAddr,
    (method, path): (&str, &str),
    headers: &str,
    body: &str,
) -> (u16, String) {
    let mut stream = TcpStream::connect(addr).await.expect("it accepts");
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: node\r\nconnection: close\r\ncontent-type: application/json\r\n\
         {headers}content-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("it answers");
    let status = answer.get(9..12).and_then(|status| status.parse().ok());
    (status.unwrap_or_else(|| panic!("no status: {answer}")), answer)
}

const LOGIN: &str = r#"{"domain":"api","attributes":{"path":"/api/v1/login","ip":"203.0.113.7"}}"#;

#[tokio::test]
async fn the_example_rules_let_five_logins_a_minute_pass() {
    let node = start_dev_node().await;
    let mut statuses = Vec::new();
    for _ in 0..6 {
        statuses.push(http_request(node.client_addr(), "POST", "/v1/check", LOGIN).await.0);
    }
    assert_eq!(statuses, [200, 200, 200, 200, 200, 429]);
    let (status, page) = http_request(node.admin_addr(), "GET", "/metrics", "").await;
    let line = r#"leasehold_decisions_total{domain="api",rule="login",decision="allowed",source="owner"} 5"#;
    assert!(status == 200 && page.contains(line), "{page}");
    assert!(!page.contains("203.0.113.7"), "an attribute's value is on the page");
    assert!(node.drain().await);
}

#[tokio::test]
async fn a_non_loopback_plaintext_listener_logs_a_warning() {
    let log = CapturedLog::capture();
    let at = |address| Some(SocketAddr::from((address, 0)));
    let options = DevOptions { rules: None, clients: at([0, 0, 0, 0]), admin: at([127, 0, 0, 1]) };
    let node = Node::start(Config::dev(options)).await.expect("it starts");
    let text = log.text();
    let warnings: Vec<_> =
        text.lines().filter(|line| line.contains("served to other machines without TLS")).collect();
    assert!(
        matches!(*warnings, [line] if line.contains("WARN") && line.contains("clients.listen")),
        "{text}"
    );
    assert!(node.drain().await);
}

#[tokio::test]
async fn a_drain_reports_not_ready_finishes_requests_and_refuses_connections() {
    let node = start_dev_node().await;
    let (clients, admin) = (node.client_addr(), node.admin_addr());
    assert_eq!(http_request(admin, "GET", "/readyz", "").await.0, 200);
    let (head, rest) = LOGIN.split_at(10);
    let mut in_flight = TcpStream::connect(clients).await.expect("it accepts");
    let request = format!(
        "POST /v1/check HTTP/1.1\r\nhost: node\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{head}",
        LOGIN.len()
    );
    in_flight.write_all(request.as_bytes()).await.expect("it reads");
    // A request is in flight once its headers are read. A response on a later connection shows that they were.
    assert_eq!(http_request(clients, "GET", "/livez", "").await.0, 200);
    tokio::time::sleep(Duration::from_millis(50)).await;

    let drained = tokio::spawn(node.drain());
    while http_request(admin, "GET", "/readyz", "").await.0 != 503 {
        tokio::task::yield_now().await;
    }
    while TcpStream::connect(clients).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!drained.is_finished());
    in_flight.write_all(rest.as_bytes()).await.expect("it still reads");
    let mut answer = String::new();
    in_flight.read_to_string(&mut answer).await.expect("it answers");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(drained.await.expect("no panic"));
}

#[tokio::test]
async fn a_hung_request_does_not_block_shutdown() {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config::dev(DevOptions { rules: None, clients: Some(any), admin: Some(any) });
    let node = Node::start(Config { drain_seconds: 0, ..config }).await.expect("it starts");
    let mut stuck = TcpStream::connect(node.client_addr()).await.expect("it accepts");
    let request = "POST /v1/check HTTP/1.1\r\nhost: node\r\ncontent-type: application/json\r\n\
                   expect: 100-continue\r\ncontent-length: 10\r\n\r\n";
    stuck.write_all(request.as_bytes()).await.expect("it reads");
    // The node asks for the body once the request is in flight.
    let mut interim = [0; 25];
    stuck.read_exact(&mut interim).await.expect("it asks for the body");
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    let log = CapturedLog::capture();
    assert!(!node.drain().await, "cut off, and said to have finished");
    assert!(log.text().contains("cut_off=1"), "{}", log.text());
    let mut rest = Vec::new();
    drop(stuck.read_to_end(&mut rest).await);
    assert!(!rest.starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn a_port_that_is_taken_is_named_with_its_field() {
    let taken = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let addr = taken.local_addr().expect("bound");
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config::dev(DevOptions { rules: None, clients: Some(any), admin: Some(addr) });
    let error = Node::start(config).await.expect_err("taken");
    assert!(matches!(error, StartError::Bind { field: "admin.listen", .. }), "{error}");
}

#[tokio::test]
async fn an_operator_changes_the_rules_of_a_folder() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("d.yaml");
    std::fs::write(&path, "{domain: d, limits: [{name: a, limit: 1/day}]}").expect("written");
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let rules = Some(folder.path().to_owned());
    let config = Config::dev(DevOptions { rules, clients: Some(any), admin: Some(any) });
    let node = Node::start(config).await.expect("it starts");
    let check = r#"{"domain":"d","attributes":{"a":"b"}}"#;
    assert_eq!(http_request(node.client_addr(), "POST", "/v1/check", check).await.0, 200);
    assert_eq!(http_request(node.client_addr(), "POST", "/v1/check", check).await.0, 429);
    let text = "{domain: d, limits: [{name: a, limit: 2/day}]}";
    let (status, answer) = http_request(node.admin_addr(), "PUT", "/v1/rules/d", text).await;
    assert!((200..300).contains(&status), "{answer}");
    assert_eq!(std::fs::read_to_string(&path).expect("there"), text);
    assert_eq!(http_request(node.client_addr(), "POST", "/v1/check", check).await.0, 200);
    assert_eq!(http_request(node.client_addr(), "POST", "/v1/check", check).await.0, 429, "used stays used");

    std::fs::write(&path, "{domain: d, limits: [{name: a, limit: 3/fortnight}]}").expect("written");
    let status = node.reload_rules().await;
    assert_eq!((status.version.0, status.errors.len()), (2, 1));
    assert_eq!(node.rules().version.0, 2);
}

/// Also prints what a decision costs in process, from a checked request to its answer:
/// `cargo test --release -p leasehold-node every_decision_in_process -- --nocapture`
#[tokio::test]
async fn every_decision_in_process_is_taken() {
    use leasehold_front::Decider;
    use leasehold_limit::check::{Attribute, Descriptor, Request, Verdict};
    let text = "domain: d\nlimits:\n  - { name: a, per: [user], limit: 1000000000/second }\n";
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("rules.yaml");
    std::fs::write(&path, text).expect("written");
    let (core, _) = boot::build_standalone_core(
        &Config { rules: Some(path), ..Config::default() },
        StartOptions::default(),
    )
    .expect("valid");
    let users: Vec<_> = (0..10_000).map(|user| format!("user-{user}")).collect();
    let (rounds, allowed) =
        (if option_env!("LEASEHOLD_NIGHTLY").is_none() { 1 } else { 100 }, AtomicUsize::new(0));
    for _ in 0..3 {
        let started = crate::clock::boot();
        for user in users.iter().cycle().take(users.len() * rounds) {
            let attributes = vec![Attribute { name: "user", value: user.as_bytes() }];
            let descriptors = vec![Descriptor { attributes, cost: 1, limit_override: None }];
            let request = Request { domain: "d", descriptors, request_id: None };
            let answer = core.check(&request, None).await.expect("decided");
            allowed.fetch_add(usize::from(answer.verdict == Verdict::Allowed), Relaxed);
        }
        let took = crate::clock::boot().since(started).0;
        println!("{} ns a decision", took / u64::try_from(users.len() * rounds).expect("few"));
    }
    assert_eq!(allowed.load(Relaxed), 3 * users.len() * rounds);
}
