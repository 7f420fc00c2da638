//! Bootstrap through one DNS name that resolves to every node, as that of a headless Kubernetes Service does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Access, CallError, Incoming, Refusal};
use leasehold_wire::peer::{JoinReply, JoinRequest};

use super::support::{
    NodeSetup, await_control_state, await_healthy, await_waiting_message, limit_concurrent_clusters,
    seed_setups, start_all, stop_all, until,
};
use crate::Cluster;
use crate::member::seeds;
use crate::peers::calls::{JOIN, RESERVE_FOR_BOOTSTRAP};
use crate::peers::resolve::FAKE_DNS_RECORDS;

fn setups_behind_name(name: &str, nodes: usize, expected: usize) -> Vec<NodeSetup> {
    let mut setups = seed_setups(nodes);
    for setup in &mut setups {
        setup.config.seeds = vec![format!("{name}.test:7601"); expected];
    }
    setups
}

fn publish_dns_records(setups: &[NodeSetup]) {
    FAKE_DNS_RECORDS
        .lock()
        .extend(setups.iter().map(|setup| (setup.config.seeds[0].clone(), setup.config.peers_listen)));
}

async fn assert_one_cluster(nodes: &[Cluster]) {
    for node in nodes {
        await_control_state(node, "it knows all nodes", |control| control.nodes().len() == nodes.len()).await;
    }
    await_healthy(nodes).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_expected_nodes_form_one_cluster_however_late_their_addresses_appear() {
    let _permit = limit_concurrent_clusters().await;
    let setups = setups_behind_name("expected", 4, 3);
    let nodes = start_all(&setups).await;
    await_waiting_message(&nodes[0], "its name has no address").await;
    for found in 1..=2 {
        publish_dns_records(&setups[found - 1..found]);
        await_waiting_message(&nodes[0], &format!("found {found} of the 3")).await;
    }
    publish_dns_records(&setups[2..]);
    assert_one_cluster(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_expected_size_a_node_waits_for_the_other_addresses() {
    let _permit = limit_concurrent_clusters().await;
    let setups = setups_behind_name("unsized", 3, 1);
    publish_dns_records(&setups[..1]);
    let mut nodes = start_all(&setups[..1]).await;
    await_waiting_message(&nodes[0], "for more nodes behind the seed's name").await;
    publish_dns_records(&setups[1..]);
    await_waiting_message(&nodes[0], &format!("{} (unreachable)", setups[2].peer_address())).await;
    nodes.extend(start_all(&setups[1..]).await);
    assert_one_cluster(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_reserved_for_one_bootstrap_at_a_time() {
    let setups = setups_behind_name("rivals", 3, 2);
    let nodes = start_all(&setups).await;
    for (rival, expected) in
        [(1, Ok(Bytes::new())), (2, Err(CallError::Refused(Refusal::Busy))), (1, Ok(Bytes::new()))]
    {
        let (rival, within) = (&nodes[rival].0, Duration::from_secs(10));
        let request = rival.bootstrap_state.discovery_request().clone().encode();
        let reply = rival
            .transport
            .call_address(&setups[0].peer_address(), RESERVE_FOR_BOOTSTRAP, request, within)
            .await;
        assert_eq!(reply.map(|(_, reply)| reply), expected);
    }
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_although_the_first_seeds_know_no_leader() {
    let _permit = limit_concurrent_clusters().await;
    let setups = setups_behind_name("leaderless", 4, 3);
    publish_dns_records(&setups);
    let mut nodes = start_all(&setups[..3]).await;
    await_healthy(&nodes).await;
    for node in &nodes[..2] {
        let handler = Arc::clone(&node.0.services().unwrap().join_handler);
        // A request that the last seed forwards is still answered.
        node.0.transport.register(JOIN, Access::Anyone, move |call: Incoming| {
            let handler = Arc::clone(&handler);
            async move {
                let reply = match call.from {
                    Some(_) => handler.admit(JoinRequest::decode(call.payload).unwrap()).await,
                    None => JoinReply::Later("the control group has no leader now".to_owned()),
                };
                Ok(reply.encode())
            }
        });
    }
    nodes.push(setups[3].start().await);
    assert_one_cluster(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_search_for_a_lost_member_opens_no_connection_to_the_others() {
    let _permit = limit_concurrent_clusters().await;
    let setups = setups_behind_name("lost", 3, 3);
    publish_dns_records(&setups);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let to_ask = async || seeds::look_up(&nodes[0].0).await.unknown;
    until("it knows who is at each seed", async || to_ask().await.is_empty()).await;
    nodes[2].0.kill().await;
    until("it asks only for the lost one", async || to_ask().await == [setups[2].peer_address()]).await;
    stop_all(&nodes).await;
}
