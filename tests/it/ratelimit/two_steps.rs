//! Envoy's `quota_mode`: a `CHECK` before the request, and a `CONSUME` after it.

use std::net::SocketAddr;

use leasehold_tests::cluster::Plan;
use leasehold_tests::{Http, TestCluster, TestEdge};
use serde_json::{Value, json};

use super::{Service, per_user};

const NATIVE: &str = "
domain: edge
limits:
  - { name: bucket, when: { kind: bucket }, per: [user], limit: 10/10000h }
  - { name: log, when: { kind: log }, per: [user], limit: 10/10000h, algorithm: sliding_log }
  - { name: paid, when: { kind: paid }, per: [user], limit: 10/10000h, post_paid: true }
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
