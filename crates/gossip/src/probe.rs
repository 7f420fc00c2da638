//! Tests whether a gossip port responds, using an encrypted request whose *digest*, the list of known nodes, is
//! empty.
//!
//! Invariant: a probe never changes a node's member table.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use chitchat::{ChitchatMessage, Serializable};
use leasehold_model::NodeId;
use rand::RngCore;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use crate::message::MessageValidator;
use crate::seal::{
    Incarnation, KeyRing, NONCE_LEN, OVERHEAD as ENCRYPTION_OVERHEAD, Opener, PLAIN_MAX, Sealer,
};

/// Attempts within the timeout, since datagrams can be lost.
const TRIES: u32 = 3;

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// A node of the cluster replied after this long.
    Answered(Duration),
    /// No reply: the node is down, datagrams are dropped, or the key or cluster name differs.
    Silent,
}

/// Probes `to`. Pass the wall clock in milliseconds as `incarnation`.
///
/// # Errors
/// On an I/O error. `ConnectionRefused` means that nothing listens there.
pub async fn probe(
    keys: &KeyRing,
    to: SocketAddr,
    incarnation: Incarnation,
    within: Duration,
) -> io::Result<ProbeResult> {
    let any: SocketAddr =
        if to.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(to).await?;
    // A random id suffices, because the reply is identified by its socket.
    let mut sealer = Sealer::new(NodeId(rand::rng().next_u64()), incarnation);
    let request = ChitchatMessage::Syn { cluster_id: keys.cluster().to_owned(), digest: Default::default() };
    let request = request.serialize_to_vec();
    let began = Instant::now();
    for attempt in 1..=TRIES {
        let mut nonce = [0; NONCE_LEN];
        rand::rng().fill_bytes(&mut nonce);
        let datagram = sealer.seal(keys, nonce, &request).map_err(io::Error::other)?;
        socket.send(&datagram).await?;
        if answered(&socket, keys, began + within * attempt / TRIES).await? {
            return Ok(ProbeResult::Answered(began.elapsed()));
        }
    }
    Ok(ProbeResult::Silent)
}

/// Whether a datagram of the cluster arrives in time.
async fn answered(socket: &UdpSocket, keys: &KeyRing, until: Instant) -> io::Result<bool> {
    let mut datagram = vec![0; PLAIN_MAX + ENCRYPTION_OVERHEAD];
    while let Ok(received) = timeout_at(until, socket.recv(&mut datagram)).await {
        let opened = Opener::default().open(keys, &datagram[..received?]);
        if opened.is_ok_and(|opened| MessageValidator::default().check(&opened.message).is_ok()) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests;
