//! A sidecar's configuration: plain structs, read from YAML and validated before any port opens.

mod fields;
mod read;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use leasehold_client::stream::Address;
use leasehold_lease::LIFETIME_DEFAULT;
use leasehold_model::Nanos;
use leasehold_service::config::read::addresses_conflict;
use leasehold_service::config::{
    AccessConfig, AddressConfig, AuthorizeConfig, ConfigError, HttpConfig, IntakeConfig, ListenerConfig,
    LogConfig, TlsConfig, TracesConfig,
};
use serde::{Deserialize, Serialize};

pub use fields::parse_upstream;

/// The default configuration, every field with its comment. Reading it gives `Config::default()`.
pub const DEFAULT_CONFIG_YAML: &str = include_str!("config/default.yaml");

const NAME_DEFAULT: &str = "edge";

/// A sidecar's validated configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Client addresses of the nodes of one cluster, or of a standalone node.
    #[serde(
        deserialize_with = "fields::upstreams",
        serialize_with = "leasehold_service::config::fields::texts"
    )]
    pub upstreams: Vec<Address>,
    /// The sidecar prefers nodes of this region, and uses others only while none responds. `None`: no preference.
    #[serde(deserialize_with = "fields::region")]
    pub region: Option<String>,
    /// The name that the nodes' admin API shows for this sidecar.
    #[serde(deserialize_with = "fields::name")]
    pub name: String,
    /// The rules to start from when no node is reachable.
    pub rules: RulesConfig,
    /// The client listeners: HTTP, gRPC and Envoy RLS.
    pub clients: ClientsConfig,
    /// The admin listener.
    pub admin: ListenerConfig,
    /// Certificates: for nodes at `https://` addresses, and for the listeners. `None`: nothing is encrypted.
    pub tls: Option<TlsConfig>,
    /// Who may use the client port without a certificate.
    pub access: AccessConfig,
    /// How the client's address is determined.
    pub addresses: AddressConfig,
    /// The forward-auth endpoint for proxies, `/v1/authorize`.
    pub authorize: AuthorizeConfig,
    /// The format of HTTP responses.
    pub http: HttpConfig,
    /// Limits on each client listener's connections and requests.
    pub intake: IntakeConfig,
    /// Lease sizes and timeouts.
    pub wallet: WalletConfig,
    /// Logs.
    pub log: LogConfig,
    /// Traces of requests.
    pub traces: TracesConfig,
    /// How long shutdown may take to finish in-flight requests and return leases.
    #[serde(deserialize_with = "leasehold_service::config::fields::drain_seconds")]
    pub drain_seconds: u64,
}

/// The rules to start from when no node is reachable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RulesConfig {
    /// The file that keeps the last rules received from a node. `None`: they are not kept.
    pub cache: Option<PathBuf>,
    /// Rule files, or directories of them, for when there is no cache.
    pub files: Vec<PathBuf>,
}

/// Where clients are served: a port, a socket file, or both.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientsConfig {
    /// Address and port; port 0 takes any free one. `None`: no port.
    #[serde(deserialize_with = "fields::socket_addr")]
    pub listen: Option<SocketAddr>,
    /// Serve without TLS. Not needed on loopback if no certificates are configured.
    pub plaintext: bool,
    /// The path of a Unix socket, if one is served.
    #[serde(deserialize_with = "fields::socket_path")]
    pub unix: Option<PathBuf>,
    /// Permissions of the socket file.
    pub unix_mode: Mode,
}

/// Permissions of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mode(pub u32);

/// Lease sizes and timeouts.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct WalletConfig {
    /// The timeout of a request that sets none. After it, the rule's `on_unavailable` decides.
    #[serde(deserialize_with = "fields::patience_ms")]
    pub patience_ms: u64,
    /// The lease duration to request.
    #[serde(deserialize_with = "fields::lifetime_ms")]
    pub lifetime_ms: u64,
    /// A lease is sized for the expected demand of this much time, plus one round trip.
    #[serde(deserialize_with = "fields::horizon_ms")]
    pub horizon_ms: u64,
    /// A counter's tokens are returned after this long without a request.
    #[serde(deserialize_with = "fields::horizon_ms")]
    pub idle_ms: u64,
    /// The approximate number of counters with a lease. Checks of further counters go to their owners.
    #[serde(deserialize_with = "leasehold_service::config::fields::positive_u32")]
    pub keys_max: u32,
}

/// Command-line overrides of the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// Instead of `upstreams`, if any.
    pub upstreams: Vec<Address>,
    /// Instead of `region`.
    pub region: Option<String>,
    /// Instead of `name`.
    pub name: Option<String>,
    /// Instead of `clients.listen`.
    pub http: Option<SocketAddr>,
    /// Instead of `clients.unix`. Without `http`, it also disables the TCP listener.
    pub unix: Option<PathBuf>,
    /// Instead of `admin.listen`.
    pub admin: Option<SocketAddr>,
    /// Instead of `tls`.
    pub tls: Option<TlsConfig>,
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

    /// Applies the flags. Without certificates, an address given by a flag is served in plaintext even if it is not
    /// loopback.
    ///
    /// # Errors
    /// What is wrong with a flag, and what to write instead.
    pub fn with(mut self, flags: Flags) -> Result<Self, String> {
        let Flags { upstreams, region, name, http, unix, admin, tls } = flags;
        self.tls = tls.or(self.tls);
        let plaintext = self.tls.is_none();
        if !upstreams.is_empty() {
            self.upstreams = upstreams;
        }
        if let Some(region) = region {
            fields::check_region(&region).map_err(|message| format!("--region: {message}"))?;
            self.region = Some(region);
        }
        if let Some(name) = name {
            fields::check_name(&name).map_err(|message| format!("--name: {message}"))?;
            self.name = name;
        }
        if let Some(path) = &unix {
            fields::check_socket_path(path).map_err(|message| format!("--unix: {message}"))?;
            self.clients = ClientsConfig { listen: None, unix, ..self.clients };
        }
        if http.is_some() {
            self.clients = ClientsConfig { listen: http, plaintext, ..self.clients };
        }
        if let Some(listen) = admin {
            self.admin = ListenerConfig { listen, plaintext };
        }
        if let Some(node) = self.tls_upstream_without_certificates() {
            return Err(format!("{node}: https takes certificates; give --ca, --cert and --key"));
        }
        if self.clients.listen.is_some_and(|clients| addresses_conflict(clients, self.admin.listen)) {
            return Err(format!(
                "{} is for clients and for operators; choose another with --admin",
                self.admin.listen
            ));
        }
        Ok(self)
    }
}

impl Config {
    /// The first TLS upstream, if no certificates are configured.
    fn tls_upstream_without_certificates(&self) -> Option<&Address> {
        let is_tls = |address: &&Address| matches!(address, Address::Tls(_));
        self.upstreams.iter().find(is_tls).filter(|_| self.tls.is_none())
    }
}

impl WalletConfig {
    /// The timeout of a request that sets none.
    #[must_use]
    pub const fn default_timeout(&self) -> Duration {
        Duration::from_millis(self.patience_ms)
    }

    /// Converts to the settings of the `lease` crate.
    #[must_use]
    pub fn settings(&self) -> leasehold_lease::Settings {
        leasehold_lease::Settings {
            lifetime: Nanos::from_millis(self.lifetime_ms),
            horizon: Nanos::from_millis(self.horizon_ms),
            idle: Nanos::from_millis(self.idle_ms),
            keys_max: usize::try_from(self.keys_max).unwrap_or(usize::MAX),
            ..leasehold_lease::Settings::default()
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            upstreams: vec![Address::Tcp("127.0.0.1:7600".to_owned())],
            region: None,
            name: NAME_DEFAULT.to_owned(),
            rules: RulesConfig::default(),
            clients: ClientsConfig::default(),
            admin: ListenerConfig { listen: (Ipv4Addr::LOCALHOST, 7682).into(), plaintext: false },
            tls: None,
            access: AccessConfig::default(),
            addresses: AddressConfig::default(),
            authorize: AuthorizeConfig::default(),
            http: HttpConfig::default(),
            intake: IntakeConfig::default(),
            wallet: WalletConfig::default(),
            log: LogConfig::default(),
            traces: TracesConfig::default(),
            drain_seconds: 10,
        }
    }
}

impl Default for ClientsConfig {
    fn default() -> Self {
        let listen = Some((Ipv4Addr::LOCALHOST, 7680).into());
        Self { listen, plaintext: false, unix: None, unix_mode: Mode(0o660) }
    }
}

impl Default for WalletConfig {
    fn default() -> Self {
        let settings = leasehold_lease::Settings::default();
        Self {
            patience_ms: 1_000,
            lifetime_ms: LIFETIME_DEFAULT.millis_ceil(),
            horizon_ms: settings.horizon.millis_ceil(),
            idle_ms: settings.idle.millis_ceil(),
            keys_max: u32::try_from(settings.keys_max).unwrap_or(u32::MAX),
        }
    }
}

#[cfg(test)]
mod tests;
