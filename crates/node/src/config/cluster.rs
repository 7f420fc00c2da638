//! The section `cluster:`: how this node is one of several. The same on every node, but for the machine's own name and
//! directory, which the command line may give.

mod section;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use serde::{Deserialize, Serialize};

use super::fields;
use section::Section;

/// A node's part in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "Section", into = "Section")]
pub struct ClusterConfig {
    /// The cluster's name: nodes of differently named clusters don't hear each other.
    pub name: String,
    /// What this node is called, unique in the cluster. `None`: the machine's host name.
    pub node: Option<String>,
    /// The directory of everything that this node keeps.
    pub data: PathBuf,
    /// Peer addresses of the nodes that found the cluster, `host:port`; the same on every node. A name that stands for
    /// several is repeated, so that the length is the file's `bootstrap_expect`.
    pub seeds: Vec<String>,
    /// Where other nodes reach this one.
    pub peers: PeersConfig,
    /// Where nodes tell each other how they are.
    pub gossip: GossipConfig,
    /// Where clients reach this node, as others are told. `None`: `clients.listen`, with a host that others reach.
    pub clients_advertise: Option<String>,
    /// What fails together: replicas are spread over zones.
    pub zone: String,
    /// What is near each other.
    pub region: String,
    /// How long what is sent to other regions is held back, by the region: for trying out on one machine what is far apart.
    /// No file says it.
    pub delays: BTreeMap<String, Duration>,
    /// Share of the work relative to other nodes; 0 holds nothing.
    pub weight: u32,
    /// How many shards the cluster is made with.
    pub shards: u32,
    /// Replicas of each.
    pub replicas: u32,
    /// A node that nobody hears for this long is replaced.
    pub replace_after_seconds: u64,
    /// Log entries of a group between two snapshots, about.
    pub snapshot_every: u64,
    /// Where less than so many MiB are free for `data`, the node warns: before the disk is full.
    pub disk_free_min_mib: u64,
    /// Where another node's clock is farther away than so many milliseconds, this one warns.
    pub clock_offset_max_ms: u64,
    /// The feature levels that this program supports. No file says it.
    pub levels: FeatureLevels,
    /// Whether this node holds tokens of counters that other nodes lead, and lends them to edges of its region. Without, each
    /// check is decided by its counter's leader.
    pub leases: bool,
}

/// The door for peers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct PeersConfig {
    /// Address and port.
    #[serde(deserialize_with = "fields::socket_addr")]
    pub listen: SocketAddr,
    /// Where other nodes reach that, `host:port`. `None`: the address that this machine reaches the first seed from.
    #[serde(deserialize_with = "fields::host_port")]
    pub advertise: Option<String>,
    /// Says yes to unencrypted traffic, where there are certificates and between machines. Loopback without certificates
    /// needs no such word.
    pub plaintext: bool,
}

/// Where nodes tell each other how they are. Datagrams are sealed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct GossipConfig {
    /// Address and port, UDP.
    #[serde(deserialize_with = "fields::socket_addr")]
    pub listen: SocketAddr,
    /// Where other nodes reach that. `None`: the host of `peers.advertise`, with this port.
    #[serde(deserialize_with = "fields::socket_addr_or_none")]
    pub advertise: Option<SocketAddr>,
    /// The key that seals datagrams; the same on every node.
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
        FeatureLevels::THIS
    }

    pub(in crate::config) fn leases() -> bool {
        true
    }
}

impl ClusterConfig {
    /// A cluster of this name, with the rest as it is by default.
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

    /// Whether no other machine can be a part of it.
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
