//! Which datagrams the endpoint accepts.

use super::*;
use crate::seal::{KEY_LEN, Key};

const OUTSIDER: ([u8; 4], u16) = ([192, 0, 2, 1], 9);
const MEMBER: ([u8; 4], u16) = ([192, 0, 2, 2], 9);

fn ring() -> KeyRing {
    KeyRing::new("main", &Key::from_bytes([1; KEY_LEN]), None)
}

async fn endpoint() -> Endpoint {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    Endpoint::new(NodeId(1), Incarnation(1), socket, ring(), Arc::default())
}

fn sealed(sender: u64, message: &[u8]) -> Vec<u8> {
    Sealer::new(NodeId(sender), Incarnation(1)).seal(&ring(), [0; NONCE_LEN], message).unwrap()
}

/// The gossip library's simplest message: its reply to a node of another cluster.
fn valid_message() -> Vec<u8> {
    ChitchatMessage::BadCluster.serialize_to_vec()
}

#[tokio::test]
async fn a_members_message_is_admitted_once() {
    let (endpoint, datagram) = (endpoint().await, sealed(2, &valid_message()));
    assert_eq!(endpoint.accept_datagram(&datagram, MEMBER.into()), Ok(ChitchatMessage::BadCluster));
    assert_eq!(endpoint.accept_datagram(&datagram, MEMBER.into()), Err(Reason::Replayed));
}

#[tokio::test]
async fn malformed_messages_and_echoes_of_the_own_node_id_are_refused() {
    let endpoint = endpoint().await;
    assert_eq!(endpoint.accept_datagram(&sealed(2, b"not a message"), MEMBER.into()), Err(Reason::Malformed));
    assert_eq!(endpoint.accept_datagram(&sealed(1, &valid_message()), MEMBER.into()), Err(Reason::Echo));
    assert_eq!(endpoint.accept_datagram(&valid_message(), MEMBER.into()), Err(Reason::Short));
}

#[tokio::test]
async fn a_flood_is_dropped_before_decryption_and_affects_no_other_address() {
    let endpoint = endpoint().await;
    let refusals: Vec<Reason> =
        (0..10_000).filter_map(|_| endpoint.accept_datagram(b"flood", OUTSIDER.into()).err()).collect();
    let within_rate_limit = refusals.iter().filter(|reason| **reason == Reason::Short).count();
    let rate_limited = refusals.iter().filter(|reason| **reason == Reason::Budget).count();
    assert!(
        within_rate_limit >= 2_000 && rate_limited > 0 && within_rate_limit + rate_limited == 10_000,
        "{within_rate_limit} {rate_limited}"
    );
    assert!(endpoint.accept_datagram(&sealed(2, &valid_message()), MEMBER.into()).is_ok());
}
