//! Validating deserializers for the fields of the `cluster:` section.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use leasehold_placement::Shards;
use serde::de::{Deserialize, Deserializer, Error};

use super::{millis, parse_listen, seconds, within as number_in_range};

/// The longest cluster, node, zone or region name. Every gossip message carries them.
const NAME_BYTES_MAX: usize = 64;

/// The longest `host:port`, which fits any DNS name.
const ADDRESS_BYTES_MAX: usize = 262;

/// Bootstrap waits until every seed has reached all the others.
const SEEDS_MAX: usize = 64;

/// A hundred times the default weight.
const WEIGHT_MAX: u32 = 10_000;

/// Each extra replica adds a disk write to every commit.
const REPLICAS_MAX: u32 = 7;

/// The minimum exceeds a process restart, which would otherwise move the node's replicas.
const REPLACE_AFTER_SECONDS: (u64, u64) = (10, 604_800);

/// Fewer would write snapshots all the time; more would make a restart replay for minutes.
const SNAPSHOT_EVERY: (u64, u64) = (100, 10_000_000);

/// Below the minimum the disk is effectively full, because the log preallocates its segments.
const DISK_FREE_MIN_MIB: (u64, u64) = (64, 1 << 24);

/// The minimum is about the accuracy of synchronised clocks. Below it, every node would warn constantly.
const CLOCK_OFFSET_MAX_MS: (u64, u64) = (10, 3_600_000);

pub(in crate::config) fn cluster_name<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    check_name(&name).map_err(D::Error::custom)?;
    Ok(name)
}

pub(in crate::config) fn node_name<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    let name = Option::<String>::deserialize(deserializer)?;
    name.as_deref().map_or(Ok(()), check_name).map_err(D::Error::custom)?;
    Ok(name)
}

/// Checks that a name is safe to use in commands, logs and gossip.
pub(in crate::config) fn check_name(name: &str) -> Result<(), String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    let begins = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    // A numeric name could be confused with a node id.
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    if begins && !is_number && name.chars().all(plain) && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a name; use a letter or digit, then up to {} letters, digits, _ . or -, and not only digits",
        NAME_BYTES_MAX - 1
    ))
}

/// A zone or a region. May be empty.
pub(in crate::config) fn zone_or_region<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(D::Error::custom(format!(
            "it is too long or holds control characters; use at most {NAME_BYTES_MAX} bytes of text"
        )));
    }
    Ok(name)
}

pub(in crate::config) fn directory<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
    let path = PathBuf::deserialize(deserializer)?;
    if path.as_os_str().is_empty() {
        return Err(D::Error::custom("it is empty; name a directory, for example /var/lib/leasehold"));
    }
    Ok(path)
}

pub(in crate::config) fn seeds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    /// Validated one by one, so that an error points at the seed's own line.
    struct Seed(String);
    impl<'de> Deserialize<'de> for Seed {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let text = String::deserialize(deserializer)?;
            check_host_port(&text).map_err(D::Error::custom)?;
            Ok(Self(text))
        }
    }
    let seeds: Vec<String> = Vec::<Seed>::deserialize(deserializer)?.into_iter().map(|seed| seed.0).collect();
    if seeds.is_empty() || seeds.len() > SEEDS_MAX {
        return Err(D::Error::custom(format!(
            "{} seeds; name the peer addresses of the nodes that bootstrap the cluster, 1 to {SEEDS_MAX}, for example \
             [10.0.0.1:7601, 10.0.0.2:7601, 10.0.0.3:7601]",
            seeds.len()
        )));
    }
    let mut seen = BTreeSet::new();
    if let Some(duplicate) = seeds.iter().find(|seed| !seen.insert(*seed)) {
        return Err(D::Error::custom(format!("{duplicate:?} is listed twice; name each node once")));
    }
    Ok(seeds)
}

pub(in crate::config) fn bootstrap_expect<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<usize>, D::Error> {
    struct Nodes(usize);
    impl<'de> Deserialize<'de> for Nodes {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            number_in_range(deserializer, 1, u8::try_from(SEEDS_MAX).unwrap_or(u8::MAX))
                .map(|nodes| Self(nodes.into()))
        }
    }
    Ok(Option::<Nodes>::deserialize(deserializer)?.map(|nodes| nodes.0))
}

pub(in crate::config) fn host_port<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    check_host_port(&text).map_err(D::Error::custom)?;
    Ok(Some(text))
}

/// Checks that peers could connect to this address: no wildcard host and no port 0.
fn check_host_port(text: &str) -> Result<(), String> {
    let is_reachable = match (text.parse::<SocketAddr>(), text.rsplit_once(':')) {
        (Ok(address), _) => address.port() != 0 && !address.ip().is_unspecified(),
        (Err(_), Some((host, port))) => is_host(host) && port.parse::<u16>().is_ok_and(|port| port != 0),
        (Err(_), None) => false,
    };
    if is_reachable && text.len() <= ADDRESS_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "{text:?} is not a host and port that peers can reach; write for example 10.0.0.1:7601 or node-1.example:7601"
    ))
}

fn is_host(host: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    !host.is_empty() && host.bytes().all(plain)
}

/// The host of a `host:port`, without IPv6 brackets.
pub(in crate::config) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

pub(in crate::config) fn socket_addr_or_none<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    match parse_listen(&text) {
        Ok(address) if address.port() != 0 && !address.ip().is_unspecified() => Ok(Some(address)),
        Ok(_) | Err(_) => Err(D::Error::custom(format!(
            "{text:?} is not an address and port that peers can reach; write for example 10.0.0.1:7603"
        ))),
    }
}

pub(in crate::config) fn weight<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    number_in_range(deserializer, 0, WEIGHT_MAX)
}

pub(in crate::config) fn shards<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let count: u32 = number_in_range(deserializer, 1, Shards::MAX)?;
    match Shards::new(count) {
        Ok(shards) => Ok(shards.count()),
        Err(_) => {
            Err(D::Error::custom(format!("{count} is not a power of two; use for example 16, 32 or 64")))
        }
    }
}

pub(in crate::config) fn replicas<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    number_in_range(deserializer, 1, REPLICAS_MAX)
}

pub(in crate::config) fn replace_after_seconds<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<u64, D::Error> {
    seconds(deserializer, REPLACE_AFTER_SECONDS.0, REPLACE_AFTER_SECONDS.1)
}

pub(in crate::config) fn snapshot_every<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    number_in_range(deserializer, SNAPSHOT_EVERY.0, SNAPSHOT_EVERY.1)
}

pub(in crate::config) fn disk_free_min_mib<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<u64, D::Error> {
    number_in_range(deserializer, DISK_FREE_MIN_MIB.0, DISK_FREE_MIN_MIB.1)
}

pub(in crate::config) fn clock_offset_max_ms<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<u64, D::Error> {
    millis(deserializer, CLOCK_OFFSET_MAX_MS.0, CLOCK_OFFSET_MAX_MS.1)
}
