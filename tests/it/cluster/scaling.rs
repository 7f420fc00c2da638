//! Adding and removing nodes under load, and replacing nodes that died or lost their disk.

use std::time::Duration;

use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::load::{Load, Outcome};
use leasehold_tests::machine::Permit;

use http::Method;

use super::{
    HOT, QUOTA, RULES, SETTLES_WITHIN, assert_replicas_become_equal, hot_load, quota_load, remaining,
    stable_placement, start_three_nodes,
};

/// Enough for a debug build to move half of all replicas under load.
const MOVED_WITHIN: Duration = Duration::from_secs(120);

/// Waits until exactly `nodes` nodes hold replicas, none more than 25 % above the mean.
async fn wait_until_spread(cluster: &TestCluster, nodes: usize) {
    let spread = |status: &Status| {
        let held = stable_placement(status)?;
        let (most, all) = (held.values().max()?, held.values().sum::<usize>());
        (held.len() == nodes && most * nodes * 4 <= all * 5).then_some(())
    };
    cluster.wait_for("replicas are spread evenly", MOVED_WITHIN, spread).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_become_five_and_three_again_under_load_without_a_failed_check_or_overshoot() {
    let _permit = Permit::busy();
    let plan = Plan { shards: None, ..Plan::of_three(RULES) };
    let mut cluster = TestCluster::start(plan).await;
    let clock = Timeline::start();
    let with_long_timeout = |load| Load { try_within: Duration::from_secs(2), ..load };
    let hot = with_long_timeout(hot_load("a")).start(cluster.all_clients(), clock);
    let quota = with_long_timeout(quota_load("b")).start(cluster.all_clients(), clock);
    let added = [cluster.add_node().await, cluster.add_node().await];
    wait_until_spread(&cluster, 5).await;
    for node in added {
        let drain = format!("/v1/members/n{node}");
        let json = [("content-type", "application/json")];
        let body = bytes::Bytes::from_static(br#"{"standing":"leaving"}"#);
        let reply = cluster.admin_http(0).send(Method::POST, &drain, &json, body).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
    }
    wait_until_spread(&cluster, 3).await;
    for node in added {
        let status = cluster.wait_until_ended(node).await;
        assert!(status.success(), "{status}: {}", cluster.printed(node));
        let reply = cluster
            .admin_http(0)
            .send(Method::DELETE, &format!("/v1/members/n{node}"), &[], bytes::Bytes::new())
            .await;
        assert!(reply.status.is_success(), "{}: {}", reply.status, reply.text());
    }
    let (hot, quota) = (hot.stop().await, quota.stop().await);
    println!("hot: {hot}\nquota: {quota}");
    hot.assert_within(HOT);
    // No attempt exceeded its two-second timeout.
    assert_eq!(hot.count(Outcome::Unknown) + quota.count(Outcome::Unknown), 0);
    assert_eq!(hot.retried() + quota.retried(), 0, "a check failed and had to be retried by its caller");
    assert_eq!(QUOTA - remaining(&cluster, 0, "quota", "b").await, quota.admitted_tokens());
    assert_replicas_become_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_all_nodes_during_and_after_growth_loses_no_charge() {
    let _permit = Permit::busy();
    let mut cluster = start_three_nodes().await;
    let keys = || (0..40).map(|key| key.to_string());
    for key in keys() {
        assert!(super::take(&cluster, 0, "ten", &key).await);
    }
    cluster.add_node().await;
    cluster.add_node().await;
    // The second restart replays shard maps that name replicas which have moved away.
    for _ in 0..2 {
        (0..5).for_each(|node| cluster.kill(node));
        (0..5).for_each(|node| cluster.restart(node));
        cluster.wait_until_all_ready().await;
        wait_until_spread(&cluster, 5).await;
    }
    assert_replicas_become_equal(&cluster).await;
    for key in keys() {
        assert_eq!(remaining(&cluster, 4, "ten", &key).await, 9, "key {key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_replaced_after_the_grace_period() {
    let plan = Plan { cluster_config: "  replace_after_seconds: 10".to_owned(), ..Plan::of_three(RULES) };
    let mut cluster = TestCluster::start(plan).await;
    let fourth = cluster.add_node().await;
    wait_until_spread(&cluster, 4).await;
    cluster.kill(fourth);
    wait_until_spread(&cluster, 3).await;
    let status = cluster.status().await.expect("the cluster reports its status");
    let dead = status.members.iter().find(|member| member.name == format!("n{fourth}"));
    assert_eq!(dead.map(|member| member.standing.as_str()), Some("dead"));
    assert_replicas_become_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_rejoins_with_a_new_id_and_catches_up() {
    let mut cluster = start_three_nodes().await;
    for turn in 0..7 {
        assert!(super::take(&cluster, turn % 3, "ten", "a").await);
    }
    let id = |status: &Status| {
        status.members.iter().find(|member| member.name == "n1" && member.standing == "active").map(|m| m.id)
    };
    let before = cluster.wait_for("n1 is a member", SETTLES_WITHIN, id).await;
    cluster.kill(1);
    cluster.wipe(1);
    cluster.restart(1);
    let another = |status: &Status| id(status).filter(|now| *now != before);
    cluster.wait_for("n1 has another id", SETTLES_WITHIN, another).await;
    wait_until_spread(&cluster, 3).await;
    cluster.wait_until_ready(1).await;
    let mut admitted = 0;
    for turn in 0..10 {
        admitted += u32::from(super::take(&cluster, turn % 3, "ten", "a").await);
    }
    assert_eq!(admitted, 3);
    assert_replicas_become_equal(&cluster).await;
}
