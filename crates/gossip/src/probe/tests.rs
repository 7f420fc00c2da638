//! Probes, which test whether a node's gossip port answers an encrypted request.

use super::*;
use crate::gossip::Gossip;
use crate::seal::{KEY_LEN, Key};
use crate::{GossipConfig, Profile};

const WITHIN: Duration = Duration::from_secs(3);

fn ring(cluster: &str, key: u8) -> KeyRing {
    KeyRing::new(cluster, &Key::from_bytes([key; KEY_LEN]), None)
}

async fn node() -> Gossip {
    let address = "127.0.0.1:7001";
    let config = GossipConfig {
        id: NodeId(1),
        boot: Incarnation(1),
        listen: (Ipv4Addr::LOCALHOST, 0).into(),
        advertise: None,
        seeds: Vec::new(),
        keys: ring("main", 1),
        profile: Profile {
            name: "a".into(),
            peer_address: address.into(),
            client_address: address.into(),
            ..Profile::default()
        },
        interval: Duration::from_millis(50),
    };
    Gossip::start(config).await.expect("a free port")
}

#[tokio::test]
async fn a_probe_with_the_key_is_answered_and_adds_no_member() {
    let node = node().await;
    let probed = probe(&ring("main", 1), node.local_address(), Incarnation(1), WITHIN).await;
    assert!(matches!(probed, Ok(ProbeResult::Answered(_))), "{probed:?}");
    let others = node.members().iter().filter(|member| member.id != NodeId(1)).count();
    assert_eq!(others, 0, "whoever asked is nobody");
}

#[tokio::test]
async fn another_key_or_another_clusters_name_is_met_with_silence() {
    let node = node().await;
    let within = Duration::from_millis(300);
    for keys in [ring("main", 2), ring("other", 1)] {
        assert_eq!(
            probe(&keys, node.local_address(), Incarnation(1), within).await.unwrap(),
            ProbeResult::Silent
        );
    }
}

#[tokio::test]
async fn probing_a_closed_port_is_an_error() {
    let free = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let refused = probe(&ring("main", 1), free, Incarnation(1), WITHIN).await.expect_err("nobody listens");
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
}
