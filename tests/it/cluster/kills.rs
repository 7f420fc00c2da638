//! P1, P3, P4, P5: the leader of a hot counter is killed again and again.

use std::time::Duration;

use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::Outcome;
use leasehold_tests::machine::{Permit, is_nightly, speed_goal};

use super::{
    FAILOVER_MAX, HOT, QUOTA, RULES, SETTLES_WITHIN, assert_replicas_become_equal, busy_shard, hot_load,
    quota_load, remaining,
};

/// The goal for the median failover time (P5).
const FAILOVER_P50_MAX: Duration = Duration::from_secs(1);

/// Longer than the worst allowed failover.
const AFTER_A_KILL: Duration = Duration::from_millis(2_500);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_leader_kills_under_load_cause_no_overshoot_or_lost_charges() {
    let _permit = Permit::busy();
    // Use the default shard count.
    let mut cluster = TestCluster::start(Plan { shards: None, ..Plan::of_three(RULES) }).await;
    let clock = Timeline::start();
    let hot = hot_load("a").start(cluster.all_clients(), clock);
    let shard = cluster.wait_for("a shard has the counter", SETTLES_WITHIN, busy_shard).await;
    let quota = quota_load("b").start(cluster.all_clients(), clock);
    let rounds = if is_nightly() { 20 } else { 5 };
    let mut kills = Vec::new();
    for _ in 0..rounds {
        cluster.wait_for_leaders(SETTLES_WITHIN).await;
        let leader = cluster.wait_for_leader_of(shard, SETTLES_WITHIN).await;
        kills.push(clock.now_ns());
        cluster.kill(leader);
        tokio::time::sleep(AFTER_A_KILL).await;
        cluster.restart(leader);
        cluster.wait_until_ready(leader).await;
    }
    let (hot, quota) = (hot.stop().await, quota.stop().await);
    println!("hot: {hot}\nquota: {quota}");

    hot.assert_within(HOT);
    let mut failovers: Vec<Duration> = kills.iter().filter_map(|kill| hot.granted_after(*kill)).collect();
    failovers.sort_unstable();
    println!("granted again after a kill: {failovers:?}");
    assert_eq!(failovers.len(), rounds);
    let (median, worst) = (failovers[rounds / 2], failovers[rounds - 1]);
    speed_goal(median < FAILOVER_P50_MAX, &format!("median {median:?}"));
    speed_goal(worst < FAILOVER_MAX, &format!("worst {worst:?}"));

    let charged = QUOTA - remaining(&cluster, 0, "quota", "b").await;
    let admitted = quota.admitted_tokens();
    let unknown = quota.count(Outcome::Unknown) as u64;
    assert!(quota.retried() > 0, "no check was retried: nothing was tested");
    assert!(charged >= admitted, "{} acknowledged charges are lost", admitted - charged);
    assert!(charged <= admitted + unknown, "{} tokens were charged twice", charged - admitted - unknown);
    assert_replicas_become_equal(&cluster).await;
}
