//! Envoy's `quota_mode`: a `CHECK` before the request, and a `CONSUME` after it.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_tests::cluster::Plan;
use leasehold_tests::{Deadline, Http, TestCluster, TestEdge, TestNode};
use serde_json::{Value, json};

use super::{Service, per_user};

const NATIVE: &str = "
domain: edge
limits:
  - { name: bucket, when: { kind: bucket }, per: [user], limit: 10/10000h }
  - { name: log, when: { kind: log }, per: [user], limit: 10/10000h, algorithm: sliding_log }
  - { name: paid, when: { kind: paid }, per: [user], limit: 10/10000h, post_paid: true }
  - { name: queue, when: { kind: queue }, per: [user], limit: 1/min, algorithm: shaper, queue: 20 }
  - { name: hot, when: { kind: hot }, per: [user], limit: 100000/10000h }
  - { name: slots, per: [user], concurrency: 1 }
";

async fn send(server: SocketAddr, mode: &str, kind: &str, hits: u32) -> (u16, Value) {
    let mut entries = vec![json!({ "key": "user", "value": kind })];
    entries.extend((kind != "file").then(|| json!({ "key": "kind", "value": kind })));
    let body = json!({ "domain": "edge", "quotaMode": mode, "hitsAddend": hits, "descriptors": [{ "entries": entries }] });
    let reply = Http::new(server).post("/json", &body).await;
    assert_eq!(reply.json()["quotaMode"], mode, "{}", reply.text());
    (reply.status.as_u16(), reply.json()["statuses"][0].clone())
}

/// Runs against a limit of 10.
async fn check_two_steps(server: SocketAddr, kind: &str) {
    let check = async |hits| send(server, "CHECK", kind, hits).await.0;
    for _ in 0..3 {
        assert_eq!(check(10).await, 200, "{kind}");
    }
    send(server, "CONSUME", kind, 7).await;
    assert_eq!((check(3).await, check(4).await), (200, if kind == "paid" { 200 } else { 429 }), "{kind}");
    send(server, "CONSUME", kind, 1).await;
    assert_eq!((check(2).await, check(3).await), (200, if kind == "paid" { 200 } else { 429 }), "{kind}");
    // These hits do not fit, and still count.
    send(server, "CONSUME", kind, 5).await;
    assert_eq!(check(1).await, 429, "{kind}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_native_rules_a_check_charges_nothing_and_usage_always_counts() {
    let cluster = TestCluster::start(Plan::of_three(NATIVE)).await;
    let edge = TestEdge::start(cluster.clients(0));
    send(edge.clients, "CONSUME", "bucket", 7).await;
    let (_, refused) = send(cluster.clients(1), "CHECK", "bucket", 5).await;
    let seconds: u64 = refused["durationUntilReset"].as_str().unwrap().trim_end_matches('s').parse().unwrap();
    assert_eq!(
        (seconds.div_ceil(3_600), &refused["limitRemaining"]),
        (2_000, &json!(3)),
        "two tokens refill"
    );
    check_two_steps(edge.clients, "log").await;
    check_two_steps(cluster.clients(2), "paid").await;

    send(edge.clients, "CONSUME", "queue", 10).await;
    assert_eq!(send(edge.clients, "CHECK", "queue", 1).await.0, 429, "its turn is beyond the timeout");
    for _ in 0..400 {
        send(edge.clients, "CHECK_AND_CONSUME", "hot", 1).await;
    }
    send(edge.clients, "CONSUME", "hot", 95_000).await;
    assert_eq!(send(edge.clients, "CHECK", "hot", 50_000).await.0, 429, "a lease's estimate is outdated");
}

#[tokio::test]
async fn only_the_check_counts_as_a_decision() {
    let node = TestNode::start(NATIVE);
    for (mode, hits) in [("CHECK", 7), ("CONSUME", 7), ("CHECK", 5), ("CHECK", 5)] {
        send(node.clients, mode, "bucket", hits).await;
    }
    let page = node.admin_http().get("/metrics").await.text();
    let count = |decision| {
        let labels = format!(r#"rule="bucket",decision="{decision}",source="owner""#);
        page.lines().find(|line| line.contains(&labels)).and_then(|line| line.rsplit(' ').next())
    };
    assert_eq!([count("allowed"), count("over_limit")], [Some("1"), Some("2")], "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_an_outage_consumed_hits_use_up_the_fallback() {
    let rules = "
domain: edge
limits:
  - { name: own, when: { kind: own }, limit: 20/s, on_unavailable: local, local_share: 0.5, edges: 1 }
  - { name: effort, when: { kind: effort }, limit: 10/10000h, on_unavailable: best_effort }
";
    let mut node = TestNode::start(rules);
    let edge = TestEdge::start(node.clients);
    // This also gets the sidecar a fallback slot, whose share then fills.
    send(edge.clients, "CONSUME", "own", 1).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    node.process.kill();
    let deadline = Deadline::after(Duration::from_secs(20));
    while edge.admin_http().get("/v1/status").await.json()["degraded"].is_null()
        || send(edge.clients, "CHECK", "own", 4).await.0 != 200
    {
        assert!(!deadline.passed(), "the fallback share admits nothing");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    check_two_steps(edge.clients, "effort").await;
    // The share of 10 takes 0.9 s to refill 9 tokens.
    while send(edge.clients, "CHECK", "own", 9).await.0 != 200 {
        assert!(!deadline.passed(), "the share does not fill");
    }
    while send(edge.clients, "CHECK", "own", 9).await.0 == 200 {
        assert!(!deadline.passed(), "the share is never used up");
        send(edge.clients, "CONSUME", "own", 50).await;
    }
}

#[tokio::test]
async fn a_ratelimit_file_counts_the_hits_of_the_second_step() {
    let service = Service::start(&[&per_user(10)], &[]);
    check_two_steps(service.http, "file").await;
    let page = Http::new(service.metrics).get("/metrics").await;
    assert_eq!(page.metric(r#"ratelimit_service_rate_limit_total_hits{domain="edge",key1="user"}"#), 13);
    let refund = json!({ "entries": [{ "key": "user", "value": "file" }], "isNegativeHits": true });
    for (mode, field) in [("CHECK", "is_negative_hits"), ("LATER", "quotaMode")] {
        let body = json!({ "domain": "edge", "quotaMode": mode, "descriptors": [refund] });
        let reply = Http::new(service.http).post("/json", &body).await;
        assert!(reply.status == 400 && reply.text().contains(field), "{}", reply.text());
    }
}
