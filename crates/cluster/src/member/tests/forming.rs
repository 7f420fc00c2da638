//! Successful and blocked bootstraps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_control::ClusterId;
use leasehold_identity::issue::{Validity, ca, issue};
use leasehold_identity::{Credentials, Pem};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use super::support::{
    NodeSetup, await_control_state, await_healthy, await_waiting_message, limit_concurrent_clusters,
    seed_setups, start_all, stop_all,
};
use crate::Cluster;

/// The cluster that a node belongs to, once it has its first rules.
async fn formed(node: &Cluster) -> ClusterId {
    let control =
        await_control_state(node, "a cluster with rules", |control| control.rules().len() == 1).await;
    control.cluster().unwrap().id
}

async fn all_formed(nodes: &[Cluster]) -> BTreeSet<ClusterId> {
    let mut clusters = BTreeSet::new();
    for node in nodes {
        clusters.insert(formed(node).await);
    }
    clusters
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_seeds_bootstrap_one_cluster_in_any_start_order() {
    let _permit = limit_concurrent_clusters().await;
    for order in [[0, 1, 2], [2, 0, 1], [1, 2, 0]] {
        let setups = seed_setups(3);
        let mut nodes = Vec::new();
        for index in order {
            nodes.push(setups[index].start().await);
            sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(all_formed(&nodes).await.len(), 1, "{order:?}");
        await_healthy(&nodes).await;
        stop_all(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_seed_bootstraps_a_single_node_cluster() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(1);
    let nodes = start_all(&setups).await;
    let control = await_control_state(&nodes[0], "a map", |control| control.epoch().0 == 1).await;
    assert!(control.map().shards.iter().all(|placement| placement.replicas == [nodes[0].node()]));
    await_healthy(&nodes).await;
    stop_all(&nodes).await;
}

/// The store of a standalone node with `data:` is such a cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_seed_on_loopback_starts_with_a_certificate_that_peers_would_refuse() {
    let _permit = limit_concurrent_clusters().await;
    let expired = Validity { now: 1_600_000_000, days: 1 };
    let ca = ca("main", expired).unwrap();
    let name = "leasehold://main/node/n0".parse().unwrap();
    let own = issue(&ca, &name, &["localhost".to_owned()], expired).unwrap();
    let pem = Pem { ca: ca.certificate, certificate: own.certificate, key: own.key };
    let credentials = Credentials::new(&pem).unwrap();
    let failed_handshakes = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&failed_handshakes);
    credentials.on_failed_handshake(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    let mut setups = seed_setups(1);
    setups[0].config.credentials = Some(credentials);
    for start in ["the first start", "a restart"] {
        let nodes = start_all(&setups).await;
        await_healthy(&nodes).await;
        assert_eq!(failed_handshakes.load(Ordering::Relaxed), 0, "{start}");
        stop_all(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_waits_for_a_missing_seed_and_names_it() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let mut nodes = vec![setups[0].start().await, setups[1].start().await];
    let missing = format!("waiting for seed nodes: {} (unreachable)", setups[2].peer_address());
    for node in &nodes {
        await_waiting_message(node, &missing).await;
        assert_eq!(node.health(), Err(missing.clone()));
    }
    nodes.push(setups[2].start().await);
    assert_eq!(all_formed(&nodes).await.len(), 1);
    stop_all(&nodes).await;
}

/// Checks that a mismatch on the third seed is reported on both sides, and blocks bootstrap until it is fixed.
async fn check_mismatch(misconfigure: impl FnOnce(&mut NodeSetup), others_say: &str, it_says: &str) {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_setups(3);
    let right = setups[2].config.clone();
    misconfigure(&mut setups[2]);
    let mut nodes = start_all(&setups).await;
    await_waiting_message(&nodes[0], &format!("{} (says {others_say})", setups[2].peer_address())).await;
    await_waiting_message(&nodes[1], &format!("{} (says {others_say})", setups[2].peer_address())).await;
    await_waiting_message(&nodes[2], &format!("{} (says {it_says})", setups[0].peer_address())).await;
    nodes.pop().unwrap().shutdown().await;
    setups[2].config = right;
    nodes.push(setups[2].start().await);
    assert_eq!(all_formed(&nodes).await.len(), 1);
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_cluster_names_block_bootstrap() {
    let misconfigure = |setup: &mut NodeSetup| setup.config.name = "mian".to_owned();
    check_mismatch(misconfigure, "cluster name \"mian\"", "cluster name \"main\"").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_layouts_block_bootstrap() {
    let misconfigure = |setup: &mut NodeSetup| (setup.config.shards, setup.config.replicas) = (8, 1);
    check_mismatch(misconfigure, "8 shards and 1 replicas", "4 shards and 3 replicas").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_seed_lists_block_bootstrap() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_setups(3);
    setups[2].config.seeds.remove(1);
    let nodes = start_all(&setups).await;
    let two = [setups[0].peer_address(), setups[2].peer_address()].into_iter().collect::<BTreeSet<_>>();
    let two = two.into_iter().collect::<Vec<_>>().join(",");
    await_waiting_message(&nodes[0], &format!("{} (says seeds {two})", setups[2].peer_address())).await;
    await_waiting_message(&nodes[2], &format!("{} (says seeds", setups[0].peer_address())).await;
    stop_all(&nodes).await;
}

/// Kills and restarts seeds at random times during bootstrap.
async fn check_killed_while_forming(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let setups = seed_setups(3);
    let mut nodes: Vec<Option<Cluster>> = (0..3).map(|_| None).collect();
    let mut order = [0, 1, 2];
    order.shuffle(&mut rng);
    for index in order {
        nodes[index] = Some(setups[index].start().await);
    }
    for _ in 0..6 {
        sleep(Duration::from_millis(rng.random_range(0..250))).await;
        let index = rng.random_range(0..3);
        nodes[index].take().unwrap().0.kill().await;
        nodes[index] = Some(setups[index].start().await);
    }
    let nodes: Vec<Cluster> = nodes.into_iter().flatten().collect();
    let clusters = all_formed(&nodes).await;
    assert_eq!(clusters.len(), 1, "seed {seed}: {clusters:?}");
    await_healthy(&nodes).await;
    for setup in &setups {
        assert_eq!(setup.fatal_error(), None, "seed {seed}");
    }
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_survives_random_crashes() {
    let _permit = limit_concurrent_clusters().await;
    let seeds = if option_env!("LEASEHOLD_NIGHTLY").is_none() { 2 } else { 6 };
    for seed in 0..seeds {
        check_killed_while_forming(seed).await;
    }
}
