//! A cluster without faults.

use std::time::Duration;

use leasehold_control::{
    Command as ControlCommand, FeatureLevels, NodeRecord, Refusal as ControlRefusal, Reply as ControlReply,
};
use leasehold_limit::Algorithm;
use leasehold_model::{Nanos, RequestId, RulesVersion};
use leasehold_placement::NodeState;
use leasehold_shard::{Bounds, Command, Reset};
use leasehold_wire::peer::{ForwardedBatch, LeaderResponse};
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::super::*;
use super::nodes::*;
use crate::Count;
use crate::peers::calls;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_answers_and_all_together_admit_exactly_the_limit() {
    let nodes = TestCluster::with_shards(4).await;
    let limit = hourly_limit(100);
    let mut asks = JoinSet::new();
    for (n, router) in nodes.routers().into_iter().cycle().take(600).enumerate() {
        let batch = one_token_per_key(None, &limit, &[key_on_shard(u32::try_from(n / 3 % 4).unwrap(), 1)]);
        asks.spawn(async move { u64::from(acquire(&router, batch).await.admitted) });
    }
    assert_eq!(asks.join_all().await.into_iter().sum::<u64>(), 400);
    for shard in 0..4 {
        assert_eq!(remaining(&nodes.router(1), &limit, key_on_shard(shard, 1)).await, 0);
        nodes.await_equal_replicas(shard).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_without_a_callers_request_id_write_no_log_entries() {
    let nodes = TestCluster::with_shards(1).await;
    let limit = hourly_limit(1);
    assert!(acquire(&nodes.router(1), one_token_per_key(None, &limit, &[key_on_shard(0, 1)])).await.admitted);
    let before = nodes.logged_entries_and_commands();
    for router in nodes.routers() {
        for _ in 0..50 {
            assert!(!acquire(&router, one_token_per_key(None, &limit, &[key_on_shard(0, 1)])).await.admitted);
        }
    }
    assert_eq!(nodes.logged_entries_and_commands(), before);
    let answered_from_memory = nodes.router(1).counts().of(Count::Unlogged);
    assert_eq!(answered_from_memory, 150);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_under_its_id_is_charged_once_and_answered_the_same_by_any_node() {
    let nodes = TestCluster::with_shards(1).await;
    let limit = hourly_limit(2);
    let ask = |seq| one_token_per_key(Some(RequestId { session: 9, seq }), &limit, &[key_on_shard(0, 1)]);
    let mut answers = Vec::new();
    for seq in [1, 2, 3] {
        let first = acquire(&nodes.router(1), ask(seq)).await;
        for router in nodes.routers() {
            assert_eq!(acquire(&router, ask(seq)).await, first);
        }
        answers.push(first.admitted);
    }
    assert_eq!(answers, [true, true, false]);
    // The denial was remembered: it stays one although there is room again.
    let reset = Command::Reset(Reset { keys: vec![key_on_shard(0, 1)] });
    let batch = Batch { commands: vec![reset], ..Batch::default() };
    let done = nodes.router(2).propose(batch, Instant::now() + TEST_TIMEOUT).await;
    assert_eq!(done, Ok(vec![Reply::Reset(1)]));
    assert!(!acquire(&nodes.router(3), ask(3)).await.admitted);
    assert!(acquire(&nodes.router(3), ask(4)).await.admitted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_that_nobody_will_ask_for_again_are_not_kept() {
    // The reply cache holds only a fraction of the 100,000 replies, so keeping them would refuse requests.
    let bounds = Bounds { replies_per_tenant_max: 5_000, ..Bounds::default() };
    let nodes = TestCluster::with_bounds_and_clocks(1, bounds, |_, _| {}).await;
    let limit = spec(Algorithm::TokenBucket { burst: 1_000_000 }, 1, Nanos::from_secs(3600));
    let most = std::sync::atomic::AtomicUsize::new(0);
    let rounds = 100;
    for _ in 0..rounds {
        let mut asks = JoinSet::new();
        for router in nodes.routers().into_iter().cycle().take(10) {
            let mut batch = one_token_per_key(None, &limit, &[key_on_shard(0, 1)]);
            batch.commands = vec![batch.commands[0].clone(); 100];
            asks.spawn(async move { router.propose(batch, Instant::now() + TEST_TIMEOUT).await.unwrap() });
        }
        for reply in asks.join_all().await.into_iter().flatten() {
            assert!(matches!(&reply, Reply::Acquired(acquired) if acquired.admitted), "{reply:?}");
        }
        most.fetch_max(nodes.key_and_reply_counts(1, 0).1, std::sync::atomic::Ordering::Relaxed);
    }
    let (stored, most) = (nodes.key_and_reply_counts(1, 0), most.into_inner());
    assert!(most <= 3_000 && stored.0 == 1, "at most {most} replies, {stored:?} in the end");
    let left = remaining(&nodes.router(1), &limit, key_on_shard(0, 1)).await;
    assert_eq!(left, 1_000_000 - rounds * 1_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_answers_who_leads() {
    let nodes = TestCluster::with_shards(1).await;
    let group = GroupId::of_shard(ShardId(0));
    nodes.nodes[&1].runner.transfer(group, NodeId(3), TEST_TIMEOUT).await.unwrap();
    assert_eq!(nodes.leader_of_shard(0).await, 3);
    let batch = one_token_per_key(None, &hourly_limit(1), &[key_on_shard(0, 1)]);
    let ask = ForwardedBatch { batch, traces: Vec::new() }.encode();
    let transport = &nodes.nodes[&2].router.host().transport;
    let answer = transport.call(NodeId(1), calls::SHARD_COMMANDS, group, ask, TEST_TIMEOUT).await.unwrap();
    let expected = LeaderResponse::<Vec<Reply>>::NotLeader { hint: Some(NodeId(3)) };
    assert_eq!(LeaderResponse::decode(answer), Ok(expected));
    assert_eq!(nodes.key_and_reply_counts(3, 0).0, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_shard_forgets_what_is_fresh_and_an_empty_one_gets_no_entries() {
    let bounds = Bounds { retry_window: Nanos::from_millis(50), ..Bounds::default() };
    let nodes = TestCluster::with_bounds_and_clocks(2, bounds, |_, _| {}).await;
    let limit = spec(Algorithm::TokenBucket { burst: 1 }, 20, Nanos::from_secs(1));
    // Shard 1 records this id, to detect its reuse.
    let id = Some(RequestId { session: 1, seq: 2 });
    assert!(acquire(&nodes.router(1), one_token_per_key(id, &limit, &[key_on_shard(0, 1)])).await.admitted);
    assert_eq!(nodes.key_and_reply_counts(1, 0), (1, 1));
    until("it is empty", || {
        nodes.routers().iter().for_each(Router::tick);
        (1..=3).all(|node| {
            [nodes.key_and_reply_counts(node, 0), nodes.key_and_reply_counts(node, 1)] == [(0, 0); 2]
        })
    })
    .await;
    sleep_until(Instant::now() + Duration::from_millis(100)).await;
    let before = nodes.logged_entries_and_commands();
    for _ in 0..20 {
        nodes.routers().iter().for_each(Router::tick);
        sleep_until(Instant::now() + Duration::from_millis(5)).await;
    }
    assert_eq!(nodes.logged_entries_and_commands(), before);
    nodes.await_equal_replicas(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_rule_change_that_conflicts_with_its_first_attempt_succeeds() {
    let nodes = TestCluster::with_shards(1).await;
    let rules = |text: &str| {
        ControlCommand::Rules(leasehold_control::RulesChange {
            domain: "api".into(),
            text: Some(text.into()),
            expected: Some(RulesVersion(0)),
            by: "a test".into(),
        })
    };
    let deadline = Instant::now() + TEST_TIMEOUT;
    let done = nodes.router(2).command(rules("a"), deadline).await;
    assert_eq!(done, Ok(ControlReply::Rules(RulesVersion(1))));
    let conflict = ControlReply::Refused(ControlRefusal::RulesConflict(RulesVersion(1)));
    assert_eq!(nodes.router(3).command(rules("a"), deadline).await, Ok(conflict));
    for router in nodes.routers() {
        let same = router.resolve_conflict(&rules("a"), RulesVersion(1), deadline).await;
        assert_eq!(same, Ok(ControlReply::Rules(RulesVersion(1))));
        assert_eq!(router.resolve_conflict(&rules("b"), RulesVersion(1), deadline).await, Ok(conflict));
    }
    let behind = nodes.router(1).resolve_conflict(&rules("a"), RulesVersion(2), Instant::now()).await;
    assert_eq!(behind, Err(RequestError::Deadline), "a replica that is behind cannot tell");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_has_applied_a_command_when_it_confirms_it() {
    let nodes = TestCluster::with_shards(1).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    for (node, asked) in (10..).map(NodeId).zip([1, 2, 3].repeat(3)) {
        let (router, control) = (nodes.router(asked), nodes.control(asked));
        let standing = || control.borrow().nodes().get(&node).map(|record| record.standing);
        let register = ControlCommand::Register(record(node));
        assert_eq!(router.command(register, deadline).await, Ok(ControlReply::Done));
        until("the node is registered", || standing().is_some()).await;

        let leave = ControlCommand::SetStanding { node, standing: NodeState::Leaving, by: "a test".into() };
        assert_eq!(router.command(leave, deadline).await, Ok(ControlReply::Done));
        assert_eq!(standing(), Some(NodeState::Leaving));

        let forget = ControlCommand::Forget { node, by: "a test".into() };
        assert_eq!(router.command(forget, deadline).await, Ok(ControlReply::Done));
        assert_eq!(standing(), None);

        let mut map = control.borrow().map().clone();
        map.epoch.0 += 1;
        let epoch = map.epoch;
        assert_eq!(
            router.command(ControlCommand::SetMap { map }, deadline).await,
            Ok(ControlReply::Map(epoch))
        );
        assert_eq!(control.borrow().epoch(), epoch);
        for id in 1..=3 {
            until("all have the map", || nodes.control(id).borrow().epoch() == epoch).await;
        }
    }
}

fn record(id: NodeId) -> NodeRecord {
    NodeRecord {
        id,
        name: format!("n{id}").into(),
        peer_address: "".into(),
        gossip_address: "".into(),
        client_address: "".into(),
        zone: "".into(),
        region: "".into(),
        weight: 100,
        standing: NodeState::Active,
        levels: FeatureLevels::SUPPORTED,
    }
}
