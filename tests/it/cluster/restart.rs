//! Rolling restarts, and a crash of all nodes at once (P4, P5).

use std::time::Duration;

use leasehold_tests::binary::is_release;
use leasehold_tests::clock::Timeline;
use leasehold_tests::load::{Load, Outcome};

use super::{
    QUOTA, SETTLES_WITHIN, assert_replicas_become_equal, quota_load, remaining, start_three_nodes, take,
};
use crate::clients::{Client, Protocol};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_survives_a_rolling_restart() {
    let mut cluster = start_three_nodes().await;
    for turn in 0..4 {
        assert!(take(&cluster, turn % 3, "ten", "a").await);
    }
    for node in 0..3 {
        let status = cluster.stop(node).await;
        assert!(status.success(), "{status}: {}", cluster.printed(node));
        cluster.restart(node);
        cluster.wait_until_ready(node).await;
    }
    let mut admitted = 0;
    for turn in 0..20 {
        admitted += u32::from(take(&cluster, turn % 3, "ten", "a").await);
    }
    assert_eq!(admitted, 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_under_load_fails_no_check() {
    let mut cluster = start_three_nodes().await;
    let clock = Timeline::start();
    // Debug builds are slow, and share the machine with other tests.
    let try_within = Duration::from_millis(if is_release() { 500 } else { 2_000 });
    let load = Load { try_within, ..quota_load("a") }.start(cluster.all_clients(), clock);
    for node in 0..3 {
        // As behind a load balancer: a node that isn't ready gets no new checks.
        let others: Vec<_> =
            (0..3).filter(|other| *other != node).map(|other| cluster.clients(other)).collect();
        load.set_nodes(others);
        cluster.stop(node).await;
        cluster.restart(node);
        cluster.wait_until_ready(node).await;
        load.set_nodes(cluster.all_clients());
    }
    let recording = load.stop().await;
    println!("{recording}");
    assert_eq!(recording.count(Outcome::Unknown), 0);
    assert_eq!(recording.retried(), 0, "a check failed and had to be retried by its caller");
    assert_eq!(QUOTA - remaining(&cluster, 1, "quota", "a").await, recording.admitted_tokens());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_all_nodes_are_killed_at_once_nothing_acknowledged_is_lost() {
    let mut cluster = start_three_nodes().await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    while load.begun() < 200 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for node in 0..3 {
        cluster.kill(node);
    }
    // Without a quorum, a restarted node still gives Envoy the refusal that the rule declares, not an error.
    cluster.restart(0);
    cluster.wait_until_unready(0, "", SETTLES_WITHIN).await;
    let mut envoy = Client::connect(Protocol::Rls, cluster.clients(0)).await;
    assert!(!envoy.admits("shop", &[("ten", "a")]).await);
    for node in 1..3 {
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    cluster.wait_for_leaders(SETTLES_WITHIN).await;
    let recording = load.stop().await;
    println!("{recording}");
    let charged = QUOTA - remaining(&cluster, 2, "quota", "a").await;
    let (admitted, unknown) = (recording.admitted_tokens(), recording.count(Outcome::Unknown) as u64);
    assert!(charged >= admitted, "{} acknowledged charges are lost", admitted - charged);
    assert!(charged <= admitted + unknown, "{} tokens were charged twice", charged - admitted - unknown);
    assert_replicas_become_equal(&cluster).await;
}
