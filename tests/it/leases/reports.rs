//! Usage that is reported to a sidecar during a short outage is recorded once, unless its caller is left to send it again.

use std::time::Duration;

use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::grpc::without_client_timeouts;
use leasehold_tests::machine::speed_goal;
use leasehold_tests::{Deadline, Http, TestNode, Timeline};
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use leasehold_wire::proto::envoy::service::ratelimit::v3::RateLimitRequest;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_client::RateLimitServiceClient;
use serde_json::json;

use super::fleet::Fleet;

const RULES: &str = "
domain: llm
limits:
  - { name: open, per: [open], limit: 9000/year, algorithm: sliding_log, post_paid: true }
  - { name: closed, per: [closed], limit: 9000/year, algorithm: sliding_log, post_paid: true, on_unavailable: deny }
  - { name: own, per: [own], limit: 9000/year, algorithm: sliding_log, post_paid: true, on_unavailable: best_effort }
";

async fn report_as_envoy(fleet: &Fleet, rule: &str, cost: u32) {
    let entries = vec![Entry { key: rule.into(), value: "a".into() }];
    let descriptors = vec![RateLimitDescriptor { entries, ..RateLimitDescriptor::default() }];
    let mut request =
        tonic::Request::new(RateLimitRequest { domain: "llm".into(), descriptors, hits_addend: cost });
    let (timeout, timer) = (Duration::from_millis(500), Timeline::start());
    request.set_timeout(timeout);
    let origin = format!("http://{}", fleet.address(0)).parse().expect("an address");
    let mut envoy = RateLimitServiceClient::with_origin(without_client_timeouts(), origin);
    let answer = tokio::time::timeout(Duration::from_secs(3), envoy.should_rate_limit(request)).await;
    answer.expect("the sidecar does not wait out the outage").expect("an answer");
    let took = timer.elapsed();
    speed_goal(took < timeout, &format!("a report was answered after {took:?}"));
}

async fn report(fleet: &Fleet, rule: &str, cost: u64, id: Option<&str>) -> u16 {
    let body = json!({ "domain": "llm", "attributes": { rule: "a" }, "cost": cost, "request_id": id });
    fleet.http(0).post("/v1/report", &body).await.status.as_u16()
}

async fn used(http: &Http) -> Vec<u64> {
    let body = json!({ "domain": "llm", "attributes": { "open": "a", "closed": "a", "own": "a" } });
    let usage = http.post("/v1/usage", &body).await.json();
    usage["usage"].as_array().into_iter().flatten().filter_map(|rule| rule["used"].as_u64()).collect()
}

async fn wait_for_usage<const N: usize>(http: &Http, expected: [u64; N]) {
    let deadline = Deadline::after(Duration::from_secs(20));
    while used(http).await != expected {
        assert!(!deadline.passed(), "{:?}", used(http).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn wait_until_disconnected(fleet: &Fleet) {
    let deadline = Deadline::after(Duration::from_secs(10));
    while fleet.degraded(0).await.is_none() {
        assert!(!deadline.passed(), "the sidecar did not detect the outage");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_delivers_reports_after_a_partition() {
    let node = TestNode::start(RULES);
    let fleet = Fleet::start(&[node.clients], 1).await;
    fleet.cut_off(0);
    report_as_envoy(&fleet, "open", 2).await;
    wait_until_disconnected(&fleet).await;
    report_as_envoy(&fleet, "closed", 30).await;
    assert_eq!(report(&fleet, "own", 400, None).await, 200);
    for _ in 0..2 {
        assert_eq!(report(&fleet, "open", 10, Some("retried")).await, 503);
        // A caller without an id cannot have its retries recognised.
        assert_eq!(report(&fleet, "open", 1_000, None).await, 503);
        let both = json!({ "domain": "llm", "attributes": { "open": "a", "own": "a" }, "cost": 1_000 });
        assert_eq!(fleet.http(0).post("/v1/report", &both).await.status, 503);
    }
    fleet.heal();
    fleet.wait_until_none_is_degraded().await;

    // It is sent after all the others.
    assert_eq!(report(&fleet, "own", 1, None).await, 200);
    wait_for_usage(&node.http(), [12, 30, 401]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_keeps_reports_until_a_restarted_node_can_take_them() {
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let fleet = Fleet::start(&[cluster.clients(0)], 1).await;
    (0..3).for_each(|node| cluster.kill(node));
    wait_until_disconnected(&fleet).await;
    report_as_envoy(&fleet, "open", 2).await;

    // Alone, it accepts the sidecar but does not finish starting.
    cluster.restart(0);
    fleet.wait_until_none_is_degraded().await;
    report_as_envoy(&fleet, "closed", 30).await;
    assert_eq!(report(&fleet, "own", 400, None).await, 200);
    (1..3).for_each(|node| cluster.restart(node));

    wait_for_usage(&cluster.http(0), [2, 30, 400]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_keeps_usage_that_shares_a_call_with_a_check() {
    let checks = "  - { name: plain, per: [open], limit: 9000/year }\n  - { name: strict, per: [closed], limit: 9000/year, on_unavailable: deny }";
    let node = TestNode::start(&format!("{RULES}{checks}"));
    let fleet = Fleet::start(&[node.clients], 1).await;
    fleet.cut_off(0);
    wait_until_disconnected(&fleet).await;
    report_as_envoy(&fleet, "open", 2).await;
    report_as_envoy(&fleet, "closed", 30).await;
    fleet.heal();

    wait_for_usage(&node.http(), [2, 30, 0, 0, 0]).await;
}
