//! Leaders that answer from memory, over real Raft groups.
//!
//! In a *handover*, which `resign` also starts, a leader passes its shard to a chosen successor.

use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold_limit::{Algorithm, CommitMode};
use leasehold_model::Nanos;
use leasehold_shard::Bounds;

use super::super::*;
use super::nodes::*;
use crate::Count;
use crate::machine::ShardMachine;

const GROUP: GroupId = GroupId::of_shard(ShardId(0));

/// 1,000 tokens in any minute, of which 50 may be uncommitted.
fn limit() -> LimitSpec {
    let spec = spec(Algorithm::SlidingLog, 1_000, Nanos::from_secs(60));
    LimitSpec { limit: spec.limit.with_commit_mode(CommitMode::WriteBehind), ..spec }
}

/// Checks key 1 through `node` until `leader` has admitted one check from memory. Returns how many were admitted in all.
async fn check_until_answered_from_memory(nodes: &TestCluster, node: u64, leader: u64) -> u64 {
    let answered_from_memory = || nodes.router(leader).counts().of(Count::Unlogged);
    let (before, mut admitted) = (answered_from_memory(), 0);
    while answered_from_memory() == before {
        assert!(
            acquire(&nodes.router(node), one_token_per_key(None, &limit(), &[key_on_shard(0, 1)]))
                .await
                .admitted
        );
        admitted += 1;
    }
    admitted
}

/// Commits an entry, and so any takeover that is due.
async fn commit(router: &Router) {
    let acquired = acquire(router, one_token_per_key(None, &hourly_limit(10), &[key_on_shard(0, 9)])).await;
    assert!(acquired.admitted, "{acquired:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_from_memory_is_seen_at_once_and_reaches_every_replica() {
    let nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let mut admitted = 0;
    for node in 1..=3 {
        admitted += check_until_answered_from_memory(&nodes, node, leader).await;
        assert_eq!(
            remaining(&nodes.router(node % 3 + 1), &limit(), key_on_shard(0, 1)).await,
            1_000 - admitted
        );
    }
    for node in nodes.nodes.values() {
        let is_closed = |machine: &ShardMachine| machine.shard.standing().lease.is_none();
        until("the idle lease is closed", || node.runner.with_machine(GROUP, is_closed) == Some(true)).await;
    }
    nodes.await_equal_replicas(0).await;
    assert_eq!(remaining(&nodes.router(1), &limit(), key_on_shard(0, 1)).await, 1_000 - admitted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_leader_checks_locally_and_only_what_needs_no_commit() {
    let nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let (router, one) = (nodes.router(leader), demand(key_on_shard(0, 1), 0, 1));
    let admits = |reply: Reply| matches!(reply, Reply::Acquired(acquired) if acquired.admitted);
    let mut admitted = 0;
    loop {
        admitted += check_until_answered_from_memory(&nodes, leader, leader).await;
        assert_eq!(nodes.router(leader % 3 + 1).check_locally(&limit(), one, None), None);
        assert_eq!(router.check_locally(&limit(), demand(key_on_shard(0, 1), 0, 51), None), None);
        // The standing lease may just have ended.
        if router.check_locally(&limit(), one, None).is_some_and(admits) {
            break;
        }
    }
    assert_eq!(remaining(&router, &limit(), key_on_shard(0, 1)).await, 1_000 - admitted - 1);

    let (last, request_id) = (demand(key_on_shard(0, 2), 0, 1), |seq| Some(RequestId { session: 1, seq }));
    assert_eq!(router.check_locally(&hourly_limit(1), last, request_id(1)), None);
    assert!(acquire(&router, one_token_per_key(request_id(1), &hourly_limit(1), &[last.key])).await.admitted);
    let retry_and_next =
        [1, 2].map(|seq| router.check_locally(&hourly_limit(1), last, request_id(seq)).map(admits));
    assert_eq!(retry_and_next, [Some(true), Some(false)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_costs_a_counter_at_most_its_allowance_and_gives_it_nothing() {
    let mut nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let admitted = check_until_answered_from_memory(&nodes, leader, leader).await;
    nodes.kill(leader).await;
    let router = nodes.router(nodes.leader_of_shard(0).await);
    commit(&router).await;
    let left = remaining(&router, &limit(), key_on_shard(0, 1)).await;
    assert!((950 - admitted..=1_000 - admitted).contains(&left), "{left} left after {admitted}");
    nodes.await_equal_replicas(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handover_costs_nothing() {
    let nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let admitted = check_until_answered_from_memory(&nodes, leader, leader).await;
    nodes
        .router(leader)
        .leaders()
        .transfer_leadership(GROUP, NodeId(leader % 3 + 1), TEST_TIMEOUT)
        .await
        .unwrap();
    commit(&nodes.router(leader)).await;
    assert_eq!(remaining(&nodes.router(leader), &limit(), key_on_shard(0, 1)).await, 1_000 - admitted);
    assert_eq!(remaining(&nodes.router(leader), &limit(), key_on_shard(0, 2)).await, 1_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_kept_closed_takes_no_standing_lease_as_the_next_leader() {
    let nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let successor = leader % 3 + 1;
    let (router, routers) = (nodes.router(successor), [1, 2, 3].map(|node| nodes.router(node)));
    // A stall of the machine can make any of them the next leader.
    for router in &routers {
        router.leaders().keep_standing_lease_closed(GROUP, Duration::from_secs(3_600)).await;
    }

    nodes.move_leader(0, successor).await;

    for _ in 0..10 {
        assert!(acquire(&router, one_token_per_key(None, &limit(), &[key_on_shard(0, 1)])).await.admitted);
    }
    assert_eq!(routers.map(|router| router.counts().of(Count::Unlogged)), [0; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_waits_for_a_handover_instead_of_being_refused_at_once() {
    let mut nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let (router, gone) = (nodes.router(leader), leader % 3 + 1);
    nodes.kill(gone).await;
    commit(&router).await;
    // The successor lacks an entry, so the handover lasts until it is dropped.
    let runner = nodes.nodes[&leader].runner.clone();
    let mut handover = Box::pin(runner.resign(GROUP, NodeId(gone), TEST_TIMEOUT));
    assert!((&mut handover).now_or_never().is_none());
    let batch = Arc::new(one_token_per_key(None, &limit(), &[key_on_shard(0, 1)]));
    let mut request = Box::pin(router.leaders().submit(ShardId(0), batch, TEST_TIMEOUT));
    assert!((&mut request).now_or_never().is_none());
    drop(handover);
    until("it serves again", || runner.is_leader(GROUP)).await;
    assert_eq!(request.await.unwrap().len(), 1);
}

/// On one thread, so that the leader's task cannot commit the usage before the shard is handed over.
#[tokio::test]
async fn a_leader_that_lost_its_shard_with_work_pending_commits_when_it_leads_again() {
    let nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let (router, other) = (nodes.router(leader), leader % 3 + 1);
    // Not the key of `commit`, which has another limit.
    let mut keys = 10..;
    while !router.leaders().has_work(ShardId(0)) {
        let batch = one_token_per_key(None, &limit(), &[key_on_shard(0, keys.next().unwrap())]);
        if router.leaders().answer_from_memory(ShardId(0), &batch.limits, &batch.commands[0]).is_none() {
            check_until_answered_from_memory(&nodes, leader, leader).await;
        }
    }
    nodes.nodes[&leader].runner.resign(GROUP, NodeId(other), TEST_TIMEOUT).await.unwrap();
    commit(&nodes.router(other)).await;
    nodes.await_equal_replicas(0).await;
    nodes.nodes[&other].runner.resign(GROUP, NodeId(leader), TEST_TIMEOUT).await.unwrap();
    assert_eq!(nodes.leader_of_shard(0).await, leader);
    commit(&nodes.router(other)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_its_feature_level_every_check_commits_first() {
    let nodes = TestCluster::at_feature_level_one(1, Bounds::default(), |_, _| {}).await;
    nodes.raise_level(leasehold_control::FeatureLevels::WRITE_BEHIND - 1).await;
    for router in nodes.routers().into_iter().cycle().take(30) {
        let batch = one_token_per_key(None, &limit(), &[key_on_shard(0, 1)]);
        assert!(acquire_within(&router, batch, Duration::from_secs(20)).await.unwrap().admitted);
    }
    // An entry whose leader lost its lease meanwhile is not counted, although it may have been committed.
    let unknown: u64 = nodes.routers().iter().map(|router| router.counts().of(Count::Unknown)).sum();
    let logged = nodes.logged_entries_and_commands().1;
    assert!(logged.abs_diff(30) <= unknown, "{logged} logged, {unknown} unknown");
}
