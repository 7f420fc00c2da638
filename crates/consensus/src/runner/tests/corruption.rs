//! Replicas whose state differs at the same entry. One whose state hash differs from that of a majority is
//! *outvoted*, and is rebuilt from the others.

use super::super::*;
use super::cluster::{Cluster, TIMEOUT, until};
use crate::disk::sim::SimDisk;

const GROUP: GroupId = GroupId(1);

async fn compare(cluster: &Cluster) -> Comparison {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let comparison = cluster.runner(cluster.leader(GROUP).await).compare_replicas(GROUP).await;
        if comparison != Comparison::Skipped || Instant::now() > deadline {
            return comparison;
        }
    }
}

fn corrupt(cluster: &Cluster, node: u64) {
    cluster.runner(node).0.group(GROUP).unwrap().machine.corrupt(&node.to_le_bytes());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_follower_or_leader_is_rebuilt() {
    let cluster = Cluster::three_nodes_with_groups(2, |_| {}).await;
    for is_leader in [false, true] {
        cluster.propose(GROUP, "entry").await;
        cluster.await_same_state(GROUP, &[1, 2, 3]).await;
        assert_eq!(compare(&cluster).await, Comparison::Equal);
        let leader = cluster.leader(GROUP).await;
        let (divergent, recorded) =
            (if is_leader { leader } else { leader % 3 + 1 }, cluster.applied_entries(leader, GROUP));
        corrupt(&cluster, divergent);
        assert_eq!(compare(&cluster).await, Comparison::Outvoted([NodeId(divergent)].into()));
        until("it is rebuilt", || cluster.applied_entries(divergent, GROUP) == recorded).await;
    }
    assert_eq!(*cluster.fatal_errors.lock(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_group_is_compared_and_nothing_is_discarded_without_a_majority() {
    let cluster = Cluster::three_nodes_with_groups(2, |_| {}).await;
    let load = async {
        loop {
            cluster.propose(GROUP, "load").await;
        }
    };
    let comparisons = async {
        for _ in 0..20 {
            assert_eq!(compare(&cluster).await, Comparison::Equal);
        }
        corrupt(&cluster, 1);
        corrupt(&cluster, 2);
        assert_eq!(compare(&cluster).await, Comparison::NoMajority);
    };
    tokio::select! {
        () = load => {}
        () = comparisons => {}
    }
    assert!(cluster.nodes.values().all(|node| !node.log.lost_writes().is_detected()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_stops_if_it_cannot_read_an_entry_that_a_follower_lacks() {
    let mut cluster = Cluster::empty(|_| {});
    for id in 1..=3 {
        cluster.disks.insert(id, SimDisk::new());
        cluster.start(id).await;
    }
    for node in cluster.nodes.values() {
        node.runner.create_group(GROUP, &[1, 2, 3].map(NodeId).into()).await.unwrap();
    }
    cluster.propose(GROUP, "entry").await;
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    cluster.kill(3).await;
    for _ in 0..10 {
        cluster.propose(GROUP, &"x".repeat(10_000)).await;
    }
    cluster.await_same_state(GROUP, &[1, 2]).await;
    for id in [1, 2] {
        cluster.nodes[&id].log.evict(GROUP, u64::MAX);
        assert!(cluster.disks[&id].flip_bit("0000000000000001.seg", 55_000, 0));
    }

    cluster.start(3).await;

    until("it stops", || cluster.fatal_errors.lock().iter().any(|error| error.contains("damaged"))).await;
}
