//! A standalone node with `data:`. Its counters live in a private cluster of one node and one shard, so they have a
//! cluster's log, snapshots and crash recovery. Its rules stay in their files.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{Cluster, GossipKey, Phase, SystemClock};
use leasehold_control::{Command, FeatureLevels};
use leasehold_decide::TopKeys;
use leasehold_identity::Credentials;
use leasehold_limit::KeySecret;
use leasehold_model::Stamp;
use tokio::time::{Instant, sleep};

use super::cluster::exit_on_fatal_error;
use super::{StartError, load_key_secret, random, shard_bounds};
use crate::authority::{ClusterAuthority, ONLY_SHARD, ShardClock};
use crate::clock;
use crate::config::{ClusterConfig, Config};
use crate::core::Core;
use crate::metrics::Metrics;
use crate::rules::{FileRules, RuleStore, Source};

/// The name of the private cluster, and of its node.
pub(super) const NAME: &str = "standalone";
/// Log entries kept behind a snapshot. No follower needs them.
const KEPT_ENTRIES: u64 = 100;
/// How often the start checks whether the log has been replayed.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// How long raising the feature level may take before it is tried again.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Opens the data directory and waits until its counters can be used, unless the disk is full. Returns them with the
/// stored key secret.
pub(crate) async fn open(
    config: &Config,
    data: &Path,
    credentials: Option<Credentials>,
) -> Result<(Cluster, KeySecret), StartError> {
    let failed = |source| StartError::System { what: "opening a loopback port for the data store", source };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let defaults = ClusterConfig::new(NAME, data, vec![address.to_string()]);
    let member_config = leasehold_cluster::ClusterConfig {
        name: defaults.name,
        node: NAME.to_owned(),
        data: defaults.data,
        seeds: defaults.seeds,
        peers_listen: address,
        peers_advertise: None,
        gossip_listen: (Ipv4Addr::LOCALHOST, 0).into(),
        gossip_advertise: None,
        // This address is unused, but it needs a real port, and the client listener is not bound
        // yet.
        clients_advertise: address.to_string(),
        credentials,
        gossip_key: GossipKey::from_bytes(random("generating a gossip key")?),
        // A second key is only needed during key rotation.
        gossip_key_other: None,
        zone: defaults.zone,
        region: defaults.region,
        weight: defaults.weight,
        // No simulated latency to other regions.
        delays: defaults.delays,
        shards: 1,
        replicas: 1,
        rules: Vec::new(),
        replace_after: Duration::from_secs(defaults.replace_after_seconds),
        bounds: shard_bounds(&config.counters),
        snapshot_every: defaults.snapshot_every,
        keep_entries: KEPT_ENTRIES,
        levels: defaults.levels,
        disk_free_min_bytes: defaults.disk_free_min_mib << 20,
        clock_offset_max: Duration::from_millis(defaults.clock_offset_max_ms),
    };
    let store =
        Cluster::start_on(listener, member_config, Arc::new(SystemClock), exit_on_fatal_error()).await;
    if let Err(leasehold_cluster::StartError::Setting { field: "cluster.name", .. }) = store {
        let message = format!("{} belongs to a node of a cluster; name an empty directory", data.display());
        return Err(StartError::Setting { field: "data", message });
    }
    let store = store?;
    let mut logged = String::new();
    loop {
        match recovered(&store).await {
            Ok(secret) => return Ok((store, secret)),
            Err(state) if state != logged => {
                tracing::info!(data = %data.display(), state, "opening the data directory");
                logged = state;
            }
            Err(_) => {}
        }
        sleep(CHECK_EVERY).await;
    }
}

/// The error says what the store is waiting for.
async fn recovered(store: &Cluster) -> Result<KeySecret, String> {
    // As on a running node, failure modes answer until there is room. Creating or upgrading the store has to wait for that.
    if store.gauges().log_full
        && let Some(secret) = store.stored_secret()
    {
        return Ok(KeySecret::new(secret));
    }
    store.health()?;
    let control = match store.phase().borrow().clone() {
        Phase::Member(control) => control,
        Phase::Waiting(why) => return Err(why),
    };
    // A standalone node accepts all rule syntax, and has no peer that an upgrade would wait for.
    let level = FeatureLevels::SUPPORTED.max;
    if control.feature_level() < level {
        let raise = Command::RaiseLevel { level, by: "the node: it was upgraded".into() };
        store.command(raise, Instant::now() + COMMAND_TIMEOUT).await.map_err(|error| error.to_string())?;
        return Err("raising the feature level".to_owned());
    }
    control.cluster().map(|cluster| KeySecret::new(cluster.secret)).ok_or_else(|| "creating it".to_owned())
}

/// Reads the rules and puts the node together. Blocks on the disk.
pub(crate) fn core(
    config: &Config,
    source: Source,
    data: &Path,
    store: Cluster,
    stored_secret: KeySecret,
) -> Result<(Core<ClusterAuthority>, Arc<FileRules>), StartError> {
    let secret =
        config.key_secret_file.as_deref().map_or(Ok(stored_secret), |path| load_key_secret(Some(path)))?;
    let metrics = Arc::new(Metrics::for_cluster(store.clone(), None));
    let domain = config.authorize.domain.clone();
    let rules = FileRules::load_with_data_dir(source, secret, Arc::clone(&metrics), domain, Some(data))?;
    let shard = store.clone();
    let clock =
        ShardClock::new(move || shard.shard_time(ONLY_SHARD).unwrap_or_else(|| Stamp(clock::wall().0)));
    let rules = Arc::new(rules.with_clock(clock));
    let authority = ClusterAuthority::new(store, Duration::from_millis(config.intake.request_timeout_ms));
    let (rule_store, top_keys) =
        (RuleStore::Files(Arc::clone(&rules)), TopKeys::new(config.admin.show_key_values));
    Ok((Core::new(rule_store, authority, metrics, top_keys, shard_bounds(&config.counters)), rules))
}
