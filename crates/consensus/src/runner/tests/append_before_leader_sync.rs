//! Entries that reach the followers before the leader's disk.

use super::super::*;
use super::cluster::{Cluster, TIMEOUT, until};
use crate::disk::sim::SimDisk;

const SHARD: GroupId = GroupId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_loses_the_entry_it_has_sent_acknowledges_nothing_and_catches_up() {
    let mut cluster = Cluster::empty(|_| {});
    for id in 1..=3 {
        cluster.disks.insert(id, SimDisk::new());
        cluster.start(id).await;
    }
    for node in cluster.nodes.values() {
        node.runner.create_group(SHARD, &[1, 2, 3].map(NodeId).into()).await.unwrap();
    }
    cluster.propose(SHARD, "synced").await;
    cluster.await_same_state(SHARD, &[1, 2, 3]).await;
    let leader = cluster.leader(SHARD).await;
    // The leader's next disk write fails.
    cluster.disks[&leader].cut_power_after(0);
    let proposed = cluster.runner(leader).propose(SHARD, "sent".into(), Instant::now() + TIMEOUT).await;
    assert!(matches!(proposed, Err(ProposeError::Unknown { .. })));
    until("the followers commit it", || cluster.applied_entries(leader % 3 + 1, SHARD).len() == 2).await;

    cluster.kill(leader).await;
    let seed = 0;
    cluster.disks[&leader].crash(seed);
    cluster.start(leader).await;
    cluster.propose(SHARD, "later").await;
    cluster.await_same_state(SHARD, &[1, 2, 3]).await;
    assert_eq!(cluster.applied_entries(leader, SHARD), ["synced", "sent", "later"]);
    assert!(!cluster.nodes[&leader].log.lost_writes().is_detected());
}
