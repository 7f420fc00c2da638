//! Builds the parts of a node from its configuration, before anything is served.

pub(crate) mod cluster;
pub(crate) mod durable;
pub(crate) mod options;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold_cluster::StartError as ClusterStartError;
use leasehold_decide::TopKeys;
use leasehold_front::http as front;
use leasehold_identity::{Credentials, Role};
use leasehold_limit::KeySecret;
use leasehold_limit::rules::RuleError;
use leasehold_model::Nanos;
use leasehold_service::security::FileError;
use leasehold_service::{Security, listeners};
use leasehold_shard::Bounds;

use crate::authority::LocalAuthority;
use crate::config::{Config, CountersConfig};
use crate::core::Core;
use crate::files::read_text;
use crate::lease_service::NodeInfo;
use crate::metrics::Metrics;
use crate::rules::{FileRules, LoadError, RuleStore};
use crate::{StartOptions, clock};

/// Length of the key secret. Its file has two hexadecimal digits per byte.
const SECRET_BYTES: usize = 16;

/// A larger file cannot be a key secret, and is rejected.
const SECRET_FILE_BYTES_MAX: usize = 1_024;

/// Why a node did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The rules are invalid. Print each error; there are no older rules to fall back to.
    #[error("{} mistakes in the rules", .0.len())]
    Rules(Vec<RuleError>),
    /// The rules could not be read.
    #[error("reading rules from {path}: {source}")]
    ReadRules {
        /// File or folder.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A secret is unreadable or malformed.
    #[error("{field} {path}: {message}")]
    Secret {
        /// The field of the configuration.
        field: &'static str,
        /// The file.
        path: PathBuf,
        /// The problem and the expected content.
        message: String,
    },
    /// Certificates or API keys are unreadable or malformed.
    #[error(transparent)]
    File(#[from] FileError),
    /// A port could not be bound.
    #[error("binding {field} to {addr}: {source}")]
    Bind {
        /// The field of the configuration.
        field: &'static str,
        /// The configured address.
        addr: std::net::SocketAddr,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A setting is invalid on this machine.
    #[error("{field}: {message}")]
    Setting {
        /// The field of the configuration.
        field: &'static str,
        /// What is wrong and what to write instead.
        message: String,
    },
    /// The node could not start as a cluster member.
    #[error("joining the cluster: {0}")]
    Cluster(#[source] Box<leasehold_cluster::StartError>),
    /// Another system call failed.
    #[error("{what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The I/O error.
        source: std::io::Error,
    },
}

/// Reads certificates and keys. Blocks on the disk.
pub(crate) fn security(config: &Config) -> Result<Security, StartError> {
    let security = Security::load(config.tls.as_ref(), &config.access)?;
    let wrong = |message| Err(StartError::Setting { field: "tls.certificate", message });
    match (security.credentials.as_ref().and_then(Credentials::name), &config.cluster) {
        (Some(name), _) if name.role != Role::Node => wrong(format!(
            "it is for {}, but a node needs the role node; make one with leasehold certs issue node NAME",
            name.display_name()
        )),
        (Some(name), Some(cluster)) if name.cluster != cluster.name => wrong(format!(
            "it is of cluster {:?}, and cluster.name is {:?}; correct that name, or make one with --cluster {}",
            name.cluster, cluster.name, cluster.name
        )),
        _ => Ok(security),
    }
}

/// Reads the secret and rules, and assembles an in-memory standalone node. Blocks on the disk.
pub(crate) fn build_standalone_core(
    config: &Config,
    options: StartOptions,
) -> Result<(Core<LocalAuthority>, Arc<FileRules>), StartError> {
    let secret = load_key_secret(config.key_secret_file.as_deref())?;
    let metrics = Arc::new(Metrics::new());
    let source = options.source(config);
    let bounds = shard_bounds(&config.counters);
    let authority = LocalAuthority::new(bounds);
    let default_domain = config.authorize.domain.clone();
    let rules = FileRules::load(source, secret, Arc::clone(&metrics), default_domain)?;
    let rules = Arc::new(rules.with_clock(authority.shard_clock()));
    let rule_store = RuleStore::Files(Arc::clone(&rules));
    let top_keys = TopKeys::new(config.admin.show_key_values);
    Ok((Core::new(rule_store, authority, metrics, top_keys, bounds), rules))
}

/// What a standalone node tells sidecars about itself.
pub(crate) fn node_info(config: &Config) -> NodeInfo {
    NodeInfo { allows_reset: config.http.reset, ..NodeInfo::default() }
}

impl From<LoadError> for StartError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Read(error) => Self::ReadRules { path: error.path, source: error.source },
            LoadError::Mistakes(mistakes) => Self::Rules(mistakes),
            // Not a mistake in the rules, after which a service manager would not restart the node.
            LoadError::StoreVersion(error) => {
                let what = "storing the rules' version";
                let source = std::io::Error::new(error.source.kind(), error.to_string());
                let data = error.path.parent().unwrap_or(&error.path);
                let explained = ClusterStartError::System { what, source }.explain_full_disk(data);
                let ClusterStartError::System { what, source } = explained else { return explained.into() };
                Self::System { what, source }
            }
        }
    }
}

/// The configured secret, or a new one.
fn load_key_secret(path: Option<&Path>) -> Result<KeySecret, StartError> {
    let Some(path) = path else { return random_secret() };
    let wrong = |message| StartError::Secret { field: "key_secret_file", path: path.to_owned(), message };
    let text = read_text(path, SECRET_FILE_BYTES_MAX).map_err(|error| wrong(error.to_string()))?;
    let digits = SECRET_BYTES * 2;
    let bytes: [u8; SECRET_BYTES] = from_hex(text.trim()).ok_or_else(|| {
        wrong(format!(
            "it must hold {digits} hexadecimal digits; make one by openssl rand -hex {SECRET_BYTES}"
        ))
    })?;
    Ok(KeySecret::new(bytes))
}

fn random_secret() -> Result<KeySecret, StartError> {
    random("generating a key secret").map(KeySecret::new)
}

fn random<const N: usize>(what: &'static str) -> Result<[u8; N], StartError> {
    let mut bytes = [0; N];
    let failed = |error: getrandom::Error| StartError::System {
        what,
        source: std::io::Error::other(error.to_string()),
    };
    getrandom::fill(&mut bytes).map_err(failed)?;
    Ok(bytes)
}

/// Parses exactly `2 * N` hexadecimal digits.
fn from_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    if digits.len() != N * 2 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let mut bytes = [0; N];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[index * 2..index * 2 + 2], 16).ok()?;
    }
    Some(bytes)
}

fn shard_bounds(counters: &CountersConfig) -> Bounds {
    Bounds {
        keys_per_tenant_max: counters.keys_per_domain_max,
        keys_max: counters.keys_max,
        replies_per_tenant_max: counters.request_ids_per_domain_max,
        retry_window: Nanos::from_secs(counters.retry_window_seconds),
        items_max: Bounds::default().items_max,
        leases_max: Bounds::default().leases_max,
    }
}

/// The HTTP settings of the client listener.
pub(crate) fn http_config(config: &Config) -> front::HttpConfig {
    listeners::http_config(&config.http, &config.authorize, &config.addresses, unix_clock())
}

/// A function that returns the Unix time in seconds.
pub(crate) fn unix_clock() -> Arc<dyn Fn() -> u64 + Send + Sync> {
    Arc::new(|| clock::wall().epoch_seconds())
}

#[cfg(test)]
mod tests;
