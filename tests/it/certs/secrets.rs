//! No secret appears in TRACE logs or in responses of the admin API.

use http_body_util::BodyExt as _;
use leasehold_tests::TestEdge;
use serde_json::json;
use tonic::body::Body;
use tonic::client::GrpcService as _;

use super::leases::LeaseStream;
use super::*;

/// The domain's key secret, as a sidecar receives it.
async fn domain_secret(node: &TlsNode) -> Vec<u8> {
    let (_stream, rules) = LeaseStream::open(node, ClientCert::Valid(EDGE)).await;
    rules.domains[0].secret.to_vec()
}

/// Admin endpoints. A node must serve all of them.
const PAGES: [&str; 11] = [
    "/metrics",
    "/v1/status",
    "/v1/rules",
    "/v1/overview",
    "/v1/traffic",
    "/v1/regions",
    "/v1/cluster",
    "/v1/audit",
    "/v1/events",
    "/v1/leases",
    "/v1/keys/top",
];

/// All pages of the node, as an admin sees them.
async fn pages(node: &TlsNode) -> String {
    let mut channel = node
        .certs
        .channel(node.cluster.admin(0), ClientCert::Valid(ADMIN))
        .await
        .expect("an admin can connect");
    let mut all = String::new();
    for page in PAGES {
        let request = http::Request::get(page).body(Body::empty()).expect("a request");
        std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("the connection holds");
        let response = channel.call(request).await.expect("an answer");
        assert_eq!(response.status(), 200, "{page}");
        let body = response.into_body().collect().await.expect("the page is whole").to_bytes();
        all.push_str(&String::from_utf8_lossy(&body));
    }
    all
}

/// A sidecar's admin responses and log, after one check.
async fn edge(node: &TlsNode) -> String {
    let config = format!("{}log: {{ level: trace }}\n", node.certs.section(EDGE));
    let mut edge = TestEdge::launch_over_tls(&[node.cluster.clients(0)], &config);
    edge.wait_until_ready();
    let check_body = json!({ "domain": "shop", "request_id": "order 17", "attributes": { "user": "bob" } });
    assert_eq!(edge.http().post("/v1/check", &check_body).await.status, 200);
    let mut all = String::new();
    for page in PAGES {
        all.push_str(&edge.admin_http().get(page).await.text());
    }
    all.push_str(&edge.process.printed());
    assert!(all.contains("leasehold_decisions_total") && all.contains("TRACE"), "{all}");
    all
}

/// The base64 lines of a PEM file.
fn pem_lines(node: &TlsNode, name: &str) -> Vec<String> {
    let text = std::fs::read_to_string(node.certs.folder().join(name)).expect("the key file exists");
    text.lines().filter(|line| !line.starts_with('-')).map(str::to_owned).collect()
}

/// The forms in which bytes could leak into a log: hex, a `Debug` list and escaped ASCII.
fn encodings(bytes: &[u8]) -> [String; 3] {
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let list: Vec<_> = bytes.iter().take(8).map(ToString::to_string).collect();
    let escaped: String = bytes.iter().take(8).map(|byte| byte.escape_ascii().to_string()).collect();
    [hex, list.join(", "), escaped]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_logs_and_admin_responses_contain_no_secrets() {
    let node = TlsNode::start("log: { level: 'trace,openraft=trace,chitchat=trace' }\n").await;
    let (key, wrong) = (node.key.key.clone(), format!("{}-not", node.key.key));
    assert_eq!(node.check(ClientCert::Absent, "shop", Some(&key)).await, Some(Code::Ok));
    assert_eq!(node.check(ClientCert::Absent, "shop", Some(&wrong)).await, Some(Code::Unauthenticated));
    assert!(node.admin_calls(ClientCert::Valid(ADMIN)).await.is_some());
    assert!(node.admin_calls(ClientCert::Expired(ADMIN)).await.is_none());
    let domain_secret = domain_secret(&node).await;
    assert_eq!(domain_secret.len(), 16);
    let edge = edge(&node).await;
    let pages = pages(&node).await;
    // Trigger two logged reloads: a valid one, and one with the private key in the certificate file.
    let _ = node.certs.section(NODE);
    tokio::time::sleep(Duration::from_secs(4)).await;
    let private = std::fs::read_to_string(node.certs.folder().join("leasehold---test-node-n.key"))
        .expect("the key file exists");
    node.certs.write("leasehold---test-node-n.pem", &private);
    tokio::time::sleep(Duration::from_secs(4)).await;

    let log = node.cluster.printed(0);
    assert!(log.contains("TRACE") && log.contains("stays in use"), "{log}");
    let mut secrets = pem_lines(&node, "leasehold---test-node-n.key");
    secrets.extend(pem_lines(&node, "leasehold---test-edge-gateway-domain-shop.key"));
    secrets.extend([
        key.clone(),
        // A key is `lhk_ID_SECRET`, and its secret can contain `_`.
        key.splitn(3, '_').nth(2).expect("a secret").to_owned(),
        node.key.record.sha256.clone(),
    ]);
    secrets.extend(encodings(&domain_secret));
    // The test cluster's gossip key.
    secrets.extend(encodings(&[0x5a; 32]));
    for secret in secrets {
        for (source, text) in
            [("the node's log", &log), ("the node's admin API", &pages), ("the edge", &edge)]
        {
            assert!(!text.contains(&secret), "{source} holds {secret:?}");
        }
    }
}
