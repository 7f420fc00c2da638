//! Nodes that give up their replicas.

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Reply};
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use leasehold_wire::peer::{Change, ChangeReply, ChangeRequest};
use tokio::time::Instant;

use super::support::{
    TEST_TIMEOUT, WITHOUT_STATE_HASHES, await_healthy, limit_concurrent_clusters, seed_setups, start_all,
    stop_all, until,
};
use crate::Cluster;
use crate::peers::calls::CHANGE;

const GROUP: GroupId = GroupId::CONTROL;

/// Three nodes: first the leader of [`GROUP`].
async fn leader_first(mut nodes: Vec<Cluster>) -> Vec<Cluster> {
    await_healthy(&nodes).await;
    until("the group has a leader", async || nodes.iter().any(leads)).await;
    nodes.sort_by_cached_key(|node| !leads(node));
    nodes
}

fn leads(node: &Cluster) -> bool {
    node.0.services().unwrap().runner.is_leader(GROUP)
}

async fn request(from: &Cluster, to: NodeId, change: Change) -> ChangeReply {
    let request = ChangeRequest { group: GROUP.0, change }.encode();
    ChangeReply::decode(from.0.transport.call(to, CHANGE, GROUP, request, TEST_TIMEOUT).await.unwrap())
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_to_leave_passes_over_a_successor_that_is_stopping() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let nodes = leader_first(start_all(&setups).await).await;
    nodes[1].hand_over(TEST_TIMEOUT).await;
    request(&nodes[2], nodes[0].node(), Change::Transfer(nodes[1].node())).await;
    until("the group has a leader", async || nodes.iter().any(leads)).await;
    assert!(!leads(&nodes[1]));
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_does_not_count_as_willing_to_lead() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let nodes = leader_first(start_all(&setups).await).await;
    // The leader goes last, and so finds no successor.
    for node in nodes.iter().rev() {
        node.hand_over(TEST_TIMEOUT).await;
    }
    let reply = request(&nodes[1], nodes[0].node(), Change::Transfer(nodes[0].node())).await;
    assert_eq!(reply, ChangeReply::Refused("the node is stopping".to_owned()));
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_does_not_remove_itself_without_a_handover() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let nodes = leader_first(start_all(&setups).await).await;
    let others = Change::Voters(nodes[1..].iter().map(Cluster::node).collect());
    assert_ne!(request(&nodes[1], nodes[0].node(), others).await, ChangeReply::Done);
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_decommissioned_node_is_unhealthy_so_that_its_sidecars_leave() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(4);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let leave =
        Command::SetStanding { node: nodes[3].node(), standing: NodeState::Leaving, by: "a test".into() };
    assert_eq!(nodes[0].command(leave, Instant::now() + TEST_TIMEOUT).await, Ok(Reply::Done));
    until("it has left", async || *nodes[3].left().borrow()).await;
    assert!(nodes[3].health().is_err_and(|why| why.contains("decommissioned")), "{:?}", nodes[3].health());
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_stays_if_it_comes_as_soon_as_the_node_is_ready() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let mut nodes = start_all(&setups).await;
    let drain_once_ready = async |node: &Cluster| {
        await_healthy(std::slice::from_ref(node)).await;
        let drain =
            Command::SetStanding { node: node.node(), standing: NodeState::Draining, by: "a test".into() };
        assert_eq!(node.command(drain, Instant::now() + TEST_TIMEOUT).await, Ok(Reply::Done));
        until("it is drained", async || node.health().is_err_and(|why| why.contains("drained"))).await;
    };
    drain_once_ready(&nodes[2]).await;
    nodes[2].shutdown().await;
    nodes[2] = setups[2].start().await;
    drain_once_ready(&nodes[2]).await;
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_that_is_declared_dead_hands_its_shards_over() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(4);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let runner = &nodes[3].0.services().unwrap().runner;
    let leads_a_shard = || runner.groups().into_iter().any(|group| group != GROUP && runner.is_leader(group));
    until("it leads a shard", async || leads_a_shard()).await;
    let dead = nodes[0].report(WITHOUT_STATE_HASHES).await.unwrap().declare_dead(nodes[3].node(), "a test");
    assert_eq!(nodes[0].command(dead, Instant::now() + TEST_TIMEOUT).await, Ok(Reply::Done));
    until("it leads none", async || !leads_a_shard()).await;
    stop_all(&nodes).await;
}
