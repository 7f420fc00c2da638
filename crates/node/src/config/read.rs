//! Parses and validates a configuration. An error has the line, the field and a fix.

use leasehold_service::config::read::{
    FieldError, ListenerLocation, Located, Location, addresses_conflict, check_listener,
    expand as expand_env_vars, location, locations, parse,
};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{ClusterConfig, Config, ConfigError, CountersConfig};

/// Inline, so that the deserializers are compiled in the calling crate, which is not optimised. They are a megabyte of code.
#[inline]
pub(super) fn config(file: &str, text: &str) -> Result<Config, ConfigError> {
    let text = &expand_env_vars(file, text)?;
    let example_field = "rules: rules.yaml";
    let mut config = parse(file, text, example_field)?;
    let locations = Locations::find(text);
    check(&config, &locations).map_err(|error| error.in_file(file))?;
    if let Some(cluster) = &config.cluster {
        let default = CountersConfig::for_shards(cluster.shards);
        if locations.counters.keys_max.is_none() {
            config.counters.keys_max = default.keys_max;
        }
        if locations.counters.keys_per_domain_max.is_none() {
            config.counters.keys_per_domain_max = default.keys_per_domain_max;
        }
    }
    Ok(config)
}

fn check(config: &Config, locations: &Locations) -> Result<(), FieldError> {
    let tls = config.tls.is_some();
    check_listener(
        "clients.listen",
        locations.clients,
        config.clients.listen,
        config.clients.plaintext,
        tls,
    )?;
    check_listener("admin.listen", locations.admin, config.admin.listen, config.admin.plaintext, tls)?;
    if addresses_conflict(config.clients.listen, config.admin.listen) {
        return Err(FieldError {
            field: "admin.listen",
            place: locations.admin,
            message: format!("{} is the clients' address already", config.admin.listen),
            fix: "give operators a port of their own, for example 127.0.0.1:7602".to_owned(),
        });
    }
    config.cluster.as_ref().map_or(Ok(()), |cluster| check_cluster(config, cluster, &locations.cluster))
}

fn check_cluster(
    config: &Config,
    cluster: &ClusterConfig,
    locations: &ClusterLocations,
) -> Result<(), FieldError> {
    let listen = cluster.peers.listen;
    check_listener(
        "cluster.peers.listen",
        locations.peers,
        listen,
        cluster.peers.plaintext,
        config.tls.is_some(),
    )?;
    for (whose, other) in [("clients", config.clients.listen), ("operators", config.admin.listen)] {
        if addresses_conflict(listen, other) {
            return Err(FieldError {
                field: "cluster.peers.listen",
                place: locations.peers,
                message: format!("{listen} is the {whose}' address already"),
                fix: "give peers a port of their own, for example 127.0.0.1:7601".to_owned(),
            });
        }
    }
    if cluster.gossip.key_file.is_none() && !cluster.is_on_one_machine() {
        return Err(FieldError {
            field: "cluster.gossip.key_file",
            place: locations.gossip.or(locations.name),
            message: "gossip between machines is encrypted with a key that only the nodes have".to_owned(),
            fix: "make one by openssl rand -hex 32 > gossip.key, copy it to every node and name it here"
                .to_owned(),
        });
    }
    if config.data.is_some() {
        return Err(FieldError {
            field: "data",
            place: None,
            message: "it is for a standalone node".to_owned(),
            fix: "remove it: a node of a cluster uses cluster.data".to_owned(),
        });
    }
    if config.key_secret_file.is_some() {
        return Err(FieldError {
            field: "key_secret_file",
            place: locations.key_secret_file,
            message: "a cluster generates its own secret when it is created".to_owned(),
            fix: "leave it out".to_owned(),
        });
    }
    Ok(())
}

/// Source locations of the fields that are validated against each other.
#[derive(Default)]
struct Locations {
    clients: Option<Location>,
    admin: Option<Location>,
    cluster: ClusterLocations,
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
struct ClusterLocations {
    name: Option<Location>,
    peers: Option<Location>,
    gossip: Option<Location>,
    key_secret_file: Option<Location>,
}

impl Locations {
    #[inline]
    fn find(text: &str) -> Self {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct File {
            clients: Option<ListenerLocation>,
            admin: Option<ListenerLocation>,
            key_secret_file: Option<Located>,
            cluster: Option<Cluster>,
            counters: Option<GivenCounters>,
        }
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Cluster {
            name: Option<Located>,
            peers: Option<ListenerLocation>,
            gossip: Option<ListenerLocation>,
        }
        let file: File = locations(text);
        let listen = |listener: Option<ListenerLocation>| listener.and_then(ListenerLocation::listen);
        let cluster = file.cluster.unwrap_or_default();
        Self {
            clients: listen(file.clients),
            admin: listen(file.admin),
            counters: file.counters.unwrap_or_default(),
            cluster: ClusterLocations {
                name: location(cluster.name),
                peers: listen(cluster.peers),
                gossip: listen(cluster.gossip),
                key_secret_file: location(file.key_secret_file),
            },
        }
    }
}
