//! Recalls and resets over real connections: a standalone node, a cluster, and a broker in another region.

use leasehold_client::stream::{Address, NodeStream};
use leasehold_client::{Client, Config as ClientConfig, RetryAfter, Upstream};
use leasehold_lease::recall::Notice;
use tokio::time::sleep;

use super::cluster::{ThreeNodes, wait_until_nothing_missing};
use super::edges::{open_sidecar_stream, start_standalone};
use super::*;

const RULES: &str = "{domain: d, limits: [{name: a, per: [user], limit: 100/8760h, on_unavailable: deny}]}";

enum Endpoint {
    Node(SocketAddr),
    Sidecar(Client),
}

impl Endpoint {
    async fn all(nodes: &[&Node]) -> Vec<Self> {
        let mut endpoints = Vec::new();
        for node in nodes {
            let mut config = ClientConfig::new("test", [Address::Tcp(node.client_addr().to_string())]);
            config.authority.patience = Duration::from_secs(30);
            endpoints.push(Self::Sidecar(Client::connect(config).await.expect("it connects")));
            endpoints.push(Self::Node(node.client_addr()));
        }
        endpoints
    }

    /// Whether a request is admitted. A recall that times out on a slow machine says to retry within a second.
    async fn admits(&self, user: &str, cost: u64) -> bool {
        loop {
            let (allowed, retry) = match self {
                Self::Node(addr) => {
                    let body = format!(r#"{{"domain":"d","attributes":{{"user":"{user}"}},"cost":{cost}}}"#);
                    let (status, answer) = http_request(*addr, "POST", "/v1/check", &body).await;
                    (status == 200, status == 429 && answer.contains("retry-after: 1\r"))
                }
                Self::Sidecar(client) => {
                    let answer = client.check("d", &[("user", user)], cost).await.expect("decided");
                    let soon =
                        matches!(answer.retry_after(), Some(RetryAfter::In(wait)) if wait.secs_ceil() == 1);
                    (answer.is_allowed(), soon && !answer.degraded)
                }
            };
            if !retry {
                return allowed;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn a_quota_is_exact_and_a_reset_reaches_everybody(nodes: &[&Node]) {
    let endpoints = Endpoint::all(nodes).await;
    for (request, endpoint) in (0..100).zip(endpoints.iter().cycle()) {
        assert!(endpoint.admits("round-robin", 1).await, "request {request}");
    }
    for endpoint in &endpoints {
        assert!(!endpoint.admits("round-robin", 1).await);
    }
    let target = r#"{"domain":"d","attributes":{"user":"round-robin"}}"#;
    assert_eq!(http_request(nodes[0].client_addr(), "POST", "/v1/reset", target).await.0, 200);
    for endpoint in &endpoints {
        // This gives up long before a cached denial expires.
        wait_until_nothing_missing(async || {
            (!endpoint.admits("round-robin", 1).await).then(|| "still denied".to_owned())
        })
        .await;
    }
    for (index, endpoint) in endpoints.iter().enumerate() {
        let user = format!("moves-{index}");
        for _ in 0..8 {
            assert!(endpoints[0].admits(&user, 1).await);
        }
        assert!(endpoint.admits(&user, 92).await && !endpoints[0].admits(&user, 1).await, "{user}");
    }
}

/// Idle tokens also come back without a recall, so this watches the stream of a holder that returns nothing.
async fn a_recall_reaches_a_holder(holder: &NodeStream, other: &Node) {
    for user in 0..4 {
        let mut notices = holder.notices().expect("a stream has notices");
        let recall = Notice::Recall {
            key: super::edges::take_unreturned_lease(holder, user).await,
            holder: holder.edge(),
        };
        let (endpoint, user) = (Endpoint::Node(other.client_addr()), user.to_string());
        tokio::select! {
            () = async { while notices.recv().await.expect("the stream is open") != recall {} } => {}
            admitted = endpoint.admits(&user, 100) => panic!("decided without a recall: {admitted}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_node_with_a_sidecar_refuses_no_legal_caller() {
    let (node, _rules) = start_standalone(RULES).await;
    a_quota_is_exact_and_a_reset_reaches_everybody(&[&node]).await;
    a_recall_reaches_a_holder(&open_sidecar_stream(&[&node]), &node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_refuses_no_legal_caller_with_or_without_brokers() {
    for regions in [["", "", ""], ["eu", "us", "us"]] {
        let three = ThreeNodes::start_with(RULES, |node_index, cluster| {
            regions[node_index].clone_into(&mut cluster.region)
        })
        .await;
        let nodes: Vec<_> = three.nodes.iter().flatten().collect();
        a_quota_is_exact_and_a_reset_reaches_everybody(&nodes).await;
        a_recall_reaches_a_holder(&open_sidecar_stream(&nodes[..1]), nodes[1]).await;
        three.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_node_waits_for_a_recall_only_within_the_callers_timeout() {
    let (node, _rules) = start_standalone(RULES).await;
    let holder = open_sidecar_stream(&[&node]);
    super::edges::take_unreturned_lease(&holder, 0).await;
    let body = r#"{"domain":"d","attributes":{"user":"0"},"cost":100}"#;
    let check = |headers| http_request_with(node.client_addr(), ("POST", "/v1/check"), headers, body);
    tokio::select! {
        biased;
        _ = check("") => panic!("it waited as long as a caller without a timeout"),
        (status, answer) = async {
            sleep(Duration::from_millis(50)).await;
            check("x-request-timeout-ms: 100\r\n").await
        } => assert!(matches!(status, 429 | 503), "{answer}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_node_decides_a_batch_in_order_during_a_recall() {
    let (node, _rules) = start_standalone(RULES).await;
    let endpoints = Endpoint::all(&[&node]).await;
    for user in ["a", "b", "c"] {
        for _ in 0..8 {
            assert!(endpoints[0].admits(user, 1).await);
        }
        let check = |cost| serde_json::json!({ "domain": "d", "attributes": { "user": user }, "cost": cost });
        let body = serde_json::json!({ "checks": [check(92), check(1)] }).to_string();
        let answer = http_request(node.client_addr(), "POST", "/v1/check", &body).await.1;
        let answer: serde_json::Value =
            serde_json::from_str(&answer[answer.find('{').expect("a body")..]).expect("JSON");
        // A recall that times out on a slow machine says to retry within a second.
        if answer["results"][0]["retry_after_ms"].as_u64().is_none_or(|ms| ms > 1_000) {
            return assert_eq!([0, 1].map(|item| answer["results"][item]["status"].clone()), [200, 429]);
        }
    }
    panic!("no recall ended in time");
}
