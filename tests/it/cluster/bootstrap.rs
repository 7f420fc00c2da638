//! Cluster bootstrap, and its guards against mismatched configurations and data directories.

use std::fs;
use std::time::Duration;

use leasehold_tests::cluster::{Plan, Status, TestCluster};
use serde_json::json;

use super::{
    RULES, SETTLES_WITHIN, assert_replicas_become_equal, remaining, stable_placement, start_three_nodes, take,
};

/// Far longer than three nodes take to bootstrap.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(5);

/// Replaces `old` with `new` in the third node's configuration. No node may bootstrap, and each must name the seeds
/// that disagree with it.
async fn assert_no_bootstrap(old: &str, new: &str, expected_reason: &str) {
    let mut cluster = TestCluster::prepare(Plan::of_three(RULES)).await;
    cluster.reconfigure(2, old, new);
    for node in 0..3 {
        cluster.restart(node);
    }
    let peers: Vec<String> = (0..3).map(|node| cluster.peers(node).to_string()).collect();
    // The first two nodes wait for the third, which waits for both.
    for (node, awaited) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        let reason =
            cluster.wait_until_unready(node, &format!("{} (says", peers[awaited]), SETTLES_WITHIN).await;
        assert!(reason.contains("waiting for seed nodes"), "n{node}: {reason}");
    }
    cluster.wait_until_unready(0, expected_reason, SETTLES_WITHIN).await;
    tokio::time::sleep(BOOTSTRAP_WAIT).await;
    for node in 0..3 {
        cluster.wait_until_unready(node, "waiting for seed nodes", Duration::from_secs(2)).await;
        assert!(!cluster.printed(node).contains("cluster bootstrapped"), "{}", cluster.printed(node));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mismatched_cluster_names_block_bootstrap_and_are_reported() {
    assert_no_bootstrap("name: test\n", "name: another\n", "says cluster name \"another\"").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mismatched_seed_lists_block_bootstrap_and_are_reported() {
    // An extra seed without a listener.
    assert_no_bootstrap("seeds: [", "seeds: ['127.0.0.1:9', ", "says seeds 127.0.0.1:").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_of_another_cluster_is_refused() {
    let mut cluster = TestCluster::start(Plan { founders: 1, ..Plan::of_three(RULES) }).await;
    assert!(cluster.stop(0).await.success());
    cluster.reconfigure(0, "name: test\n", "name: another\n");
    cluster.restart(0);
    let status = cluster.wait_until_ended(0).await;
    let printed = cluster.printed(0);
    assert!(matches!(status.code(), Some(1 | 2)), "{status}: {printed}");
    let data = cluster.data(0).display().to_string();
    for part in [data.as_str(), "belongs to the cluster \"test\", not to \"another\""] {
        assert!(printed.contains(part), "no {part:?} in {printed}");
    }
    // The refused start left the data intact.
    cluster.reconfigure(0, "name: another\n", "name: test\n");
    cluster.restart(0);
    cluster.wait_until_ready(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_data_from_another_cluster_of_the_same_name_does_not_serve() {
    let mut other = TestCluster::start(Plan::of_three(RULES)).await;
    for node in 0..3 {
        other.kill(node);
    }
    let mut cluster = start_three_nodes().await;
    for turn in 0..4 {
        assert!(take(&cluster, turn % 3, "ten", "a").await);
    }
    cluster.kill(2);
    fs::rename(cluster.data(2), cluster.data(2).with_extension("right")).expect("a folder can be moved");
    fs::rename(other.data(2), cluster.data(2)).expect("a folder can be moved");
    cluster.restart(2);
    tokio::time::sleep(BOOTSTRAP_WAIT).await;
    cluster.wait_until_unready(2, "", SETTLES_WITHIN).await;
    let body = json!({ "domain": "shop", "attributes": { "ten": "a" } });
    let reply = cluster.http(2).post("/v1/check", &body).await;
    assert!(reply.status.is_server_error(), "{}: {}", reply.status, reply.text());
    assert!(take(&cluster, 0, "ten", "a").await);

    cluster.kill(2);
    cluster.wipe(2);
    fs::rename(cluster.data(2).with_extension("right"), cluster.data(2)).expect("a folder can be moved");
    cluster.restart(2);
    cluster.wait_until_ready(2).await;
    assert_eq!(remaining(&cluster, 2, "ten", "a").await, 5);
    assert_replicas_become_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_from_a_one_node_cluster_of_the_same_name_is_refused_with_a_remedy() {
    let mut other = TestCluster::start(Plan { founders: 1, ..Plan::of_three(RULES) }).await;
    other.kill(0);
    let mut cluster = start_three_nodes().await;
    for turn in 0..4 {
        assert!(take(&cluster, turn % 3, "ten", "a").await);
    }
    cluster.kill(2);
    fs::rename(cluster.data(2), cluster.data(2).with_extension("right")).expect("a folder can be moved");
    fs::rename(other.data(0), cluster.data(2)).expect("a folder can be moved");
    cluster.restart(2);
    let reason = cluster.wait_until_unready(2, "belongs to another cluster", SETTLES_WITHIN).await;
    let data = cluster.data(2).display().to_string();
    assert!(reason.contains(&data) && reason.contains("an empty one"), "{reason}");
    let body = json!({ "domain": "shop", "attributes": { "ten": "a" } });
    let reply = cluster.http(2).post("/v1/check", &body).await;
    assert!(reply.status.is_server_error(), "{}: {}", reply.status, reply.text());

    cluster.kill(2);
    cluster.wipe(2);
    fs::rename(cluster.data(2).with_extension("right"), cluster.data(2)).expect("a folder can be moved");
    cluster.restart(2);
    cluster.wait_until_ready(2).await;
    assert_eq!(remaining(&cluster, 2, "ten", "a").await, 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_one_node_cluster_grows_to_three_replicas_when_two_nodes_join() {
    let mut cluster = TestCluster::start(Plan { founders: 1, ..Plan::of_three(RULES) }).await;
    for _ in 0..4 {
        assert!(take(&cluster, 0, "ten", "a").await);
    }
    let members = |status: &Status| status.members.len();
    assert_eq!(cluster.status().await.as_ref().map(members), Some(1));
    for _ in 0..2 {
        cluster.add_node().await;
    }
    // A node failure is tolerated only once all three are voters in every group, including the control group.
    let fully_replicated = |status: &Status| {
        let vote = status.members.len() == 3 && status.members.iter().all(|member| member.votes);
        stable_placement(status).filter(|held| vote && held.len() == 3).map(drop)
    };
    cluster.wait_for("all three nodes vote in every group", SETTLES_WITHIN, fully_replicated).await;
    assert_replicas_become_equal(&cluster).await;
    // The new nodes must have the first node's counters.
    cluster.kill(0);
    cluster.wait_for_leaders(SETTLES_WITHIN).await;
    let mut admitted = 0;
    for turn in 0..12 {
        admitted += u32::from(take(&cluster, 1 + turn % 2, "ten", "a").await);
    }
    assert_eq!(admitted, 6);
}
