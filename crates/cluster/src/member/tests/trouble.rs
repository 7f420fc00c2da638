//! A cluster whose gossip is cut or forged, and a node that is cut off.

use std::net::UdpSocket;
use std::time::Duration;

use leasehold_control::{Command, Reply, RulesChange};
use tokio::time::{Instant, sleep};

use super::support::{
    NodeSetup, WITHOUT_STATE_HASHES, await_control_state, await_healthy, limit_concurrent_clusters,
    seed_setups, start_all, stop_all, until,
};
use crate::{Cluster, GossipKey};

fn rules(text: &str) -> Command {
    Command::Rules(RulesChange {
        domain: "extra".into(),
        text: Some(text.into()),
        expected: None,
        by: "a test".into(),
    })
}

/// Every node gets a rule change through, and every shard has a leader.
async fn check_serves(nodes: &[Cluster]) {
    for (index, node) in nodes.iter().enumerate() {
        let text = format!("domain: extra # {index}\n");
        let deadline = Instant::now() + Duration::from_secs(10);
        let reply = node.command(rules(&text), deadline).await.unwrap();
        assert!(matches!(reply, Reply::Rules(_)), "{reply:?}");
        for other in nodes {
            let has = |control: &leasehold_control::Control| {
                control.rules().get("extra").is_some_and(|rules| *rules.text == *text)
            };
            await_control_state(other, "the new rules", has).await;
        }
    }
    until("all shards are led", async || {
        let report = nodes[0].report(WITHOUT_STATE_HASHES).await.unwrap();
        report.shards.iter().all(|shard| shard.leader.is_some())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_bootstraps_and_serves_without_gossip() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_setups(3);
    for (index, setup) in setups.iter_mut().enumerate() {
        // Each node has a different key, so none can decrypt the others' gossip.
        setup.config.gossip_key = GossipKey::from_bytes([u8::try_from(index).unwrap(); 32]);
    }
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    check_serves(&nodes).await;
    let accepted_datagrams = |node: &Cluster| node.gossip_counts().heard;
    assert!(nodes.iter().all(|node| accepted_datagrams(node) == 0));
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_and_random_datagrams_change_nothing() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let flood = tokio::task::spawn_blocking({
        let targets: Vec<_> = nodes.iter().map(|node| node.addresses().gossip).collect();
        move || flood(&targets)
    });
    check_serves(&nodes).await;
    flood.await.unwrap();
    await_healthy(&nodes).await;
    let dropped = |node: &Cluster| node.gossip_counts().dropped.iter().sum::<u64>();
    assert!(nodes.iter().all(|node| dropped(node) > 100));
    stop_all(&nodes).await;
}

/// Garbage of all lengths, for a second.
fn flood(targets: &[std::net::SocketAddr]) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for round in 0..1_000_usize {
        let datagram: Vec<u8> = (0..round % 1_400).map(|at| (at * 31 + round).to_le_bytes()[0]).collect();
        for target in targets {
            let _ = socket.send_to(&datagram, target);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_node_is_unready_until_its_peers_return() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    nodes[1].0.kill().await;
    nodes[2].0.kill().await;
    until("it says so", async || {
        nodes[0].health().is_err_and(|why| why.starts_with("no leader of the control group is reachable"))
    })
    .await;
    let back = start_all(&setups[1..]).await;
    let nodes = vec![nodes[0].clone(), back[0].clone(), back[1].clone()];
    await_healthy(&nodes).await;
    check_serves(&nodes).await;
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_killing_all_nodes() {
    let _permit = limit_concurrent_clusters().await;
    let setups: Vec<NodeSetup> = seed_setups(3);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    check_serves(&nodes).await;
    for node in &nodes {
        node.0.kill().await;
    }
    sleep(Duration::from_millis(50)).await;
    let nodes = start_all(&setups).await;
    for node in &nodes {
        await_control_state(node, "the last rules", |control| {
            control.rules().get("extra").is_some_and(|rules| *rules.text == *"domain: extra # 2\n")
        })
        .await;
    }
    stop_all(&nodes).await;
}
