//! Purged logs, and replicas that start from a snapshot.

use super::super::compaction::SNAPSHOT_THRESHOLD_BYTES_MIN;
use super::super::*;
use super::cluster::{Cluster, EntryListMachine, TIMEOUT, until};

const GROUP: GroupId = GroupId(0);

/// Snapshots often, keeps nothing a snapshot has.
fn eager(config: &mut RunnerConfig) {
    config.snapshot_every = 20;
    config.keep_entries = 0;
}

async fn with_purged_log(entries: usize, bytes: usize) -> Cluster {
    let cluster = Cluster::three_nodes_with_groups(1, eager).await;
    let filler = "x".repeat(bytes);
    for number in 0..entries {
        cluster.propose(GROUP, &format!("{number} {filler}")).await;
    }
    for id in 1..=3 {
        let mut status = cluster.runner(id).status(GROUP).await.unwrap();
        while status.purged.is_none() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            status = cluster.runner(id).status(GROUP).await.unwrap();
        }
    }
    cluster
}

async fn join(cluster: &mut Cluster, id: u64) {
    cluster.start(id).await;
    cluster.runner(id).join_group(GROUP).await.unwrap();
    let leader = cluster.runner(cluster.leader(GROUP).await);
    leader.add_learner(GROUP, NodeId(id), TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fresh_replica_of_an_idle_group_with_a_purged_log_catches_up() {
    let mut cluster = with_purged_log(50, 10).await;
    join(&mut cluster, 4).await;
    until("it has all", || cluster.applied_entries(4, GROUP).len() >= 50).await;
    cluster.await_same_state(GROUP, &[1, 2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fresh_replica_catches_up_though_every_entry_is_purged() {
    let mut cluster = Cluster::three_nodes_with_groups(1, eager).await;
    for number in 0..30 {
        cluster.propose(GROUP, &format!("{number}")).await;
    }
    // The log is emptied on every node: nothing but the snapshot is left.
    for id in 1..=3 {
        let group = cluster.runner(id).0.group(GROUP).unwrap();
        let last = group.last_log().unwrap().index;
        until("all is applied", || {
            group.machine.read(|state| state.applied.is_some_and(|at| at.index >= last))
        })
        .await;
        group.raft.trigger().snapshot().await.unwrap();
        let metrics = group.raft.metrics();
        until("the snapshot has all", || metrics.borrow().snapshot.is_some_and(|at| at.index >= last)).await;
        group.raft.trigger().purge_log(last).await.unwrap();
        until("all is purged", || metrics.borrow().purged.is_some_and(|at| at.index >= last)).await;
    }
    join(&mut cluster, 4).await;
    until("it has all", || cluster.applied_entries(4, GROUP).len() >= 30).await;
    cluster.await_same_state(GROUP, &[1, 2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_many_pieces_arrives_whole() {
    let mut cluster = with_purged_log(45, 40_000).await;
    join(&mut cluster, 4).await;
    until("it has all", || cluster.applied_entries(4, GROUP).len() >= 45).await;
    cluster.await_same_state(GROUP, &[1, 2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_not_purged_for_a_snapshot_that_could_not_be_stored() {
    let mut cluster = Cluster::three_nodes_with_groups(1, eager).await;
    for number in 0..30 {
        cluster.propose(GROUP, &format!("{number}")).await;
    }
    let leader = cluster.runner(cluster.leader(GROUP).await).0.group(GROUP).unwrap();
    until("there is a snapshot", || leader.raft.metrics().borrow().snapshot.is_some()).await;
    let mut snapshot = leader.raft.get_snapshot().await.unwrap().unwrap();
    *snapshot.snapshot = std::io::Cursor::new(b"a file that is gone".to_vec());
    cluster.start(4).await;
    cluster.runner(4).join_group(GROUP).await.unwrap();

    let replica = cluster.runner(4).0.group(GROUP).unwrap();
    replica.raft.install_full_snapshot(leader.vote(), snapshot).await.unwrap_err();

    cluster.kill(4).await;
    cluster.start(4).await;
    assert_eq!(cluster.nodes[&4].log.state(GROUP).purged, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_come_back_from_their_snapshots() {
    let mut cluster = with_purged_log(50, 10).await;
    let before = cluster.applied_entries(cluster.leader(GROUP).await, GROUP);
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    for id in 1..=3 {
        cluster.start(id).await;
    }
    let leader = cluster.leader(GROUP).await;
    assert_eq!(cluster.applied_entries(leader, GROUP), before);
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_missed_more_than_the_log_keeps_is_brought_back_by_a_snapshot() {
    let mut cluster = with_purged_log(30, 10).await;
    let follower = cluster.leader(GROUP).await % 3 + 1;
    cluster.kill(follower).await;
    for number in 0..80 {
        cluster.propose(GROUP, &format!("missed {number}")).await;
    }
    cluster.start(follower).await;
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    assert!(cluster.applied_entries(follower, GROUP).len() >= 110);
    assert!(cluster.fatal_errors.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_of_a_deposed_leader_is_never_answered_by_anothers_entry() {
    let cluster = Cluster::three_nodes_with_groups(1, eager).await;
    cluster.propose(GROUP, "first").await;
    let old = cluster.leader(GROUP).await;
    let runner = cluster.runner(old).clone();
    cluster.nodes[&old].transport.isolate(true);
    let deadline = Instant::now() + std::time::Duration::from_secs(4);
    let orphan = tokio::spawn(async move { runner.propose(GROUP, "orphan".into(), deadline).await });
    // The others commit past its index and purge that entry.
    until("another serves", || {
        cluster.nodes.iter().any(|(id, node)| *id != old && node.runner.is_leader(GROUP))
    })
    .await;
    for number in 0..60 {
        cluster.propose(GROUP, &format!("{number}")).await;
    }
    cluster.nodes[&old].transport.isolate(false);
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    let outcome = orphan.await.unwrap();
    assert!(matches!(outcome, Err(ProposeError::Unknown { .. })), "{outcome:?}");
    assert!(!cluster.applied_entries(old, GROUP).contains(&"orphan".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_its_snapshot_but_not_its_log_does_not_start_with_half_of_the_state() {
    let mut cluster = with_purged_log(50, 10).await;
    cluster.kill(1).await;
    cluster.delete_directory(1, "groups");
    cluster.start(1).await;
    let refused = cluster.runner(1).join_group(GROUP).await;
    assert!(matches!(refused, Err(CreateError::SnapshotGone { group: GROUP, .. })), "{refused:?}");
    // The others go on without it.
    cluster.propose(GROUP, "after it").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_initial_state_survives_restarts_and_reaches_new_replicas() {
    let mut cluster = Cluster::empty(|_| {});
    let before = EntryListMachine(vec!["before".into(), "it".into()]);
    let groups = cluster.groups_dir(1);
    store_initial_replica(&groups, GROUP, &BTreeSet::from([NodeId(1)]), &before.snapshot()).unwrap();
    assert!(store_initial_replica(&groups, GROUP, &BTreeSet::new(), b"").is_err(), "there is one already");
    cluster.start(1).await;
    // The machine answers with its number of entries, which includes the two initial ones.
    assert_eq!(cluster.propose(GROUP, "first").await, 3);
    cluster.kill(1).await;
    cluster.start(1).await;
    assert_eq!(cluster.propose(GROUP, "second").await, 4);
    join(&mut cluster, 2).await;
    until("it has all", || cluster.applied_entries(2, GROUP).len() == 4).await;
    cluster.runner(1).change_voters(GROUP, &BTreeSet::from([1, 2].map(NodeId)), TIMEOUT).await.unwrap();
    cluster.propose(GROUP, "third").await;
    cluster.await_same_state(GROUP, &[1, 2]).await;
    assert_eq!(cluster.applied_entries(2, GROUP)[..2], before.0);
    assert!(cluster.fatal_errors.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_few_large_entries_are_snapshotted_purged_and_evicted_from_the_cache() {
    const ENTRIES: u64 = 8;
    let cluster = Cluster::three_nodes_with_groups(1, |_| {}).await;
    let entry = "x".repeat(usize::try_from(SNAPSHOT_THRESHOLD_BYTES_MIN / ENTRIES).unwrap());
    for _ in 0..ENTRIES {
        cluster.propose(GROUP, &entry).await;
    }
    for node in cluster.nodes.values() {
        until("half of the log is purged", || node.log.state(GROUP).purged.is_some()).await;
        let (last, live) = (node.log.state(GROUP).last.unwrap().index, node.log.usage().live_bytes);
        assert!(live < SNAPSHOT_THRESHOLD_BYTES_MIN * 3 / 4, "{live} bytes live");
        until("nothing is cached", || node.log.read_cached(GROUP, last..last + 1, u64::MAX).is_none()).await;
    }
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
}
