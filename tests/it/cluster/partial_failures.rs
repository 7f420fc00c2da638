//! Nodes that keep running with a fault: a log that lost writes, a CPU quota, no room for keys.

use std::fs;
use std::time::Duration;

use leasehold_tests::TestEdge;
use leasehold_tests::cluster::{Plan, TestCluster};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{RULES, SETTLES_WITHIN, assert_replicas_become_equal, remaining, start_three_nodes, take};

/// Waits until `leasehold health` prints all these texts at a node. One run lacks the warnings of a node that answers late.
pub(super) async fn wait_for_health(cluster: &TestCluster, node: usize, texts: &[&str]) {
    let began = Instant::now();
    loop {
        let output = cluster.run_cli(node, &["health"]).stdout;
        let health = String::from_utf8_lossy(&output).split_whitespace().collect::<Vec<_>>().join(" ");
        if texts.iter().all(|text| health.contains(text)) {
            return;
        }
        assert!(began.elapsed() < SETTLES_WITHIN, "{texts:?} in {health}");
        sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_half_of_its_log_waits_for_the_intact_copy_and_no_charge_is_lost() {
    let mut cluster = start_three_nodes().await;
    cluster.kill(2);
    cluster.wait_for_leaders(SETTLES_WITHIN).await;
    for turn in 0..200 {
        assert!(take(&cluster, turn % 2, "ten", &(turn % 20).to_string()).await);
    }
    cluster.kill(0);
    cluster.kill(1);
    let segment = cluster.data(0).join("log/0000000000000001.seg");
    let bytes = fs::read(&segment).unwrap();
    fs::write(segment, &bytes[..bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2]).unwrap();
    cluster.restart(0);
    cluster.restart(2);
    cluster.wait_until_unready(0, "has lost data", SETTLES_WITHIN).await;
    cluster.restart(1);
    cluster.wait_until_all_ready().await;
    for key in 0..20 {
        assert_eq!(remaining(&cluster, key % 3, "ten", &key.to_string()).await, 0, "key {key}");
    }
    assert_replicas_become_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_node_gives_up_leadership_and_is_reported_as_slow() {
    let mut cluster = start_three_nodes().await;
    let (slow, began) = (cluster.wait_for_leader_of(0, SETTLES_WITHIN).await, Instant::now());
    loop {
        for _ in 0..10 {
            sleep(Duration::from_millis(20)).await;
            cluster.pause(slow);
            sleep(Duration::from_millis(80)).await;
            cluster.resume(slow);
        }
        let metrics = cluster.admin_http(slow).get("/metrics").await;
        if ["leasehold_cluster_alarm{kind=\"slow\"} 1", "leasehold_cluster_shards_led 0"]
            .iter()
            .all(|line| metrics.text().contains(line))
        {
            break;
        }
        assert!(began.elapsed() < SETTLES_WITHIN, "{}", cluster.printed(slow));
    }
    println!("it led nothing after {:?}", began.elapsed());
    wait_for_health(&cluster, (slow + 1) % 3, &[&format!("warn slow n{slow}:")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_bound_is_named_in_the_reply_the_log_the_metrics_and_the_health_of_every_node() {
    let config = "counters: { keys_per_domain_max: 1 }\n".to_owned();
    let cluster = TestCluster::start(Plan { config, shards: Some(1), ..Plan::of_three(RULES) }).await;
    assert!(take(&cluster, 0, "ten", "first").await);
    let second = json!({ "domain": "shop", "attributes": { "ten": "second" } });
    let reply = cluster.http(0).post("/v1/check", &second).await;
    assert!(reply.text().contains("no room for new keys"), "{}", reply.text());
    assert!(cluster.admin_http(0).get("/metrics").await.text().contains("leasehold_keys_refused_total 1"));
    wait_for_health(&cluster, 1, &["FAIL keys n0: domain shop has no room for new keys"]).await;
    assert!(cluster.printed(0).contains("counters.keys_per_domain_max"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_bound_raises_its_alarm_for_the_keys_of_a_sidecar() {
    let config = "counters: { keys_per_domain_max: 1 }\n".to_owned();
    let cluster = TestCluster::start(Plan { config, shards: Some(1), ..Plan::of_three(RULES) }).await;
    assert!(take(&cluster, 0, "ten", "first").await);
    let sidecar = TestEdge::start(cluster.clients(0));

    let reply = sidecar
        .http()
        .post("/v1/check", &json!({ "domain": "shop", "attributes": { "ten": "second" } }))
        .await;

    assert!(reply.text().contains("no room for new keys"), "{}", reply.text());
    wait_for_health(&cluster, 1, &["FAIL keys", "domain shop has no room for new keys"]).await;
}
