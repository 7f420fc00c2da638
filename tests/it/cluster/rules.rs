//! Rule changes made through any node reach all nodes atomically and in order.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::{Deadline, Http, TestEdge};
use serde_json::json;

use super::{SETTLES_WITHIN, start_three_nodes, take};

async fn put(cluster: &TestCluster, node: usize, limit: u32, expected: Option<u64>) -> (u16, String) {
    let text = format!(
        "domain: shop\nlimits:\n  - {{ name: ten, per: [ten], limit: {limit}/8760h, algorithm: fixed_window, lease: never }}\n"
    );
    let expected = expected.map(|version| format!("\"{version}\""));
    let headers: Vec<_> = expected.iter().map(|expected| ("if-match", expected.as_str())).collect();
    let reply =
        cluster.admin_http(node).send(Method::PUT, "/v1/rules/shop", &headers, Bytes::from(text)).await;
    (reply.status.as_u16(), reply.text())
}

async fn wait_for_version(cluster: &TestCluster, version: u64) {
    let everywhere = |status: &Status| {
        let follows = |member: &leasehold_tests::cluster::Member| member.rules_version == Some(version);
        (status.rules_version == version && status.members.iter().all(follows)).then_some(())
    };
    cluster.wait_for("every node follows the rules", SETTLES_WITHIN, everywhere).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_changes_reach_every_node_and_preserve_usage() {
    let mut cluster = start_three_nodes().await;
    for turn in 0..8 {
        assert!(take(&cluster, turn % 3, "ten", "a").await);
    }
    let version = cluster.status().await.expect("the cluster reports its status").rules_version;
    for (step, limit) in (1..).zip([12, 9, 15]) {
        let (status, text) = put(&cluster, usize::try_from(step % 3).expect("small"), limit, None).await;
        assert_eq!(status, 200, "{text}");
        wait_for_version(&cluster, version + step).await;
    }
    // The limit is now 15, and eight tokens are still used.
    let mut admitted = 0;
    for turn in 0..12 {
        admitted += u32::from(take(&cluster, turn % 3, "ten", "a").await);
    }
    assert_eq!(admitted, 7);
    let (status, text) = put(&cluster, 0, 20, Some(version)).await;
    assert_eq!(status, 412, "a stale If-Match must fail: {text}");
    let (status, text) = put(&cluster, 1, 20, Some(version + 3)).await;
    assert_eq!(status, 200, "{text}");
    // The rules survive a crash of all nodes.
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    wait_for_version(&cluster, version + 4).await;
    assert!(take(&cluster, 2, "ten", "a").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_and_sidecars_repeat_the_first_answer_after_a_rule_is_added() {
    let one_rule =
        "domain: shop\nlimits:\n  - { name: daily, per: [user], limit: 10/8760h, algorithm: fixed_window }\n";
    let cluster = TestCluster::start(Plan::of_three(one_rule)).await;
    let edge = TestEdge::start(cluster.all_clients()[0]);
    let check = async |server: Http, cost: u64, id: Option<&str>| {
        let body = json!({ "domain": "shop", "attributes": { "user": "a" }, "cost": cost, "request_id": id });
        let reply = server.post("/v1/check", &body).await;
        let body = reply.json();
        let rules = body["matched"].as_array().into_iter().flatten();
        (reply.status.as_u16(), rules.filter_map(|rule| rule["remaining"].as_u64()).collect::<Vec<_>>())
    };
    assert_eq!(check(cluster.http(0), 3, Some("first")).await, (200, vec![7]));

    let two_rules = format!("{one_rule}  - {{ name: added, per: [user], limit: 50/hour }}\n");
    let put = cluster.admin_http(0).send(Method::PUT, "/v1/rules/shop", &[], Bytes::from(two_rules)).await;
    assert_eq!(put.status, 200, "{}", put.text());

    for server in [cluster.http(1), edge.http()] {
        let deadline = Deadline::after(SETTLES_WITHIN);
        while check(server.clone(), 0, None).await != (200, vec![7, 50]) {
            assert!(!deadline.passed(), "the new rule has not arrived");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(check(server.clone(), 3, Some("first")).await, (200, vec![7]));
        assert_eq!(check(server.clone(), 4, Some("first")).await.0, 422);
        assert_eq!(check(server, 0, None).await, (200, vec![7, 50]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_replays_its_log_decides_nothing_under_older_rules() {
    let mut cluster = start_three_nodes().await;
    for limit in 1..=200 {
        let (status, text) = put(&cluster, 1, limit, None).await;
        assert_eq!(status, 200, "{text}");
    }
    let version = cluster.status_from(1).await.expect("the cluster reports its status").rules_version;
    wait_for_version(&cluster, version).await;
    cluster.kill(0);

    cluster.restart(0);

    let (deadline, body) =
        (Deadline::after(SETTLES_WITHIN), json!({ "domain": "other", "attributes": { "a": "b" } }));
    let first_answer = loop {
        let headers = [("content-type", "application/json")];
        let reply =
            cluster.http(0).try_send(Method::POST, "/v1/check", &headers, body.to_string().into()).await;
        if let Some(reply) = reply.ok().filter(|reply| reply.status == 200) {
            break reply.json();
        }
        assert!(!deadline.passed(), "the node does not answer:\n{}", cluster.printed(0));
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    assert_eq!(first_answer["rules_version"], version);
}
