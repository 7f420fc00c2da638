//! A replica restored from a snapshot equals those that applied the log (P4).

use std::fs;
use std::time::Duration;

use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::load::Load;
use leasehold_tests::machine::Permit;

use super::{QUOTA, RULES, assert_replicas_become_equal, assert_replicas_exist, quota_load, remaining};

/// The shard count of `Plan::of_three`. Shard groups are numbered from 1.
const SHARDS: u32 = 8;
const PURGED_WITHIN: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fresh_replica_catches_up_from_a_snapshot_when_the_log_is_purged_on_busy_and_idle_shards() {
    let _permit = Permit::busy();
    let plan = Plan { cluster_config: "  snapshot_every: 100".to_owned(), ..Plan::of_three(RULES) };
    let mut cluster = TestCluster::start(plan).await;
    // Write to every shard until its log is purged. Afterwards only one shard stays busy.
    let values = (0..64).map(|value| format!("v{value}")).collect();
    let spread = Load { values, pause: Duration::ZERO, ..quota_load("") };
    let spread = spread.start(cluster.all_clients(), Timeline::start());
    let has_snapshots = |node| (1..=SHARDS).all(|group| newest_snapshot(&cluster, node, group) >= Some(100));
    let purged = |_: &Status| (0..2).all(has_snapshots).then_some(());
    cluster.wait_for("every log has been purged", PURGED_WITHIN, purged).await;
    println!("{}", spread.stop().await);
    let busy = quota_load("busy").start(cluster.all_clients(), Timeline::start());
    cluster.kill(2);
    cluster.wipe(2);
    cluster.restart(2);
    cluster.wait_until_ready(2).await;
    assert_replicas_exist(&cluster).await;
    let busy = busy.stop().await;
    assert_eq!(QUOTA - remaining(&cluster, 2, "quota", "busy").await, busy.admitted_tokens());
    assert_replicas_become_equal(&cluster).await;
    for group in 1..=SHARDS {
        assert!(
            newest_snapshot(&cluster, 2, group) >= Some(100),
            "group {group} caught up without a snapshot"
        );
    }
}

/// The log index of a node's newest snapshot of a group, read from the file name.
fn newest_snapshot(cluster: &TestCluster, node: usize, group: u32) -> Option<u64> {
    let folder = cluster.data(node).join("groups").join(group.to_string());
    let files = fs::read_dir(folder).ok()?.flatten();
    let index = |file: fs::DirEntry| file.file_name().to_str()?.strip_suffix(".snap")?.parse().ok();
    files.filter_map(index).max()
}
