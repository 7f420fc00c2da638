//! This node's advertised addresses and registration record.
//!
//! Invariant: an advertised address has a host and a port that peers can use. It defaults to the local address of the route
//! to the seeds.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use leasehold_control::NodeRecord;
use leasehold_gossip::Profile;
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::config::ClusterConfig;
use crate::error::StartError;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// An address reserved for documentation, used to find the default route. Nothing is sent to it.
const EXTERNAL_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Where others reach this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Advertised {
    /// `host:port` for peers.
    pub(crate) peers: String,
    pub(crate) gossip: SocketAddr,
}

/// Determines the addresses to advertise, from the bound peer address and gossip port.
///
/// # Errors
/// An address cannot be inferred and has to be configured.
pub(crate) async fn advertised(
    config: &ClusterConfig,
    peers: SocketAddr,
    gossip_port: u16,
) -> Result<Advertised, StartError> {
    let host = match &config.peers_advertise {
        Some(address) => address.clone(),
        None => {
            let ip = reachable_ip(peers.ip(), &config.seeds).await.ok_or_else(|| StartError::Setting {
                field: "peers.advertise",
                message:
                    "write the address that other nodes reach this one at: it listens on all addresses, \
                          and no seed and no other network can be reached from here"
                        .to_owned(),
            })?;
            SocketAddr::new(ip, peers.port()).to_string()
        }
    };
    let gossip = match config.gossip_advertise {
        Some(address) => {
            SocketAddr::new(address.ip(), if address.port() == 0 { gossip_port } else { address.port() })
        }
        None => SocketAddr::new(gossip_ip(config, &host).await?, gossip_port),
    };
    Ok(Advertised { peers: host, gossip })
}

async fn gossip_ip(config: &ClusterConfig, peers: &str) -> Result<IpAddr, StartError> {
    if !config.gossip_listen.ip().is_unspecified() {
        return Ok(config.gossip_listen.ip());
    }
    let looked_up = match resolve(peers).await.filter(|address| !address.ip().is_loopback()) {
        Some(address) => Some(address.ip()),
        None => reachable_ip(config.gossip_listen.ip(), &config.seeds).await,
    };
    looked_up.ok_or_else(|| StartError::Setting {
        field: "gossip.advertise",
        message: format!("write the address that other nodes reach gossip at: {peers} can't be looked up"),
    })
}

/// The IP address at which peers can reach a socket bound to `listening`.
async fn reachable_ip(listening: IpAddr, seeds: &[String]) -> Option<IpAddr> {
    if !listening.is_unspecified() {
        return Some(listening);
    }
    let mut sources = Vec::new();
    for seed in seeds {
        match resolve(seed).await.and_then(source_towards) {
            Some(ip) if !ip.is_loopback() => return Some(ip),
            source => sources.push(source),
        }
    }
    loopback_or(&sources, source_towards(EXTERNAL_ADDRESS))
}

/// Chooses loopback only if every seed is on loopback or there is no other route. Many machines resolve their own name to
/// loopback, and peers given that address would connect to themselves. `None` in `sources` is a seed that does not resolve
/// yet.
fn loopback_or(sources: &[Option<IpAddr>], outward: Option<IpAddr>) -> Option<IpAddr> {
    let loopback = sources.iter().flatten().next().copied();
    if sources.iter().all(Option::is_some) { loopback.or(outward) } else { outward.or(loopback) }
}

async fn resolve(address: &str) -> Option<SocketAddr> {
    timeout(LOOKUP_TIMEOUT, lookup_host(address)).await.ok()?.ok()?.next()
}

/// The address that traffic to `target` would leave from. Connecting a UDP socket sends nothing.
fn source_towards(target: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr =
        if target.is_ipv4() { ([0; 4], 0).into() } else { (std::net::Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
}

/// This node's registration record.
pub(crate) fn record(config: &ClusterConfig, id: NodeId, advertised: &Advertised) -> NodeRecord {
    NodeRecord {
        id,
        name: config.node.as_str().into(),
        peer_address: advertised.peers.as_str().into(),
        gossip_address: advertised.gossip.to_string().into(),
        client_address: config.clients_advertise.as_str().into(),
        zone: config.zone.as_str().into(),
        region: config.region.as_str().into(),
        weight: config.weight,
        standing: NodeState::Active,
        levels: config.levels,
    }
}

/// This node's gossip profile.
pub(crate) fn profile(record: &NodeRecord) -> Profile {
    Profile {
        name: record.name.clone(),
        peer_address: record.peer_address.clone(),
        client_address: record.client_address.clone(),
        zone: record.zone.clone(),
        region: record.region.clone(),
        level: leasehold_consensus::transport::PROTOCOL_LEVEL,
        ..Profile::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_to_loopback_leaves_from_loopback() {
        let ip = source_towards("127.0.0.1:7601".parse().unwrap());
        assert_eq!(ip, Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
    }

    #[test]
    fn a_seed_whose_name_resolves_to_loopback_does_not_advertise_loopback() {
        let (own, outward) = (Some(IpAddr::V4(Ipv4Addr::LOCALHOST)), Some(EXTERNAL_ADDRESS.ip()));
        assert_eq!(loopback_or(&[own, None], outward), outward);
        assert_eq!(loopback_or(&[own, own], outward), own);
        assert_eq!(loopback_or(&[own, None], None), own);
        assert_eq!(loopback_or(&[], outward), outward);
    }

    #[tokio::test]
    async fn a_wildcard_listener_advertises_its_source_address_towards_the_seeds() {
        let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let seeds = ["127.0.0.1:7601".to_owned()];
        assert_eq!(reachable_ip(any, &seeds).await, Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        let one = "127.0.0.7".parse().unwrap();
        assert_eq!(reachable_ip(one, &seeds).await, Some(one));
    }
}
