//! Gossip is only a hint: losing or flooding it changes no decision (P1).

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::{Load, Outcome};
use leasehold_tests::machine::Permit;

use super::{QUOTA, RULES, SETTLES_WITHIN, assert_replicas_become_equal, remaining};

/// Far more than normal gossip traffic.
const DATAGRAMS: usize = 20_000;

/// The flood pauses after this many, so that it lasts long enough to overlap the checks.
const DATAGRAMS_AT_ONCE: usize = 500;

/// Checks per counter, which exceeds its limit.
const CHECKS: u64 = 40;

/// Asserts that 20 counters with a limit of ten each admit exactly ten checks, sent through all nodes.
async fn assert_grants_are_exact(cluster: &TestCluster) {
    let values: Vec<String> = (0..20).map(|value| format!("v{value}")).collect();
    let checks_max = CHECKS * values.len() as u64;
    let load = Load { values: values.clone(), workers: 8, checks_max, ..Load::of("shop", "ten", "") };
    let recording = load.start(cluster.all_clients(), Timeline::start()).finish().await;
    assert_eq!(recording.count(Outcome::Unknown), 0, "{recording}");
    for (index, value) in values.iter().enumerate() {
        let key_checks = recording.checks.iter().filter(|check| check.value == index);
        let admitted = key_checks.filter(|check| check.outcome == Outcome::Admitted).count();
        assert_eq!(admitted, 10, "{value}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_stay_exact_when_a_node_receives_no_gossip() {
    let mut cluster = TestCluster::prepare(Plan::of_three(RULES)).await;
    let key = cluster.folder().join("another.key");
    std::fs::write(&key, format!("{}\n", "a5".repeat(32))).expect("the temporary folder can be written to");
    cluster.reconfigure(2, "gossip.key", "another.key");
    for node in 0..3 {
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    assert_grants_are_exact(&cluster).await;
    let is_live = cluster
        .wait_for_on_node(0, "the isolated node answers", SETTLES_WITHIN, |status| {
            status
                .members
                .iter()
                .find(|member| member.name == "n2" && member.answers)
                .map(|member| member.live)
        })
        .await;
    assert!(!is_live);
    // Failover does not need gossip either.
    cluster.kill(0);
    cluster.wait_for_leaders(SETTLES_WITHIN).await;
    assert_eq!(remaining(&cluster, 2, "ten", "v0").await, 0);
    assert_eq!(remaining(&cluster, 1, "quota", "b").await, QUOTA);
}

/// The number of gossip datagrams that a node rejected.
async fn dropped(cluster: &TestCluster, node: usize) -> u64 {
    let metrics = cluster.admin_http(node).get("/metrics").await.text();
    let lines = metrics.lines().filter(|line| line.starts_with("leasehold_cluster_gossip_dropped_total{"));
    lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

/// Sends garbage of all lengths.
fn flood(to: SocketAddr) {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("the loopback has a free port");
    let mut datagram = [0_u8; 1_400];
    for number in 0..DATAGRAMS {
        let len = number % datagram.len();
        datagram[..len].fill(u8::try_from(number % 251).expect("below 251"));
        // Sending may fail when the socket buffer is full.
        let _ = socket.send_to(&datagram[..len], to);
        if number % DATAGRAMS_AT_ONCE == 0 {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_stay_exact_under_a_flood_of_invalid_gossip() {
    let _permit = Permit::busy();
    let cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let flooded = cluster.gossip(1);
    let flooding = tokio::task::spawn_blocking(move || flood(flooded));
    assert_grants_are_exact(&cluster).await;
    flooding.await.expect("the flood task does not panic");
    let dropped = dropped(&cluster, 1).await;
    println!("{dropped} of {DATAGRAMS} datagrams were received and rejected");
    assert!(dropped > 1_000, "{dropped}");
    assert!(cluster.is_ready(1).await);
    assert_replicas_become_equal(&cluster).await;
}
