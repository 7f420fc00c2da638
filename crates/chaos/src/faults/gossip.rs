//! Sends invalid gossip to the run's nodes: garbage, forged and replayed datagrams.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::{SeedableRng, seq::IndexedRandom};
use tokio::net::UdpSocket;
use tokio::task::AbortHandle;

use super::ReportNote;
use crate::net::switch::{PacketInjector, gossip_payload_offset};
use crate::poll::{get, metric};
use crate::scenario::FaultSpec;
use crate::testbed::Testbed;

const GARBAGE_BYTES_MAX: usize = 1_400;

/// Starts a task that sends datagrams at the fault's rate, until it is aborted or the fault's time is up.
pub(super) fn begin(
    testbed: &Testbed,
    spec: &FaultSpec,
    length: Duration,
    rng: &mut SmallRng,
) -> io::Result<(ReportNote, AbortHandle)> {
    // All packets between nodes pass the harness's user-space switch, which can capture and inject them.
    let switch =
        testbed.net.packet_switch().ok_or_else(|| io::Error::other("the run has no network namespaces"))?;
    let rate = spec.rate.map_or(1, |rate| rate.sample_integer(rng)).max(1);
    let between = Duration::from_secs(1) / u32::try_from(rate).unwrap_or(u32::MAX);
    let endpoints: Vec<SocketAddr> =
        testbed.cluster.running().into_iter().map(|node| testbed.cluster.gossip(node)).collect();
    let (packet_injector, mut rng) = (switch.packet_injector(), SmallRng::from_rng(rng));
    let attack = tokio::spawn(async move {
        let attack = async {
            let socket = UdpSocket::bind("0.0.0.0:0").await?;
            let mut ticks = tokio::time::interval(between);
            loop {
                ticks.tick().await;
                if !send_one(&socket, &packet_injector, &endpoints, &mut rng).await {
                    return io::Result::Ok(());
                }
            }
        };
        let _ = tokio::time::timeout(length, attack).await;
    });
    Ok((format!("{rate} datagrams per second: garbage, forged and replayed"), attack.abort_handle()))
}

/// Returns false if there is no node to send to.
async fn send_one(
    socket: &UdpSocket,
    packet_injector: &PacketInjector,
    endpoints: &[SocketAddr],
    rng: &mut SmallRng,
) -> bool {
    let Some(endpoint) = endpoints.choose(rng) else { return false };
    let captured = packet_injector.captured_gossip();
    match (rng.random_range(0..3), captured.choose(rng)) {
        (0, Some(packet)) => packet_injector.inject(packet).await,
        (1, Some(packet)) => packet_injector.inject(&forge(packet, rng)).await,
        _ => {
            let mut garbage = vec![0; rng.random_range(0..GARBAGE_BYTES_MAX)];
            rng.fill(garbage.as_mut_slice());
            // A full buffer only loses this datagram.
            let _ = socket.send_to(&garbage, endpoint).await;
        }
    }
    true
}

/// Flips some payload bits of a real datagram. The UDP checksum is cleared, so that the kernel still delivers it.
fn forge(packet: &[u8], rng: &mut SmallRng) -> Vec<u8> {
    let mut forged = packet.to_owned();
    let Some(payload) = gossip_payload_offset(packet).filter(|payload| *payload < packet.len()) else {
        return forged;
    };
    forged[payload - 2..payload].fill(0);
    for _ in 0..rng.random_range(1..5) {
        let at = rng.random_range(payload..forged.len());
        forged[at] ^= 1 << rng.random_range(0..8);
    }
    forged
}

/// Reports how many datagrams the nodes rejected.
pub(super) async fn end(testbed: &Testbed) -> ReportNote {
    let mut dropped = 0;
    for (_, admin) in testbed.poller().nodes {
        let page = get(admin, "/metrics").await.unwrap_or_default();
        dropped += metric(&page, "leasehold_cluster_gossip_dropped_total", "").unwrap_or(0);
    }
    format!("{dropped} datagrams were rejected")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::switch::GOSSIP_PORT;

    #[test]
    fn a_forged_datagram_differs_only_in_its_payload() {
        let mut packet = vec![7; 60];
        (packet[0], packet[9]) = (0x45, 17);
        packet[22..24].copy_from_slice(&GOSSIP_PORT.to_be_bytes());
        let forged = forge(&packet, &mut SmallRng::seed_from_u64(1));
        assert_eq!((&forged[..26], &forged[26..28]), (&packet[..26], &[0, 0][..]));
        assert_ne!(forged[28..], packet[28..]);
    }
}
