//! The serialized form of the `cluster:` section.
//!
//! A file lists each seed once and gives the number of initial nodes as `bootstrap_expect`. A [`ClusterConfig`] has one entry in
//! `seeds` for each initial node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use serde::{Deserialize, Serialize};

use super::{ClusterConfig, GossipConfig, PeersConfig, defaults, fields};

#[derive(Deserialize, Serialize)]
#[serde(rename = "ClusterConfig", deny_unknown_fields)]
pub(super) struct Section {
    #[serde(deserialize_with = "fields::cluster_name")]
    name: String,
    #[serde(default, deserialize_with = "fields::node_name")]
    node: Option<String>,
    #[serde(deserialize_with = "fields::directory")]
    data: PathBuf,
    #[serde(deserialize_with = "fields::seeds")]
    seeds: Vec<String>,
    #[serde(default, deserialize_with = "fields::bootstrap_expect")]
    bootstrap_expect: Option<usize>,
    #[serde(default)]
    peers: PeersConfig,
    #[serde(default)]
    gossip: GossipConfig,
    #[serde(default, deserialize_with = "fields::host_port")]
    clients_advertise: Option<String>,
    #[serde(default, deserialize_with = "fields::zone_or_region")]
    zone: String,
    #[serde(default, deserialize_with = "fields::zone_or_region")]
    region: String,
    /// Simulated latency to each region.
    #[serde(skip)]
    delays: BTreeMap<String, Duration>,
    #[serde(default = "defaults::weight", deserialize_with = "fields::weight")]
    weight: u32,
    #[serde(default = "defaults::shards", deserialize_with = "fields::shards")]
    shards: u32,
    #[serde(default = "defaults::replicas", deserialize_with = "fields::replicas")]
    replicas: u32,
    #[serde(default = "defaults::replace_after_seconds", deserialize_with = "fields::replace_after_seconds")]
    replace_after_seconds: u64,
    #[serde(default = "defaults::snapshot_every", deserialize_with = "fields::snapshot_every")]
    snapshot_every: u64,
    #[serde(default = "defaults::disk_free_min_mib", deserialize_with = "fields::disk_free_min_mib")]
    disk_free_min_mib: u64,
    #[serde(default = "defaults::clock_offset_max_ms", deserialize_with = "fields::clock_offset_max_ms")]
    clock_offset_max_ms: u64,
    #[serde(skip, default = "defaults::levels")]
    levels: FeatureLevels,
    #[serde(default = "defaults::leases")]
    leases: bool,
}

/// Builds `Self` from the given fields and from those of `$from` that both types share.
macro_rules! with_shared {
    ($from:ident, $($given:ident),*) => {
        Self {
            $($given,)*
            name: $from.name,
            node: $from.node,
            data: $from.data,
            peers: $from.peers,
            gossip: $from.gossip,
            clients_advertise: $from.clients_advertise,
            zone: $from.zone,
            region: $from.region,
            delays: $from.delays,
            weight: $from.weight,
            shards: $from.shards,
            replicas: $from.replicas,
            replace_after_seconds: $from.replace_after_seconds,
            snapshot_every: $from.snapshot_every,
            disk_free_min_mib: $from.disk_free_min_mib,
            clock_offset_max_ms: $from.clock_offset_max_ms,
            levels: $from.levels,
            leases: $from.leases,
        }
    };
}

impl TryFrom<Section> for ClusterConfig {
    type Error = String;

    fn try_from(section: Section) -> Result<Self, String> {
        let mut seeds = section.seeds;
        let listed = seeds.len();
        if let Some(expected) = section.bootstrap_expect.filter(|expected| *expected != listed) {
            let name =
                seeds.iter().rfind(|seed| seed.parse::<SocketAddr>().is_err()).filter(|_| expected > listed);
            let Some(name) = name.cloned() else {
                return Err(format!(
                    "bootstrap_expect is {expected}, but seeds lists {listed}; list every initial node, or one DNS name for all"
                ));
            };
            seeds.resize(expected, name);
        }
        Ok(with_shared!(section, seeds))
    }
}

impl From<ClusterConfig> for Section {
    fn from(config: ClusterConfig) -> Self {
        let mut seeds = Vec::new();
        for seed in &config.seeds {
            if !seeds.contains(seed) {
                seeds.push(seed.clone());
            }
        }
        let bootstrap_expect = Some(config.seeds.len()).filter(|expected| *expected != seeds.len());
        with_shared!(config, seeds, bootstrap_expect)
    }
}
