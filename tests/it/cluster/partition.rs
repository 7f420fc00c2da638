//! Network partitions and paused leaders (P1, P5).

use std::time::Duration;

use leasehold_tests::Deadline;
use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::load::{Load, Outcome};
use leasehold_tests::machine::speed_goal;

use super::partial_failures::wait_for_health;
use super::{
    FAILOVER_MAX, HOT, RULES, SETTLES_WITHIN, assert_not_locked_out, assert_replicas_become_equal,
    busy_shard, hot_load, remaining, start_three_nodes, take,
};

/// Time for requests that were in flight at the cut to finish.
const IN_FLIGHT: Duration = Duration::from_secs(1);

/// The partition blocks TCP but not UDP, so gossip still reports the node as live. This shows that failover does not
/// depend on gossip.
async fn assert_live_in_gossip(cluster: &TestCluster, cut_off: usize) {
    let name = format!("n{cut_off}");
    let live_but_unreachable = |status: &Status| {
        let member = status.members.iter().find(|member| member.name == name)?;
        (member.live && !member.answers).then_some(())
    };
    let other = (cut_off + 1) % 3;
    cluster
        .wait_for_on_node(
            other,
            "the partitioned node is live in gossip",
            SETTLES_WITHIN,
            live_but_unreachable,
        )
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_admits_nothing_and_the_majority_recovers_after_an_election() {
    let mut cluster = TestCluster::start(Plan { links: true, ..Plan::of_three(RULES) }).await;
    let clock = Timeline::start();
    let minority_load = |value| Load { give_up_within: Duration::from_secs(1), ..hot_load(value) };
    let all = hot_load("a").start(cluster.all_clients(), clock);
    tokio::time::sleep(IN_FLIGHT).await;
    let shard = cluster.wait_for("a shard has the counter", SETTLES_WITHIN, busy_shard).await;
    let minority = cluster.wait_for_leader_of(shard, SETTLES_WITHIN).await;
    let majority: Vec<_> =
        (0..3).filter(|node| *node != minority).map(|node| cluster.clients(node)).collect();
    let cut_at = clock.now_ns();
    cluster.links().isolate(&[minority]);
    all.set_nodes(majority);
    tokio::time::sleep(IN_FLIGHT).await;
    // Check the same counter on the minority side.
    let cut_off = minority_load("a").start(vec![cluster.clients(minority)], clock);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let cut_off = cut_off.stop().await;
    assert!(!cluster.is_ready(minority).await, "a node without a majority says that it is ready");
    assert_live_in_gossip(&cluster, minority).await;
    let reconnected_at = clock.now_ns();
    cluster.links().heal();
    cluster.wait_until_all_ready().await;
    cluster.wait_for_leaders(SETTLES_WITHIN).await;
    let all = all.stop().await;
    println!("majority: {all}\nminority: {cut_off}");
    assert_eq!(cut_off.count(Outcome::Admitted), 0, "the minority granted");
    all.assert_within(HOT);
    let healed = all.granted_after(cut_at).expect("the majority grants");
    assert!(healed < Duration::from_nanos(reconnected_at - cut_at), "no grant during the partition");
    speed_goal(healed < FAILOVER_MAX, &format!("granted again {healed:?} after the cut"));
    assert_not_locked_out(&all);
    assert_replicas_become_equal(&cluster).await;
}

async fn wait_for_relay_alarms(cluster: &TestCluster, expected: [u64; 3]) {
    let deadline = Deadline::after(SETTLES_WITHIN);
    for (node, expected) in expected.into_iter().enumerate() {
        let line = format!("leasehold_cluster_alarm{{kind=\"relayed\"}} {expected}");
        while !cluster.admin_http(node).get("/metrics").await.text().contains(&line) {
            assert!(!deadline.passed(), "node {node} does not report {line}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_only_reach_a_third_decide_all_keys_also_after_a_restart() {
    let mut cluster = TestCluster::start(Plan { links: true, ..Plan::of_three(RULES) }).await;
    let take_everywhere = async |cluster: &TestCluster| {
        for (key, node) in (0..30).flat_map(|key| (0..3).map(move |node| (key, node))) {
            assert!(take(cluster, node, "ten", &key.to_string()).await, "key {key} at node {node}");
        }
    };
    cluster.links().cut(0, 1);
    wait_for_relay_alarms(&cluster, [1, 1, 0]).await;
    take_everywhere(&cluster).await;
    wait_for_health(&cluster, 2, &["FAIL relayed", "it reaches n1 only"]).await;

    cluster.kill(0);
    cluster.restart(0);
    cluster.wait_until_all_ready().await;
    wait_for_relay_alarms(&cluster, [1, 1, 0]).await;
    take_everywhere(&cluster).await;

    let drain = cluster.run_cli(2, &["drain", "n0"]);
    assert!(String::from_utf8_lossy(&drain.stderr).contains("only through a third"), "{drain:?}");
    assert!(cluster.run_cli(2, &["members", "activate", "n0"]).status.success());

    cluster.links().drop_cut();
    cluster.links().heal();
    wait_for_relay_alarms(&cluster, [0, 0, 0]).await;
    take_everywhere(&cluster).await;
    for key in 0..30 {
        assert_eq!(remaining(&cluster, key % 3, "ten", &key.to_string()).await, 1, "key {key}");
    }
    assert_replicas_become_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_does_not_over_admit_after_resuming() {
    let mut cluster = start_three_nodes().await;
    let clock = Timeline::start();
    let load = hot_load("a").start(cluster.all_clients(), clock);
    tokio::time::sleep(IN_FLIGHT).await;
    let shard = cluster.wait_for("a shard has the counter", SETTLES_WITHIN, busy_shard).await;
    for _ in 0..3 {
        cluster.wait_for_leaders(SETTLES_WITHIN).await;
        let leader = cluster.wait_for_leader_of(shard, SETTLES_WITHIN).await;
        cluster.pause(leader);
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.resume(leader);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let recording = load.stop().await;
    println!("{recording}");
    recording.assert_within(HOT);
    assert_not_locked_out(&recording);
    assert_replicas_become_equal(&cluster).await;
}
