//! A node's configuration: plain structs, read from YAML and validated before any port opens.
//!
//! Invariant: a `Config` from [`Config::from_yaml`] is valid. Errors that depend on the machine, such as a busy port or a
//! missing file, come from [`Node::start`](crate::Node::start).

mod cluster;
mod fields;
mod memory;
mod read;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use cluster::{ClusterConfig, GossipConfig, PeersConfig};
// The sections that sidecars have too. `DoorConfig` is the former name of `ListenerConfig`. `ForwardedBy` selects
// the headers that describe a proxy's original request, and `ForwardingHeader` the one with the client's address.
pub use leasehold_service::config::{
    AccessConfig, AddressConfig, AuthorizeConfig, ConfigError, DoorConfig, ForwardedBy, ForwardingHeader,
    HttpConfig, IntakeConfig, ListenerConfig, LogConfig, LogFormat, TlsConfig, TracesConfig, XRateLimit,
};

/// The default configuration, with a comment on every field. It parses to `Config::default()`; the `cluster:` section has no
/// default and is commented out.
pub const DEFAULT_CONFIG_YAML: &str = include_str!("config/default.yaml");

/// A node's configuration, checked.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The client listener: HTTP, gRPC and Envoy RLS.
    pub clients: ListenerConfig,
    /// The admin listener.
    pub admin: AdminConfig,
    /// Certificates. `None`: nothing is encrypted.
    pub tls: Option<TlsConfig>,
    /// Who may use the client listener without a certificate.
    pub access: AccessConfig,
    /// A rule file or a folder of them. `None`: the built-in examples. A cluster bootstraps with these, or without rules if
    /// `None`.
    pub rules: Option<PathBuf>,
    /// How the client's address is determined.
    pub addresses: AddressConfig,
    /// The forward-auth endpoint for proxies, `/v1/authorize`.
    pub authorize: AuthorizeConfig,
    /// The format of HTTP responses.
    pub http: HttpConfig,
    /// Limits on the client listener's connections and requests.
    pub intake: IntakeConfig,
    /// Limits on stored counters and request ids.
    pub counters: CountersConfig,
    /// Logs.
    pub log: LogConfig,
    /// Traces of requests.
    pub traces: TracesConfig,
    /// How long in-flight requests may take to finish at shutdown.
    #[serde(deserialize_with = "fields::drain_seconds")]
    pub drain_seconds: u64,
    /// A file with the secret that counter keys are hashed with. `None`: random at each start. A cluster generates its own.
    pub key_secret_file: Option<PathBuf>,
    /// The directory in which a standalone node stores its counters. `None`: a restart resets them.
    #[serde(deserialize_with = "fields::optional_directory")]
    pub data: Option<PathBuf>,
    /// The node's cluster. `None`: the node is standalone.
    pub cluster: Option<ClusterConfig>,
}

/// The admin listener.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdminConfig {
    /// Address and port; port 0 takes any free one.
    #[serde(deserialize_with = "fields::socket_addr")]
    pub listen: SocketAddr,
    /// Serve without TLS. Not needed on loopback if no certificates are configured.
    pub plaintext: bool,
    /// Keep the attribute values of the hottest keys. Admins can read them, and without mTLS so can anyone who reaches the
    /// listener.
    pub show_key_values: bool,
}

/// Limits on stored state. A live counter is never evicted: at a limit, a new key gets its rule's `on_unavailable`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct CountersConfig {
    /// Counters per domain.
    #[serde(deserialize_with = "fields::positive_u32")]
    pub keys_per_domain_max: u32,
    /// Counters in total.
    #[serde(deserialize_with = "fields::positive_u32")]
    pub keys_max: u32,
    /// Remembered request ids per domain, at about 600 bytes each. An id counts once per four limits of its request. At the
    /// limit, requests with a new id are rejected as overload.
    #[serde(deserialize_with = "fields::positive_u32")]
    pub request_ids_per_domain_max: u32,
    /// How long a request id is remembered, and so how long a retry is idempotent.
    #[serde(deserialize_with = "fields::retry_window_seconds")]
    pub retry_window_seconds: u64,
}

/// The options of `leasehold dev`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DevOptions {
    /// A rule file or folder instead of the built-in examples.
    pub rules: Option<PathBuf>,
    /// The client listener's address, instead of 127.0.0.1:7600.
    pub clients: Option<SocketAddr>,
    /// The admin listener's address, instead of 127.0.0.1:7602.
    pub admin: Option<SocketAddr>,
}

impl Config {
    /// Reads and checks a configuration. `file_name` only goes into errors.
    ///
    /// # Errors
    /// The first error found.
    #[inline]
    pub fn from_yaml(file_name: &str, text: &str) -> Result<Self, ConfigError> {
        read::config(file_name, text)
    }

    /// Overrides the node's name and data directory, so that all machines can share one file.
    ///
    /// # Errors
    /// The name is invalid, or is given to a standalone node.
    pub fn on_this_machine(mut self, node: Option<String>, data: Option<PathBuf>) -> Result<Self, String> {
        let Some(cluster) = &mut self.cluster else {
            return match node {
                None => Ok(Self { data: data.or(self.data), ..self }),
                Some(_) => {
                    Err("the configuration has no section `cluster:`, and a standalone node has no name"
                        .to_owned())
                }
            };
        };
        node.as_deref().map_or(Ok(()), check_node_name)?;
        cluster.node = node.or(cluster.node.take());
        cluster.data = data.unwrap_or_else(|| std::mem::take(&mut cluster.data));
        Ok(self)
    }

    /// A configuration for local development, with the built-in example rules by default. An address in `options` is served
    /// in plaintext even if it is not loopback.
    #[must_use]
    pub fn dev(options: DevOptions) -> Self {
        let mut config = Self { rules: options.rules, ..Self::default() };
        if let Some(listen) = options.clients {
            config.clients = ListenerConfig { listen, plaintext: true };
        }
        if let Some(listen) = options.admin {
            config.admin = AdminConfig { listen, plaintext: true, ..config.admin };
        }
        // On loopback, only local users can read the values.
        config.admin.show_key_values = config.admin.listen.ip().is_loopback();
        config
    }
}

/// The error says what a valid name looks like.
pub(crate) fn check_node_name(name: &str) -> Result<(), String> {
    fields::check_name(name)
}

impl Default for Config {
    fn default() -> Self {
        Self {
            clients: ListenerConfig { listen: (Ipv4Addr::LOCALHOST, 7600).into(), plaintext: false },
            admin: AdminConfig::default(),
            tls: None,
            access: AccessConfig::default(),
            rules: None,
            addresses: AddressConfig::default(),
            authorize: AuthorizeConfig::default(),
            http: HttpConfig::default(),
            intake: IntakeConfig::default(),
            counters: CountersConfig::default(),
            log: LogConfig::default(),
            traces: TracesConfig::default(),
            drain_seconds: 10,
            key_secret_file: None,
            data: None,
            cluster: None,
        }
    }
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self { listen: (Ipv4Addr::LOCALHOST, 7602).into(), plaintext: false, show_key_values: false }
    }
}

impl Default for CountersConfig {
    fn default() -> Self {
        Self::for_shards(1)
    }
}

impl CountersConfig {
    /// The defaults of a node that may hold up to `shards` shards.
    fn for_shards(shards: u32) -> Self {
        let mut bounds = leasehold_shard::Bounds::default();
        if let Some(bytes) = memory::limit_bytes() {
            bounds.keys_max = memory::keys_per_shard(bytes, shards);
            // A flood in one domain leaves room for the others.
            bounds.keys_per_tenant_max = bounds.keys_max - bounds.keys_max / 4;
        }
        Self {
            keys_per_domain_max: bounds.keys_per_tenant_max,
            keys_max: bounds.keys_max,
            request_ids_per_domain_max: bounds.replies_per_tenant_max,
            retry_window_seconds: bounds.retry_window.secs_ceil(),
        }
    }
}

#[cfg(test)]
mod tests;
