//! Routing with wrong or missing *hints*: gossip's guesses at a group's leader.

use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_control::{Command as ControlCommand, Reply as ControlReply, RulesChange};
use leasehold_model::RulesVersion;

use super::super::*;
use super::nodes::*;

fn rules() -> ControlCommand {
    let text = Some("domain: api\n".into());
    ControlCommand::Rules(RulesChange { domain: "api".into(), text, expected: None, by: "a test".into() })
}

/// Hints that cycle through the three replicas, the requesting node itself and an unknown node.
fn rotating_hints() -> impl Fn(GroupId) -> Option<NodeId> {
    let asked = AtomicU64::new(0);
    move |_| {
        Some(NodeId(
            [1, 99, 2, NODE_WITHOUT_REPLICAS, 3]
                [usize::try_from(asked.fetch_add(1, Ordering::SeqCst) % 5).unwrap()],
        ))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_control_state_finds_the_control_leader_among_its_connections() {
    let mut nodes = TestCluster::with_shards(1).await;
    let router = nodes.router_without_replicas(watch::channel(Arc::default()).1, |_| None).await;
    let reply = router.command(rules(), Instant::now() + TEST_TIMEOUT).await;
    assert_eq!(reply, Ok(ControlReply::Rules(RulesVersion(1))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hint_at_a_node_that_does_not_lead_costs_a_detour_to_the_one_that_does() {
    let mut nodes = TestCluster::with_shards(1).await;
    let leader = nodes.leader_of_shard(0).await;
    let router = nodes.router_without_replicas(nodes.control(1), move |_| Some(NodeId(leader % 3 + 1))).await;
    let batch = one_token_per_key(None, &hourly_limit(1), &[key_on_shard(0, 1)]);
    assert!(acquire(&router, batch.clone()).await.admitted);
    assert!(!acquire(&router, batch).await.admitted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_hints_say_each_ask_is_answered_and_charged_once() {
    let mut nodes = TestCluster::with_shards(2).await;
    let router = nodes.router_without_replicas(nodes.control(1), rotating_hints()).await;
    let mut admitted = 0;
    for n in 0..60 {
        let batch = one_token_per_key(None, &hourly_limit(20), &[key_on_shard(n % 2, 1)]);
        admitted += u64::from(acquire(&router, batch).await.admitted);
    }
    assert_eq!(admitted, 40);
    let reply = router.command(rules(), Instant::now() + TEST_TIMEOUT).await;
    assert_eq!(reply, Ok(ControlReply::Rules(RulesVersion(1))));
}
