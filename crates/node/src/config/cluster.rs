//! The `cluster:` section. It is the same on every node, except for the name and data directory, which flags can set.

mod section;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use serde::{Deserialize, Serialize};

use super::fields;
use section::Section;

/// The settings of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "Section", into = "Section")]
pub struct ClusterConfig {
    /// The cluster's name. Nodes with different names here ignore each other.
    pub name: String,
    /// The node's name, unique in the cluster. `None`: the machine's host name.
    pub node: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// Peer addresses (`host:port`) of the nodes that bootstrap the cluster, the same on every node. A DNS name for several
    /// nodes is repeated, so that the length is the file's `bootstrap_expect`.
    pub seeds: Vec<String>,
    /// The peer listener.
    pub peers: PeersConfig,
    /// The gossip socket.
    pub gossip: GossipConfig,
    /// The advertised client address. `None`: `clients.listen`, with a reachable host in place of a wildcard.
    pub clients_advertise: Option<String>,
    /// The node's failure domain. Replicas are spread over zones.
    pub zone: String,
    /// The node's region: a group of nodes with low latency between them.
    pub region: String,
    /// Artificial delay of messages to each region, to simulate distance on one machine. Not settable in a file.
    pub delays: BTreeMap<String, Duration>,
    /// Share of the work relative to other nodes; 0 holds nothing.
    pub weight: u32,
    /// The number of shards, fixed at bootstrap.
    pub shards: u32,
    /// Replicas per shard.
    pub replicas: u32,
    /// A node that is unreachable for this long is replaced.
    pub replace_after_seconds: u64,
    /// The approximate number of log entries between two snapshots of a Raft group.
    pub snapshot_every: u64,
    /// The node warns when `data` has less free space than this.
    pub disk_free_min_mib: u64,
    /// The node warns when a peer's clock offset exceeds this.
    pub clock_offset_max_ms: u64,
    /// The feature levels that this build supports. Not settable in a file.
    pub levels: FeatureLevels,
    /// Whether the node holds leases and sub-leases them to its region's sidecars. If not, the counter's leader decides
    /// every check.
    pub leases: bool,
}

/// The listener for other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct PeersConfig {
    /// Address and port.
    #[serde(deserialize_with = "fields::socket_addr")]
    pub listen: SocketAddr,
    /// The advertised `host:port`. `None`: the local address of the route to the first seed.
    #[serde(deserialize_with = "fields::host_port")]
    pub advertise: Option<String>,
    /// Serve without TLS. Not needed on loopback if no certificates are configured.
    pub plaintext: bool,
}

/// The socket on which nodes exchange liveness, in encrypted datagrams.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct GossipConfig {
    /// Address and port, UDP.
    #[serde(deserialize_with = "fields::socket_addr")]
    pub listen: SocketAddr,
    /// The advertised address. `None`: the host of `peers.advertise`, with the port of `listen`.
    #[serde(deserialize_with = "fields::socket_addr_or_none")]
    pub advertise: Option<SocketAddr>,
    /// A file with the encryption key, the same on every node. A key on a second line only decrypts, for rotation.
    pub key_file: Option<PathBuf>,
}

/// Defaults of single fields.
pub(super) mod defaults {
    use leasehold_control::FeatureLevels;

    pub(in crate::config) fn weight() -> u32 {
        100
    }

    pub(in crate::config) fn shards() -> u32 {
        16
    }

    pub(in crate::config) fn replicas() -> u32 {
        3
    }

    pub(in crate::config) fn replace_after_seconds() -> u64 {
        300
    }

    pub(in crate::config) fn snapshot_every() -> u64 {
        20_000
    }

    pub(in crate::config) fn disk_free_min_mib() -> u64 {
        1_024
    }

    pub(in crate::config) fn clock_offset_max_ms() -> u64 {
        500
    }

    pub(super) fn levels() -> FeatureLevels {
        FeatureLevels::SUPPORTED
    }

    pub(in crate::config) fn leases() -> bool {
        true
    }
}

impl ClusterConfig {
    /// A configuration with defaults for all other fields.
    #[must_use]
    pub fn new(name: impl Into<String>, data: impl Into<PathBuf>, seeds: Vec<String>) -> Self {
        Self {
            name: name.into(),
            node: None,
            data: data.into(),
            seeds,
            peers: PeersConfig::default(),
            gossip: GossipConfig::default(),
            clients_advertise: None,
            zone: String::new(),
            region: String::new(),
            delays: BTreeMap::new(),
            weight: defaults::weight(),
            shards: defaults::shards(),
            replicas: defaults::replicas(),
            replace_after_seconds: defaults::replace_after_seconds(),
            snapshot_every: defaults::snapshot_every(),
            disk_free_min_mib: defaults::disk_free_min_mib(),
            clock_offset_max_ms: defaults::clock_offset_max_ms(),
            levels: defaults::levels(),
            leases: defaults::leases(),
        }
    }

    /// Whether the peer, gossip and seed addresses are all loopback.
    #[must_use]
    pub fn is_on_one_machine(&self) -> bool {
        let listens = [self.peers.listen, self.gossip.listen];
        listens.iter().all(|listen| listen.ip().is_loopback())
            && self.seeds.iter().all(|seed| is_loopback(fields::host(seed)))
    }
}

fn is_loopback(host: &str) -> bool {
    host.parse::<IpAddr>().map_or_else(|_| host.eq_ignore_ascii_case("localhost"), |ip| ip.is_loopback())
}

impl Default for PeersConfig {
    fn default() -> Self {
        Self { listen: (Ipv4Addr::LOCALHOST, 7601).into(), advertise: None, plaintext: false }
    }
}

impl Default for GossipConfig {
    fn default() -> Self {
        Self { listen: (Ipv4Addr::LOCALHOST, 7603).into(), advertise: None, key_file: None }
    }
}
