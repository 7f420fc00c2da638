//! The settings of a cluster node. The code that reads the configuration validates them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_gossip::Key;
use leasehold_identity::Credentials;
use leasehold_shard::Bounds;

/// A callback for unrecoverable errors. It is called once, with the reason, and must end the process.
#[derive(Clone)]
pub struct FatalHandler(pub Arc<dyn Fn(&str) + Send + Sync>);

/// The settings of a cluster node.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The cluster's name. Nodes ignore clusters with other names.
    pub name: String,
    /// The node's name, unique in the cluster.
    pub node: String,
    /// The data directory.
    pub data: PathBuf,
    /// The `host:port` peer addresses of the initial members, the same on every node. Repeat a name that resolves to
    /// several nodes: bootstrap waits for as many nodes as there are entries.
    pub seeds: Vec<String>,
    /// The listen address for peer connections.
    pub peers_listen: SocketAddr,
    /// The `host:port` that peers connect to. Defaults to the local address of the route to the seeds.
    pub peers_advertise: Option<String>,
    /// The listen address for gossip.
    pub gossip_listen: SocketAddr,
    /// The address that peers send gossip to. Defaults to the advertised peer host with the gossip port.
    pub gossip_advertise: Option<SocketAddr>,
    /// The address advertised to clients.
    pub clients_advertise: String,
    /// The mTLS credentials for peer connections. `None` means plaintext.
    pub credentials: Option<Credentials>,
    /// Encrypts gossip. It is the same on every node.
    pub gossip_key: Key,
    /// A second key that is accepted for decryption during key rotation.
    pub gossip_key_other: Option<Key>,
    /// The node's failure domain, such as an availability zone. May be empty.
    pub zone: String,
    /// The node's region. May be empty.
    pub region: String,
    /// The node's relative share of replicas, usually 100.
    pub weight: u32,
    /// Artificial latency for outgoing messages, by destination region. For development and tests.
    pub delays: BTreeMap<String, Duration>,
    /// The shard count of a new cluster, a power of two.
    pub shards: u32,
    /// The number of replicas of each shard.
    pub replicas: u32,
    /// Validated initial rules, as domain and text. They are used only while the cluster has no others.
    pub rules: Vec<(Arc<str>, Arc<str>)>,
    /// A node that is unreachable for this long is replaced.
    pub replace_after: Duration,
    /// The limits on the size of each shard's state.
    pub bounds: Bounds,
    /// The approximate number of log entries between two snapshots of a group.
    pub snapshot_every: u64,
    /// How many log entries are retained behind a snapshot.
    pub keep_entries: u64,
    /// The feature levels that this program supports.
    pub levels: FeatureLevels,
    /// Warn if the data directory's disk has less free space than this.
    pub disk_free_min_bytes: u64,
    /// Warn if a peer's wall clock differs from this node's by more than this.
    pub clock_offset_max: Duration,
}

impl fmt::Debug for FatalHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fatal(..)")
    }
}
