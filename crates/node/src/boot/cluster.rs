//! Builds the parts of a cluster node from the `cluster:` section.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{FatalHandler, GossipKey, StartError as ClusterStartError};
use leasehold_decide::TopKeys;
use leasehold_lease::EdgeId;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::RuleBook;

use super::{StartError, durable, from_hex, random, random_secret, shard_bounds};
use crate::StartOptions;
use crate::authority::ClusterAuthority;
use crate::config::{ClusterConfig, Config, GossipConfig, check_node_name};
use crate::core::Core;
use crate::files::read_text;
use crate::lease_service::NodeInfo;
use crate::metrics::Metrics;
use crate::rules::{ClusterRules, ConfiguredRules, RuleCache, RuleFileSync, RuleStore, is_standalone_data};

/// Length of a gossip key. Its file has two hexadecimal digits per byte.
const KEY_BYTES: usize = 32;

/// A larger file cannot be a gossip key file, and is rejected.
const KEY_FILE_BYTES_MAX: usize = 1_024;

/// The exit code after a fatal error: `EX_SOFTWARE` in `sysexits.h`.
const EXIT_FATAL: i32 = 70;

/// The log keeps `snapshot_every` divided by this many entries behind a snapshot, so a slightly lagging follower needs no
/// snapshot.
const KEEP_ENTRIES_DIVISOR: u64 = 4;

/// Everything that is read or generated before a port opens.
pub(crate) struct StartupInputs {
    pub(crate) initial_rules: ConfiguredRules,
    /// With `--follow-rules`, the task that proposes changes of the rule files.
    pub(crate) rule_file_sync: Option<Arc<RuleFileSync>>,
    pub(crate) node: String,
    secret: KeySecret,
    rule_cache: RuleCache,
    cached_rules: Option<Arc<RuleBook>>,
    /// The id under which this process holds leases.
    edge: EdgeId,
    gossip_key: GossipKey,
    gossip_key_other: Option<GossipKey>,
}

/// Reads what a node of a cluster needs. Blocks on the disk.
pub(crate) fn read_startup_inputs(
    config: &Config,
    cluster: &ClusterConfig,
    options: StartOptions,
) -> Result<StartupInputs, StartError> {
    check_not_standalone(cluster)?;
    let secret = random_secret()?;
    let (source, rule_cache) = (options.source(config), RuleCache::in_directory(&cluster.data));
    if options.follow_rules && config.rules.is_none() {
        let message = "--follow-rules needs it; name a rule file or folder".to_owned();
        return Err(StartError::Setting { field: "rules", message });
    }
    let read = |source| ConfiguredRules::read(&source, &secret);
    let read_initial = |_| match options.follow_rules {
        true => read(source.clone()),
        false => Ok(source.clone().load_or_skip_subfolders(read)?.0),
    };
    let initial_rules = match config.rules.as_ref().map(read_initial) {
        Some(Err(error)) if options.follow_rules || rule_cache.exists() => {
            let error = StartError::from(error);
            tracing::warn!(%error, "starting with the cluster's rules; run `leasehold rules lint` on the files");
            ConfiguredRules::default()
        }
        read => read.transpose()?.unwrap_or_default(),
    };
    let rule_file_sync = options.follow_rules.then(|| Arc::new(RuleFileSync::new(source)));
    let node = cluster.node.clone().map_or_else(host_name, Ok)?;
    let (gossip_key, gossip_key_other) = gossip_keys(&cluster.name, &cluster.gossip)?;
    if cluster.gossip.key_file.is_none() {
        tracing::warn!("gossip uses the built-in public key, which is safe on one machine only");
    }
    let edge = EdgeId(u128::from_be_bytes(random("generating a sidecar id")?));
    let cached_rules = rule_cache.read(&secret).map(Arc::new);
    Ok(StartupInputs {
        initial_rules,
        rule_file_sync,
        node,
        secret,
        rule_cache,
        cached_rules,
        edge,
        gossip_key,
        gossip_key_other,
    })
}

/// A standalone node's counters have rule versions that a cluster does not continue, and its overrides are in a file.
fn check_not_standalone(cluster: &ClusterConfig) -> Result<(), StartError> {
    if !is_standalone_data(&cluster.data) {
        return Ok(());
    }
    let message = format!(
        "{} belongs to a standalone node, whose counters and overrides a cluster cannot take over; name an empty directory",
        cluster.data.display()
    );
    // Earlier releases started under this name, so such clusters may exist.
    if cluster.name == durable::NAME {
        tracing::warn!("{message}");
        return Ok(());
    }
    Err(StartError::Setting { field: "cluster.data", message })
}

/// The configuration for the `cluster` crate. `clients` is the bound address of the client listener.
pub(crate) fn member_config(
    config: &Config,
    cluster: &ClusterConfig,
    inputs: &StartupInputs,
    clients: SocketAddr,
) -> leasehold_cluster::ClusterConfig {
    leasehold_cluster::ClusterConfig {
        name: cluster.name.clone(),
        node: inputs.node.clone(),
        data: cluster.data.clone(),
        seeds: cluster.seeds.clone(),
        peers_listen: cluster.peers.listen,
        peers_advertise: cluster.peers.advertise.clone(),
        gossip_listen: cluster.gossip.listen,
        gossip_advertise: cluster.gossip.advertise,
        clients_advertise: clients_advertise(cluster, &inputs.node, clients),
        credentials: None,
        gossip_key: inputs.gossip_key.clone(),
        gossip_key_other: inputs.gossip_key_other.clone(),
        zone: cluster.zone.clone(),
        region: cluster.region.clone(),
        delays: cluster.delays.clone(),
        weight: cluster.weight,
        shards: cluster.shards,
        replicas: cluster.replicas,
        rules: if inputs.rule_file_sync.is_some() {
            Vec::new()
        } else {
            inputs.initial_rules.texts().to_vec()
        },
        replace_after: Duration::from_secs(cluster.replace_after_seconds),
        bounds: shard_bounds(&config.counters),
        snapshot_every: cluster.snapshot_every,
        keep_entries: cluster.snapshot_every / KEEP_ENTRIES_DIVISOR,
        levels: cluster.levels,
        disk_free_min_bytes: cluster.disk_free_min_mib.saturating_mul(1 << 20),
        clock_offset_max: Duration::from_millis(cluster.clock_offset_max_ms),
    }
}

/// Assembles the state behind a cluster node's listeners, and the rules that follow the control group.
pub(crate) fn core(
    config: &Config,
    name: &str,
    inputs: &StartupInputs,
    cluster: leasehold_cluster::Cluster,
) -> (Core<ClusterAuthority>, Arc<ClusterRules>) {
    let client_listener_limits = &config.intake;
    let request_timeout = Duration::from_millis(client_listener_limits.request_timeout_ms);
    let authority = ClusterAuthority::new(cluster.clone(), request_timeout);
    let leases = config.cluster.as_ref().is_some_and(|cluster| cluster.leases);
    let authority = if leases { authority.with_leases(inputs.edge) } else { authority };
    let metrics = Arc::new(Metrics::for_cluster(cluster.clone(), authority.leases().cloned()));
    let default_domain = config.authorize.domain.clone();
    let secret = inputs.secret.clone();
    let region = config.cluster.as_ref().map(|cluster| cluster.region.clone()).unwrap_or_default();
    let rules = ClusterRules::new(name, secret, Arc::clone(&metrics), default_domain, region);
    let rules = Arc::new(rules.with_cache(inputs.rule_cache.clone(), inputs.cached_rules.clone()));
    if let Some(rule_file_sync) = &inputs.rule_file_sync {
        rules.rule_file_sync.get_or_init(|| Arc::clone(rule_file_sync));
    }
    let rule_store = RuleStore::Cluster { rules: Arc::clone(&rules), cluster };
    let top_keys = TopKeys::new(config.admin.show_key_values);
    let core = Core::new(rule_store, authority, metrics, top_keys, shard_bounds(&config.counters));
    core.edge_names.insert(inputs.edge, &format!("node {}", inputs.node));
    (core, rules)
}

/// What the node tells sidecars about itself.
pub(crate) fn node_info(
    config: &Config,
    section: &ClusterConfig,
    inputs: &StartupInputs,
    cluster: &leasehold_cluster::Cluster,
) -> NodeInfo {
    NodeInfo {
        node: cluster.node().0,
        name: inputs.node.clone(),
        region: section.region.clone(),
        allows_reset: config.http.reset,
    }
}

/// Prints the reason and exits. A node that ran on without its Raft log or vote would be unsafe.
pub(crate) fn exit_on_fatal_error() -> FatalHandler {
    FatalHandler(Arc::new(|why| {
        leasehold_service::logging::flush_with(&format!("leasehold: this node can't go on: {why}"));
        std::process::exit(EXIT_FATAL);
    }))
}

impl From<ClusterStartError> for StartError {
    fn from(error: ClusterStartError) -> Self {
        match error {
            ClusterStartError::Bind { field, address, source } => {
                Self::Bind { field: full_path(field), addr: address, source }
            }
            ClusterStartError::Setting { field, message } => {
                Self::Setting { field: full_path(field), message }
            }
            // This is not about joining, and a standalone node gets it too.
            ClusterStartError::System { what, source }
                if source.kind() == std::io::ErrorKind::StorageFull =>
            {
                Self::System { what, source }
            }
            // The rest keep their own messages, such as for unreadable metadata (`Meta`), an unsupported
            // feature `Level` or an `Unfinished` restore.
            other @ (ClusterStartError::Data { .. }
            | ClusterStartError::Meta(_)
            | ClusterStartError::Log(_)
            | ClusterStartError::LogGone { .. }
            | ClusterStartError::Replica(_)
            | ClusterStartError::Level { .. }
            | ClusterStartError::Unfinished { .. }
            | ClusterStartError::System { .. }) => Self::Cluster(Box::new(other)),
        }
    }
}

/// The full path of a field of the `cluster:` section.
fn full_path(field: &'static str) -> &'static str {
    match field {
        "peers.listen" => "cluster.peers.listen",
        "peers.advertise" => "cluster.peers.advertise",
        "gossip.listen" => "cluster.gossip.listen",
        "gossip.advertise" | "advertise" => "cluster.gossip.advertise",
        "seeds" => "cluster.seeds",
        other => other,
    }
}

/// The machine's host name, validated as a node name.
pub(crate) fn host_name() -> Result<String, StartError> {
    let name = leasehold_platform::host_name();
    let name = name.trim();
    check_node_name(name).map_err(|_| StartError::Setting {
        field: "cluster.node",
        message: format!(
            "the machine's host name {name:?} is not a valid node name; write one, or give --node NAME"
        ),
    })?;
    Ok(name.to_owned())
}

/// The configured address, or else the bound one. A wildcard host is replaced by the advertised peer host or the node's
/// name.
fn clients_advertise(cluster: &ClusterConfig, node: &str, clients: SocketAddr) -> String {
    if let Some(address) = &cluster.clients_advertise {
        return address.clone();
    }
    if !clients.ip().is_unspecified() {
        return clients.to_string();
    }
    let peers = cluster.peers.advertise.as_deref().and_then(|address| address.rsplit_once(':'));
    format!("{}:{}", peers.map_or(node, |(host, _)| host), clients.port())
}

/// The cluster's gossip keys, for tools that probe its gossip port.
///
/// # Errors
/// The key file is unreadable or malformed.
pub fn gossip_keys_of(cluster: &ClusterConfig) -> Result<(GossipKey, Option<GossipKey>), StartError> {
    gossip_keys(&cluster.name, &cluster.gossip)
}

/// The primary key, which encrypts, and an optional second key that is also accepted.
fn gossip_keys(cluster: &str, gossip: &GossipConfig) -> Result<(GossipKey, Option<GossipKey>), StartError> {
    let Some(path) = &gossip.key_file else { return Ok((insecure_default_key(cluster), None)) };
    let wrong =
        |message| StartError::Secret { field: "cluster.gossip.key_file", path: path.clone(), message };
    let text = read_text(path, KEY_FILE_BYTES_MAX).map_err(|error| wrong(error.to_string()))?;
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).map(from_hex).collect();
    match *lines.as_slice() {
        [Some(key)] => Ok((GossipKey::from_bytes(key), None)),
        [Some(key), Some(other)] => Ok((GossipKey::from_bytes(key), Some(GossipKey::from_bytes(other)))),
        _ => Err(wrong(format!(
            "it must hold {} hexadecimal digits, in a second line perhaps those of a second key; make one by openssl rand \
             -hex {KEY_BYTES}",
            KEY_BYTES * 2
        ))),
    }
}

/// A key derived from the cluster's name. It separates clusters on one machine, and gives no security.
fn insecure_default_key(cluster: &str) -> GossipKey {
    let mut key = [0; KEY_BYTES];
    for (seed, half) in (0..).zip(key.chunks_exact_mut(KEY_BYTES / 2)) {
        half.copy_from_slice(&KeySecret::new([seed; 16]).domain(cluster).to_bytes());
    }
    GossipKey::from_bytes(key)
}

#[cfg(test)]
mod tests;
