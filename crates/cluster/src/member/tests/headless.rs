//! Bootstrap through one name that stands for every node.

use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{CallError, Refusal};

use super::support::{Spot, healthy, member, spots, start_all, stop_all, turn, waits};
use crate::Cluster;
use crate::peers::calls::RESERVE;
use crate::peers::resolve::HOSTS;

fn behind(name: &str, nodes: usize, expected: usize) -> Vec<Spot> {
    let mut spots = spots(nodes, 0);
    for spot in &mut spots {
        spot.config.seeds = vec![format!("{name}.test:7601"); expected];
    }
    spots
}

fn publish(spots: &[Spot]) {
    HOSTS.lock().extend(spots.iter().map(|spot| (spot.config.seeds[0].clone(), spot.config.peers_listen)));
}

async fn assert_one_cluster(nodes: &[Cluster]) {
    for node in nodes {
        member(node, "it knows all nodes", |control| control.nodes().len() == nodes.len()).await;
    }
    healthy(nodes).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_expected_nodes_form_one_cluster_however_late_their_addresses_appear() {
    let _turn = turn().await;
    let spots = behind("expected", 4, 3);
    let nodes = start_all(&spots).await;
    waits(&nodes[0], "its name has no address").await;
    for found in 1..=2 {
        publish(&spots[found - 1..found]);
        waits(&nodes[0], &format!("found {found} of the 3")).await;
    }
    publish(&spots[2..]);
    assert_one_cluster(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_expected_size_a_node_waits_for_the_other_addresses() {
    let _turn = turn().await;
    let spots = behind("unsized", 3, 1);
    publish(&spots[..1]);
    let mut nodes = start_all(&spots[..1]).await;
    waits(&nodes[0], "for more nodes behind the seed's name").await;
    publish(&spots[1..]);
    waits(&nodes[0], &format!("{} (unreachable)", spots[2].peers())).await;
    nodes.extend(start_all(&spots[1..]).await);
    assert_one_cluster(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_reserved_for_one_bootstrap_at_a_time() {
    let spots = behind("rivals", 3, 2);
    let nodes = start_all(&spots).await;
    for (rival, expected) in
        [(1, Ok(Bytes::new())), (2, Err(CallError::Refused(Refusal::Busy))), (1, Ok(Bytes::new()))]
    {
        let (rival, within) = (&nodes[rival].0, Duration::from_secs(10));
        let request = rival.bootstrap_state.request().clone().encode();
        let reply = rival.transport.call_address(&spots[0].peers(), RESERVE, request, within).await;
        assert_eq!(reply.map(|(_, reply)| reply), expected);
    }
    stop_all(&nodes).await;
}
