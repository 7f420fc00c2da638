//! From YAML text to a checked configuration, or to the mistake with its place and its fix.

use leasehold_service::config::read::{
    DoorPlace, Location, Mistake, Placed, check_door, expand, parse, place, places, same,
};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{ClusterConfig, Config, ConfigError, CountersConfig};

/// Inline, so that the deserializers are compiled in the calling crate, which is not optimised. They are a megabyte of code.
#[inline]
pub(super) fn config(file: &str, text: &str) -> Result<Config, ConfigError> {
    let text = &expand(file, text)?;
    let mut config = parse(file, text, "rules: rules.yaml")?;
    let places = Places::find(text);
    check(&config, &places).map_err(|mistake| mistake.in_file(file))?;
    if let Some(cluster) = &config.cluster {
        let default = CountersConfig::for_shards(cluster.shards);
        if places.counters.keys_max.is_none() {
            config.counters.keys_max = default.keys_max;
        }
        if places.counters.keys_per_domain_max.is_none() {
            config.counters.keys_per_domain_max = default.keys_per_domain_max;
        }
    }
    Ok(config)
}

fn check(config: &Config, places: &Places) -> Result<(), Mistake> {
    let tls = config.tls.is_some();
    check_door("clients.listen", places.clients, config.clients.listen, config.clients.plaintext, tls)?;
    check_door("admin.listen", places.admin, config.admin.listen, config.admin.plaintext, tls)?;
    if same(config.clients.listen, config.admin.listen) {
        return Err(Mistake {
            field: "admin.listen",
            place: places.admin,
            message: format!("{} is the clients' address already", config.admin.listen),
            fix: "give operators a port of their own, for example 127.0.0.1:7602".to_owned(),
        });
    }
    config.cluster.as_ref().map_or(Ok(()), |cluster| check_cluster(config, cluster, &places.cluster))
}

fn check_cluster(config: &Config, cluster: &ClusterConfig, places: &ClusterPlaces) -> Result<(), Mistake> {
    let listen = cluster.peers.listen;
    check_door("cluster.peers.listen", places.peers, listen, cluster.peers.plaintext, config.tls.is_some())?;
    for (whose, other) in [("clients", config.clients.listen), ("operators", config.admin.listen)] {
        if same(listen, other) {
            return Err(Mistake {
                field: "cluster.peers.listen",
                place: places.peers,
                message: format!("{listen} is the {whose}' address already"),
                fix: "give peers a port of their own, for example 127.0.0.1:7601".to_owned(),
            });
        }
    }
    if cluster.gossip.key_file.is_none() && !cluster.is_on_one_machine() {
        return Err(Mistake {
            field: "cluster.gossip.key_file",
            place: places.gossip.or(places.name),
            message: "gossip between machines is sealed with a key that only the nodes have".to_owned(),
            fix: "make one by openssl rand -hex 32 > gossip.key, copy it to every node and name it here"
                .to_owned(),
        });
    }
    if config.data.is_some() {
        return Err(Mistake {
            field: "data",
            place: None,
            message: "it is for a standalone node".to_owned(),
            fix: "remove it: a node of a cluster uses cluster.data".to_owned(),
        });
    }
    if config.key_secret_file.is_some() {
        return Err(Mistake {
            field: "key_secret_file",
            place: places.key_secret_file,
            message: "a cluster generates its own secret when it is created".to_owned(),
            fix: "leave it out".to_owned(),
        });
    }
    Ok(())
}

/// Where the fields stand that are checked against others.
#[derive(Default)]
struct Places {
    clients: Option<Location>,
    admin: Option<Location>,
    cluster: ClusterPlaces,
    counters: GivenCounters,
}

/// The bounds whose defaults depend on the number of shards.
#[derive(Default, Deserialize)]
#[serde(default)]
struct GivenCounters {
    keys_max: Option<IgnoredAny>,
    keys_per_domain_max: Option<IgnoredAny>,
}

#[derive(Default)]
struct ClusterPlaces {
    name: Option<Location>,
    peers: Option<Location>,
    gossip: Option<Location>,
    key_secret_file: Option<Location>,
}

impl Places {
    #[inline]
    fn find(text: &str) -> Self {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct File {
            clients: Option<DoorPlace>,
            admin: Option<DoorPlace>,
            key_secret_file: Option<Placed>,
            cluster: Option<Cluster>,
            counters: Option<GivenCounters>,
        }
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Cluster {
            name: Option<Placed>,
            peers: Option<DoorPlace>,
            gossip: Option<DoorPlace>,
        }
        let file: File = places(text);
        let listen = |door: Option<DoorPlace>| door.and_then(DoorPlace::listen);
        let cluster = file.cluster.unwrap_or_default();
        Self {
            clients: listen(file.clients),
            admin: listen(file.admin),
            counters: file.counters.unwrap_or_default(),
            cluster: ClusterPlaces {
                name: place(cluster.name),
                peers: listen(cluster.peers),
                gossip: listen(cluster.gossip),
                key_secret_file: place(file.key_secret_file),
            },
        }
    }
}
