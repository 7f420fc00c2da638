//! Exact limits, multi-shard requests, idempotent retries and deadlines, through any node and protocol.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_tests::Reply;
use leasehold_tests::clock::Deadline;
use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::grpc::without_client_timeouts;
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::limiter_client::LimiterClient;
use serde_json::{Value, json};

use super::{SETTLES_WITHIN, busy_shard, remaining};
use crate::clients::{Client, PROTOCOLS, admitted};

/// `wide` and `narrow` let one request match counters on two shards. Only `leased` allows leases, so the other rules
/// can be counted exactly.
const RULES: &str = "
domain: shop
limits:
  - { name: ten, per: [ten], limit: 10/8760h, algorithm: fixed_window, on_unavailable: deny, lease: never }
  - { name: wide, per: [wide], limit: 1000/8760h, algorithm: fixed_window, on_unavailable: deny, lease: never }
  - { name: narrow, per: [narrow], limit: 3/8760h, algorithm: fixed_window, on_unavailable: deny, lease: never }
  - { name: open, per: [open], limit: 10/8760h, algorithm: fixed_window, on_unavailable: allow, lease: never }
  - { name: leased, per: [leased], limit: 500/8760h, algorithm: fixed_window, on_unavailable: deny }
";

/// Enough counter pairs that some span two shards.
const PAIRS: usize = 8;

/// The timeout for rolling back a denied multi-shard request.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(10);

async fn start(shards: u32) -> TestCluster {
    TestCluster::start(Plan { shards: Some(shards), ..Plan::of_three(RULES) }).await
}

/// A client of every node over every protocol.
async fn connect(cluster: &TestCluster) -> Vec<Client> {
    let mut clients = Vec::new();
    for protocol in PROTOCOLS {
        for node in cluster.all_clients() {
            clients.push(Client::connect(protocol, node).await);
        }
    }
    clients
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_100_concurrent_checks_through_three_nodes_on_a_limit_of_10_exactly_10_are_admitted() {
    let cluster = start(8).await;
    let clients = connect(&cluster).await;
    for round in 0..20 {
        let value = format!("user-{round}");
        assert_eq!(admitted(&clients, "shop", &["ten"], &value, 100).await, 10, "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_checks_through_three_nodes_that_hold_leases_admit_all_of_a_limit_and_no_more() {
    let cluster = start(8).await;
    let clients = connect(&cluster).await;
    for value in ["a", "b"] {
        let (mut all, deadline) = (0, Deadline::after(SETTLES_WITHIN));
        while all < 500 {
            all += admitted(&clients, "shop", &["leased"], value, 200).await;
            assert!(all <= 500, "{all} of 500 were admitted");
            // Give the nodes time to return idle leases.
            tokio::time::sleep(Duration::from_millis(200)).await;
            assert!(!deadline.passed(), "{all} of 500 were admitted");
        }
        assert_eq!(admitted(&clients, "shop", &["leased"], value, 50).await, 0);
    }
}

/// The key count of each shard.
fn keys(status: &Status) -> Option<Vec<u64>> {
    status.shards.iter().map(|shard| shard.group.keys).collect()
}

/// Waits until every node reports `tokens` remaining.
async fn wait_until_left(cluster: &TestCluster, attribute: &str, value: &str, tokens: u64) {
    let deadline = Deadline::after(ROLLBACK_TIMEOUT);
    for node in cluster.running() {
        loop {
            let left = remaining(cluster, node, attribute, value).await;
            if left == tokens {
                break;
            }
            assert!(!deadline.passed(), "{left} tokens remain for {attribute} {value}, not {tokens}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_under_two_limits_on_two_shards_is_charged_to_both_or_to_none() {
    let cluster = start(8).await;
    let clients = connect(&cluster).await;
    let mut cross_shard_pairs = 0;
    for pair in 0..PAIRS {
        let value = format!("pair-{pair}");
        let before = cluster.wait_for("every shard reports its key count", SETTLES_WITHIN, keys).await;
        assert_eq!(admitted(&clients, "shop", &["wide", "narrow"], &value, 30).await, 3, "{value}");
        // The 27 denied requests must leave no charge on `wide`.
        wait_until_left(&cluster, "wide", &value, 997).await;
        wait_until_left(&cluster, "narrow", &value, 0).await;
        let after = cluster.wait_for("every shard reports its key count", SETTLES_WITHIN, keys).await;
        let grown = before.iter().zip(&after).filter(|(before, after)| before != after).count();
        assert!((1..=2).contains(&grown), "{before:?} {after:?}");
        cross_shard_pairs += usize::from(grown == 2);
    }
    assert!(cross_shard_pairs > 0, "no pair was on two shards: nothing was tested");
}

/// Sends one check of `ten` with a request id and a timeout.
async fn try_take(cluster: &TestCluster, node: usize, value: &str, id: &str, within_ms: u32) -> Reply {
    let body = json!({ "domain": "shop", "attributes": { "ten": value }, "request_id": id });
    let within = within_ms.to_string();
    let headers = [("content-type", "application/json"), ("x-request-timeout-ms", within.as_str())];
    cluster.http(node).send(Method::POST, "/v1/check", &headers, Bytes::from(body.to_string())).await
}

/// Retries until the owner decides. Returns the response's `allowed` and `remaining`.
async fn take(cluster: &TestCluster, node: usize, value: &str, id: &str) -> (Value, Value) {
    let deadline = Deadline::after(SETTLES_WITHIN);
    loop {
        let reply = try_take(cluster, node, value, id, 1_000).await;
        let answer = if [200, 429].contains(&reply.status.as_u16()) { reply.json() } else { Value::Null };
        if answer["degraded"] == json!(false) {
            return (answer["allowed"].clone(), answer["matched"][0]["remaining"].clone());
        }
        assert!(!deadline.passed(), "{}: {}", reply.status, reply.text());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_through_another_node_after_the_leader_was_killed_gets_the_same_answer_and_is_charged_once() {
    let mut cluster = start(8).await;
    let mut first = Vec::new();
    for number in 0..12 {
        first.push(take(&cluster, number % 3, "a", &format!("id-{number}")).await);
    }
    assert_eq!(first[9], (json!(true), json!(0)));
    assert_eq!(first[10], (json!(false), json!(0)));
    let shard = cluster.wait_for("a shard has the counter", SETTLES_WITHIN, busy_shard).await;
    let leader = cluster.wait_for_leader_of(shard, SETTLES_WITHIN).await;
    cluster.kill(leader);
    let others = cluster.running();
    for (number, answer) in first.iter().enumerate() {
        // Retry through a different node than the first attempt.
        let node = if number % 3 == others[0] { others[1] } else { others[0] };
        assert_eq!(take(&cluster, node, "a", &format!("id-{number}")).await, *answer, "id-{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_lost_with_its_leader_is_charged_once_when_retried() {
    let mut cluster = start(1).await;
    for round in 0..3 {
        cluster.wait_for_leaders(SETTLES_WITHIN).await;
        let leader = cluster.wait_for_leader_of(0, SETTLES_WITHIN).await;
        let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
        cluster.pause(leader);
        let (value, id) = (format!("v{round}"), format!("id-{round}"));
        let unanswered = try_take(&cluster, others[0], &value, &id, 100).await;
        assert!(unanswered.status.is_server_error(), "{}: {}", unanswered.status, unanswered.text());
        cluster.kill(leader);
        assert_eq!(take(&cluster, others[1], &value, &id).await, (json!(true), json!(9)));
        cluster.restart(leader);
        cluster.wait_until_ready(leader).await;
        wait_until_left(&cluster, "ten", &value, 9).await;
    }
}

/// One check over gRPC with a deadline of 20 ms in its metadata, which the client itself doesn't enforce.
async fn check_within_20_ms(cluster: &TestCluster, node: usize, attribute: &str) -> v1::CheckResponse {
    let origin = format!("http://{}", cluster.clients(node)).parse().expect("a valid URL");
    let attribute = v1::Attribute { name: attribute.to_owned(), value: Bytes::from_static(b"a") };
    let mut request = tonic::Request::new(v1::CheckRequest {
        domain: "shop".to_owned(),
        attributes: vec![attribute],
        ..Default::default()
    });
    request.set_timeout(Duration::from_millis(20));
    let answer = LimiterClient::with_origin(without_client_timeouts(), origin).check(request).await;
    answer.expect("the failure mode returns a response, not an error").into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_on_a_paused_leader_applies_the_failure_mode_and_is_counted() {
    let mut cluster = start(1).await;
    cluster.wait_for_leaders(SETTLES_WITHIN).await;
    let leader = cluster.wait_for_leader_of(0, SETTLES_WITHIN).await;
    let follower = (leader + 1) % 3;
    cluster.pause(leader);
    let open = check_within_20_ms(&cluster, follower, "open").await;
    let closed = check_within_20_ms(&cluster, follower, "ten").await;
    cluster.resume(leader);
    assert_eq!((open.verdict(), open.degraded), (v1::Verdict::Allowed, true));
    assert_eq!((closed.verdict(), closed.degraded), (v1::Verdict::Unavailable, true));
    let metrics = cluster.admin_http(follower).get("/metrics").await.text();
    for (rule, mode) in [("open", "allow"), ("ten", "deny")] {
        let series = format!("leasehold_degraded_total{{domain=\"shop\",rule=\"{rule}\",mode=\"{mode}\"}} 1");
        assert!(metrics.contains(&series), "no {series} in {metrics}");
    }
}
