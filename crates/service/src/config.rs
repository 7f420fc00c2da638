//! The configuration sections that nodes and sidecars share, and their error type.
//!
//! Invariant: a configuration is plain structs, validated as a whole before any port opens.

pub mod fields;
pub mod read;
mod traces;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

// `Share` is the fraction of requests that are traced, not a region's part of a limit.
pub use traces::{Share, TracesConfig};

/// A TCP listener.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ListenerConfig {
    /// Address and port; port 0 takes any free one.
    #[serde(deserialize_with = "fields::socket_addr")]
    pub listen: SocketAddr,
    /// Serve without TLS. Not needed on loopback if no certificates are configured.
    #[serde(default)]
    pub plaintext: bool,
}

/// PEM files. With them, every listener and connection uses TLS unless it is set to plaintext.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The trusted CAs.
    #[serde(deserialize_with = "fields::file")]
    pub ca: PathBuf,
    /// This process's certificate, followed by any intermediates.
    #[serde(deserialize_with = "fields::file")]
    pub certificate: PathBuf,
    /// Its private key.
    #[serde(deserialize_with = "fields::file")]
    pub key: PathBuf,
}

/// Who may use the client listener without a client certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessConfig {
    /// The file with the API keys. `None`: there are none.
    pub api_keys: Option<PathBuf>,
    /// Accept callers with neither a certificate nor an API key. Without TLS and a key file, all callers are accepted
    /// anyway.
    pub anonymous: bool,
}

/// How a client's address is found.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct AddressConfig {
    /// Proxies whose forwarding headers are trusted.
    #[serde(deserialize_with = "fields::networks", serialize_with = "fields::texts")]
    pub trusted_proxies: Vec<IpNet>,
    /// The header they write.
    pub header: ForwardingHeader,
    /// IPv6 clients are grouped by a prefix of this length.
    #[serde(deserialize_with = "fields::v6_prefix")]
    pub v6_prefix: u8,
}

/// Which header carries the addresses a request came through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ForwardingHeader {
    /// The de facto standard.
    #[serde(rename = "x-forwarded-for")]
    XForwardedFor,
    /// RFC 7239.
    #[serde(rename = "forwarded")]
    Forwarded,
}

/// The forward-auth endpoint for proxies, `/v1/authorize`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuthorizeConfig {
    /// The domain when the query names none. `None`: such requests are refused.
    #[serde(deserialize_with = "fields::domain")]
    pub domain: Option<String>,
    /// The status of a denial when the query names none. `None`: 429, or 503 when it could not be decided.
    #[serde(deserialize_with = "fields::deny_status")]
    pub deny_status: Option<u16>,
    /// How long the proxy waits for an answer, when the query names no `timeout_ms`.
    #[serde(deserialize_with = "fields::request_timeout_ms")]
    pub timeout_ms: u64,
    /// Which headers describe the original request.
    pub forwarded_by: ForwardedBy,
    /// Request headers that become attributes: header (lower case) to attribute.
    #[serde(deserialize_with = "fields::header_names")]
    pub headers: BTreeMap<String, String>,
}

/// Which headers describe the original request. Only one set is trusted, or a client could spoof its path with the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ForwardedBy {
    /// Whichever set is present. A request with both is rejected.
    Either,
    /// `X-Forwarded-Method` and related headers (Traefik, Caddy).
    XForwarded,
    /// `X-Original-Method` and related headers (nginx).
    XOriginal,
    /// The request's own method and target (Envoy, Gateway API).
    Own,
}

/// The format of HTTP responses.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct HttpConfig {
    /// Whether `RateLimit` and `RateLimit-Policy` are written (IETF draft 11).
    pub rate_limit: bool,
    /// Whether and how `X-RateLimit-*` are written beside them.
    pub x_rate_limit: XRateLimit,
    /// Whether callers may reset counters, over HTTP and gRPC alike.
    pub reset: bool,
}

/// What `X-RateLimit-Reset` holds, if the headers are written at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum XRateLimit {
    /// No such headers.
    Off,
    /// Seconds from now.
    DeltaSeconds,
    /// Seconds since the Unix epoch.
    EpochSeconds,
}

/// Limits on the client listener. Nothing is queued: a caller over a limit is rejected at once.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct IntakeConfig {
    /// Open connections. Further ones are closed.
    #[serde(deserialize_with = "fields::positive_u32")]
    pub connections_max: u32,
    /// Open connections per IPv4 address or IPv6 /64. Further ones from that source are closed.
    #[serde(deserialize_with = "fields::positive_u32")]
    pub connections_per_source_max: u32,
    /// In-flight requests. Further ones get 503 or UNAVAILABLE.
    #[serde(deserialize_with = "fields::positive_u32")]
    pub requests_max: u32,
    /// HTTP/2 streams of one connection.
    #[serde(deserialize_with = "fields::positive_u32")]
    pub streams_per_connection_max: u32,
    /// The size of one request's headers. A larger request gets 431.
    #[serde(deserialize_with = "fields::header_bytes_max")]
    pub header_bytes_max: u32,
    /// A request that takes longer gets 503 or DEADLINE_EXCEEDED.
    #[serde(deserialize_with = "fields::request_timeout_ms")]
    pub request_timeout_ms: u64,
}

/// Logs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// Text or JSON.
    pub format: LogFormat,
    /// A level, or a list of targets with levels.
    #[serde(deserialize_with = "fields::log_level")]
    pub level: String,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// One readable line per event.
    Text,
    /// One JSON object per event.
    Json,
}

/// An error in a configuration: where it is and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The file name, as the caller gave it.
    pub file: String,
    /// One-based, or 0 if the error has no location.
    pub line: u64,
    /// One-based, or 0 if the error has no location.
    pub column: u64,
    /// Path of the field, such as `clients.listen`; empty for the file as a whole.
    pub field: String,
    /// What is wrong.
    pub message: String,
    /// What to write instead; empty when the message says it.
    pub fix: String,
}

impl Default for AddressConfig {
    fn default() -> Self {
        // Loopback is trusted by default, because a local process can bypass the proxy anyway.
        let v4 = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
        let v6 = Ipv6Net::from(Ipv6Addr::LOCALHOST);
        let trusted_proxies = vec![v4.into(), v6.into()];
        Self { trusted_proxies, header: ForwardingHeader::XForwardedFor, v6_prefix: 64 }
    }
}

impl Default for AuthorizeConfig {
    fn default() -> Self {
        Self {
            domain: None,
            deny_status: None,
            timeout_ms: 100,
            forwarded_by: ForwardedBy::Either,
            headers: BTreeMap::from([("x-api-key".to_owned(), "api_key".to_owned())]),
        }
    }
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self { rate_limit: true, x_rate_limit: XRateLimit::Off, reset: true }
    }
}

impl Default for IntakeConfig {
    fn default() -> Self {
        Self {
            connections_max: 8_192,
            connections_per_source_max: 4_096,
            requests_max: 8_192,
            streams_per_connection_max: 512,
            header_bytes_max: 65_536,
            request_timeout_ms: 10_000,
        }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { format: LogFormat::Text, level: "info".to_owned() }
    }
}

impl std::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.file)?;
        if self.line > 0 {
            write!(f, ":{}:{}", self.line, self.column)?;
        }
        if !self.field.is_empty() {
            write!(f, ": {}", self.field)?;
        }
        write!(f, ": {}", self.message)?;
        if self.fix.is_empty() { Ok(()) } else { write!(f, "; {}", self.fix) }
    }
}

impl std::error::Error for ConfigError {}

/// The former name of [`ListenerConfig`].
pub use ListenerConfig as DoorConfig;
