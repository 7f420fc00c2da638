//! Leaders that *resign*: they give up their leader lease and name a successor. The lease outlasts each test, so a
//! successor that waited for it to expire would never serve.

use std::time::Duration;

use leasehold_model::Nanos;

use super::super::*;
use super::cluster::*;
use crate::disk::sim::SimDisk;

const GROUP: GroupId = GroupId(1);

/// Node 1 leads.
pub(super) async fn with_long_lease(voters: u64) -> Cluster {
    led_by_first(voters, |config| {
        let lease = Nanos::from_secs(600);
        config.timing =
            Timing { lease, election_min: lease, election_max: Nanos(2 * lease.0), ..config.timing };
        config.control_timing = config.timing;
    })
    .await
}

async fn led_by_first(voters: u64, configure: fn(&mut RunnerConfig)) -> Cluster {
    let mut cluster = Cluster::empty(configure);
    for node in 1..=voters {
        cluster.disks.insert(node, SimDisk::new());
        cluster.start(node).await;
    }
    let all_up = |node: &Node| node.transport.peers().iter().all(|(_, up)| *up);
    until("all are connected", || cluster.nodes.values().all(all_up)).await;
    for node in cluster.nodes.values() {
        node.runner.create_group(GROUP, &(1..=voters).map(NodeId).collect()).await.unwrap();
    }
    let group = cluster.runner(1).0.group(GROUP).unwrap();
    group.raft.trigger().elect().await.unwrap();
    assert_eq!(cluster.leader(GROUP).await, 1);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_serves_without_waiting_for_the_lease() {
    for voters in [2, 3, 5] {
        let cluster = with_long_lease(voters).await;
        let ids: Vec<u64> = (1..=voters).collect();
        for old in 1..=voters {
            let new = old % voters + 1;
            cluster.propose(GROUP, "entry").await;
            cluster.await_same_state(GROUP, &ids).await;
            cluster.runner(old).resign(GROUP, NodeId(new), TIMEOUT).await.unwrap();
            assert!(!cluster.runner(old).is_leader(GROUP));
            assert_eq!(cluster.leader(GROUP).await, new);
        }
        assert_eq!(cluster.applied_entries(1, GROUP).len(), ids.len());
    }
}

/// One thread, so that writes which are made together always share a sync.
#[tokio::test]
async fn a_successor_syncs_only_its_candidacy_and_its_first_entry() {
    let cluster = with_long_lease(3).await;
    cluster.propose(GROUP, "entry").await;
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    let syncs = || [1, 2].map(|node| cluster.disks[&node].syncs());
    let before = syncs();

    cluster.runner(1).resign(GROUP, NodeId(2), TIMEOUT).await.unwrap();
    assert_eq!(cluster.leader(GROUP).await, 2);
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;

    // The old leader leaves its term, votes and appends.
    assert_eq!(syncs(), [before[0] + 3, before[1] + 2]);
    for node in [1, 2] {
        assert!(cluster.nodes[&node].log.state(GROUP).vote.is_some_and(|vote| vote.committed));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_sends_no_entries_that_its_followers_have() {
    let cluster = with_long_lease(3).await;
    for _ in 0..200 {
        cluster.propose(GROUP, &"x".repeat(500)).await;
    }
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    let before = cluster.sent_bytes();

    cluster.runner(1).resign(GROUP, NodeId(2), TIMEOUT).await.unwrap();
    cluster.propose(GROUP, "entry").await;
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;

    let sent = cluster.sent_bytes() - before;
    assert!(sent < 20_000, "{sent} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_around_a_resignation_are_answered_or_refused_but_never_unknown() {
    let cluster = with_long_lease(3).await;
    let proposers: Vec<_> = (0..8)
        .map(|_| {
            let runner = cluster.runner(1).clone();
            tokio::spawn(async move {
                let mut committed = 0;
                loop {
                    match runner.propose(GROUP, Bytes::from_static(b"entry"), Instant::now() + TIMEOUT).await
                    {
                        Ok(_) => committed += 1,
                        Err(ProposeError::NotLeader { .. }) => return committed,
                        Err(error) => panic!("{error}"),
                    }
                }
            })
        })
        .collect();
    until("entries flow", || cluster.applied_entries(1, GROUP).len() > 20).await;
    cluster.runner(1).resign(GROUP, NodeId(2), TIMEOUT).await.unwrap();
    let mut committed = 0;
    for proposer in proposers {
        committed += proposer.await.unwrap();
    }
    assert_eq!(cluster.leader(GROUP).await, 2);
    assert_eq!(cluster.applied_entries(2, GROUP).len(), committed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_resignation_does_not_end_the_lease_of_a_later_leader() {
    let cluster = with_long_lease(3).await;
    let term = cluster.runner(1).term_led(GROUP).unwrap();
    cluster.runner(1).resign(GROUP, NodeId(2), TIMEOUT).await.unwrap();
    cluster.propose(GROUP, "entry").await;
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    let third = cluster.runner(3).0.group(GROUP).unwrap();
    for successor in [2, 3] {
        assert!(!handover::on_resignation(&third, NodeId(1), term, NodeId(successor)).await);
    }
    assert_eq!(third.vote(), openraft::Vote::new_committed(term + 1, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_successor_lacks_entries_keeps_serving() {
    let mut cluster = with_long_lease(3).await;
    cluster.kill(2).await;
    cluster.propose(GROUP, "entry").await;
    let resignation = cluster.runner(1).resign(GROUP, NodeId(2), Duration::from_millis(100));
    let serves = async { cluster.runner(1).is_leader(GROUP) };
    let (refused, has_served) = tokio::join!(biased; resignation, serves);
    assert!(has_served);
    assert!(matches!(refused, Err(TransferError::Deadline)), "{refused:?}");
    assert!(cluster.runner(1).is_leader(GROUP) && !cluster.runner(1).is_changing_leader(GROUP));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_that_is_still_syncing_a_later_leaders_append_does_not_campaign() {
    let cluster = with_long_lease(3).await;
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    let term = cluster.runner(1).term_led(GROUP).unwrap();
    let successor = cluster.runner(2).0.group(GROUP).unwrap();
    assert_eq!(std::mem::replace(&mut *successor.highest_append_term.lock().await, term + 1), term);
    assert!(!handover::on_resignation(&successor, NodeId(1), term, NodeId(2)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_waits_long_for_a_handover_that_is_stuck() {
    let cluster = with_long_lease(3).await;
    let runner = cluster.runner(1);
    assert!(runner.0.group(GROUP).unwrap().begin_handover(NodeId(2)));
    assert!(!runner.await_leader_change(GROUP, Duration::MAX).await);
    assert!(!runner.is_changing_leader(GROUP));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_elected_again_after_its_successor_has_died_serves() {
    let mut cluster = led_by_first(3, |config| {
        // Only node 1 campaigns.
        if config.node != NodeId(1) {
            config.timing.election_min = Nanos::from_secs(600);
            config.timing.election_max = Nanos::from_secs(900);
        }
    })
    .await;
    cluster.propose(GROUP, "entry").await;
    let group = cluster.runner(1).0.group(GROUP).unwrap();
    until("the successor has the log", || {
        handover::has_matched(&group.progress.borrow(), NodeId(2), group.last_log())
    })
    .await;
    cluster.kill(2).await;
    let refused = cluster.runner(1).resign(GROUP, NodeId(2), TIMEOUT).await;
    assert!(matches!(refused, Err(TransferError::NotLeader { hint: None })), "{refused:?}");
    assert_eq!(cluster.leader(GROUP).await, 1);
}
