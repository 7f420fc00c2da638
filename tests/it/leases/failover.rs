//! A sidecar fails over to another node while the cluster has a quorum (P5).

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_client::NodeStream;
use leasehold_client::stream::{Address, StreamConfig};
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::Answer;
use leasehold_tests::{Deadline, TestEdge, TestNode};
use serde_json::json;

use super::traffic::send_check;

const RULES: &str = "
domain: shop
limits:
  - { name: lent, per: [lent], limit: 100/second, on_unavailable: deny }
  - { name: exact, per: [exact], limit: 100/second, on_unavailable: deny, lease: never }
";

/// Failover takes two seconds; the rest is a margin for a busy machine.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

fn open_stream(nodes: &[SocketAddr]) -> NodeStream {
    let addresses = nodes.iter().map(|node| Address::Tcp(node.to_string())).collect();
    NodeStream::open(StreamConfig { addresses, region: None, name: String::new(), credentials: None })
}

/// Injects a permanent fault into the sidecar's node, and returns the time until a check of an unleased key is
/// admitted.
async fn measure_failover(attribute: &str, inject_fault: impl FnOnce(&mut TestCluster, usize)) -> Duration {
    let mut cluster = TestCluster::start(Plan { links: true, ..Plan::of_three(RULES) }).await;
    let mut edge = TestEdge::launch(&cluster.all_clients(), "");
    tokio::task::block_in_place(|| {
        edge.wait_until_ready();
        edge.process.wait_for_text("connected to a node", FAILOVER_TIMEOUT);
    });
    let log = edge.process.printed();
    let connected =
        |node: &usize| log.rfind(&format!("connected to a node address=http://{} ", cluster.clients(*node)));
    let node = (0..3).filter(|node| connected(node).is_some()).max_by_key(connected);
    inject_fault(&mut cluster, node.unwrap_or_else(|| panic!("no node in:\n{log}")));

    let (deadline, http) = (Deadline::after(FAILOVER_TIMEOUT), edge.http());
    while !matches!(send_check(&http, attribute, 0).await, Answer::Admitted(_)) {
        assert!(!deadline.passed(), "the sidecar did not fail over:\n{}", edge.process.printed());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    deadline.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_fails_over_from_a_node_without_a_quorum() {
    for attribute in ["lent", "exact"] {
        let took = measure_failover(attribute, |cluster, node| cluster.links().isolate(&[node])).await;
        println!("{attribute}: granted again after {took:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_fails_over_from_a_paused_node() {
    let took = measure_failover("lent", |cluster, node| cluster.pause(node)).await;
    println!("granted again after {took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_connection_does_not_wait_for_a_silent_node_to_time_out() {
    let node = TestNode::start(RULES);
    // The kernel accepts its connections, as it does for a frozen process.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addresses = [silent.local_addr().expect("an address"), node.clients];
    // Each picks its first address at random. A failure would be the silent one's timeout.
    for _ in 0..8 {
        let stream = open_stream(&addresses);
        let mut rules = stream.rules();
        tokio::time::timeout(FAILOVER_TIMEOUT, rules.wait_for(Option::is_some))
            .await
            .expect("in time")
            .expect("rules");
        assert_eq!(stream.counts().failures, 0);
    }
}

/// Three nodes. The first is cut off and has missed the rule `new`.
async fn cluster_with_a_stale_node() -> TestCluster {
    let mut cluster = TestCluster::start(Plan { links: true, ..Plan::of_three(RULES) }).await;
    cluster.links().isolate(&[0]);
    cluster.wait_until_unready(0, "no leader", FAILOVER_TIMEOUT).await;
    let rules = Bytes::from(format!("{RULES}  - {{ name: new, per: [new], limit: blocked }}\n"));
    let (deadline, admin) = (Deadline::after(FAILOVER_TIMEOUT), cluster.admin_http(1));
    while admin.send(Method::PUT, "/v1/rules/shop", &[], rules.clone()).await.status != 200 {
        assert!(!deadline.passed(), "the majority takes no rules");
    }
    cluster
}

async fn enforces_new_rule(edge: &TestEdge) -> bool {
    let check = json!({ "domain": "shop", "attributes": { "new": "a" } });
    edge.http().post("/v1/check", &check).await.json()["matched"][0]["rule"] == "new"
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_without_traffic_leaves_a_node_that_is_not_ready() {
    let cluster = cluster_with_a_stale_node().await;
    // Each picks its first address at random.
    let addresses = [0, 0, 0, 0, 0, 1].map(|node| cluster.clients(node));
    for _ in 0..4 {
        let stream = open_stream(&addresses);
        let mut rules = stream.rules();
        let newest = rules.wait_for(|known| {
            known.as_ref().is_some_and(|known| known.book.domains["shop"].rules.len() == 3)
        });
        tokio::time::timeout(FAILOVER_TIMEOUT, newest).await.expect("in time").expect("rules");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_without_traffic_leaves_a_node_that_is_cut_off_later() {
    let cluster = TestCluster::start(Plan { links: true, ..Plan::of_three(RULES) }).await;
    let stream = open_stream(&cluster.all_clients());
    let node = || {
        let peer = stream.peer()?;
        (0..3).find(|&node| peer.address == Address::Tcp(cluster.clients(node).to_string()))
    };
    let wait_for_node_but = |left| {
        tokio::task::block_in_place(|| {
            Deadline::after(FAILOVER_TIMEOUT).poll(|| node().filter(|&node| Some(node) != left))
        })
    };
    let first = wait_for_node_but(None).expect("a connection");

    cluster.links().isolate(&[first]);

    assert!(wait_for_node_but(Some(first)).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_missed_a_change_does_not_replace_the_rule_cache() {
    let cluster = cluster_with_a_stale_node().await;
    let cache = cluster.folder().join("rules.cache");
    let start = |node| {
        let mut edge = TestEdge::launch(&[cluster.clients(node)], &format!("rules: {{ cache: {cache:?} }}"));
        tokio::task::block_in_place(|| edge.wait_until_ready());
        edge
    };
    let current = start(1);
    let newest = Deadline::after(FAILOVER_TIMEOUT).poll(|| fs::read(&cache).ok()).expect("a cache");
    assert!(enforces_new_rule(&current).await);
    drop(current);

    let mut behind = start(0);
    tokio::task::block_in_place(|| {
        behind.process.wait_for_text("the node's rules are in force", FAILOVER_TIMEOUT)
    });

    assert!(enforces_new_rule(&behind).await);
    assert_eq!(fs::read(&cache).expect("a cache"), newest);
}
