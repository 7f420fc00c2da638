//! P1, P3, P4, P5: the leader of a hot counter is killed again and again.

use std::time::Duration;

use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::Fate;
use leasehold_tests::machine::{Permit, is_nightly, speed_goal};

use super::{
    HOT, QUOTA, REPLACED_WITHIN, RULES, SETTLES_WITHIN, assert_replicas_become_equal, busy_shard, hot_load,
    quota_load, remaining,
};

/// P5: half of all killed leaders are replaced by then.
const HALF_REPLACED_WITHIN: Duration = Duration::from_secs(1);

/// Long enough for the worst failover that is allowed, and some more to be measured.
const AFTER_A_KILL: Duration = Duration::from_millis(2_500);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_killed_repeatedly_under_load_overshoots_nothing_loses_nothing_and_is_replaced() {
    let _permit = Permit::busy();
    // At default settings.
    let mut cluster = TestCluster::start(Plan { shards: None, ..Plan::of_three(RULES) }).await;
    let clock = Timeline::start();
    let hot = hot_load("a").start(cluster.all_clients(), clock);
    let shard = cluster.wait_for("the counter is somewhere", SETTLES_WITHIN, busy_shard).await;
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
    let mut healed: Vec<Duration> = kills.iter().filter_map(|kill| hot.granted_after(*kill)).collect();
    healed.sort_unstable();
    println!("granted again after a kill: {healed:?}");
    assert_eq!(healed.len(), rounds);
    let (median, worst) = (healed[rounds / 2], healed[rounds - 1]);
    speed_goal(median < HALF_REPLACED_WITHIN, &format!("median {median:?}"));
    speed_goal(worst < REPLACED_WITHIN, &format!("worst {worst:?}"));

    let charged = QUOTA - remaining(&cluster, 0, "quota", "b").await;
    let admitted = quota.admitted_units();
    let unknown = quota.count(Fate::Unknown) as u64;
    assert!(quota.retried() > 0, "no check was retried: nothing was tested");
    assert!(charged >= admitted, "{} acknowledged charges are lost", admitted - charged);
    assert!(charged <= admitted + unknown, "{} units were charged twice", charged - admitted - unknown);
    assert_replicas_become_equal(&cluster).await;
}
