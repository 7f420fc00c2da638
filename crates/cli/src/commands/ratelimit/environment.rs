//! The environment variables of envoyproxy/ratelimit.
//!
//! Invariant: a setting that changes how Envoy connects or where rules come from is honoured or refused, never ignored.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use leasehold_client::stream::Address;
use leasehold_edge::config::{Flags, parse_upstream};
use leasehold_limit::CalendarUnit;
use leasehold_service::config::{LogFormat, TlsConfig};
use leasehold_wire::rls::ResponseOptions;
use leasehold_wire::xds::DiscoveryRequest;
use tonic::metadata::{AsciiMetadataKey, MetadataMap};
use tonic::transport::Endpoint;

use super::replica::UpstreamCluster;
use super::tls::TlsFiles;
use super::xds::Xds;

/// Prefixes of the variables that configure a store.
const STORE: [&str; 5] = ["REDIS_", "MEMCACHE_", "BACKEND_TYPE", "LOCAL_CACHE_", "EXPIRATION_JITTER_"];

/// Prefixes of the variables whose feature does not exist here.
const UNSUPPORTED: [&str; 13] = [
    "USE_STATSD",
    "STATSD_",
    "USE_DOG_STATSD",
    "EXTRA_TAGS",
    "PROMETHEUS_MAPPER_YAML",
    "TRACING_",
    "DEBUG_HOST",
    "GRPC_MAX_CONNECTION_AGE_GRACE",
    "GRPC_MAX_CONCURRENT_STREAMS",
    "XDS_CLIENT_",
    "CONFIG_GRPC_XDS_SERVER_CONNECT_RETRY_INTERVAL",
    "DISABLE_STATS",
    "PROMETHEUS_RESPONSE_TIME_AS_MILLISECONDS",
];

const BOOLEANS: [(&str, bool); 6] =
    [("true", true), ("false", false), ("t", true), ("f", false), ("1", true), ("0", false)];
const ON_UNAVAILABLE: &str = "LEASEHOLD_XDS_ON_UNAVAILABLE";
const FAILURE_MODES: [&str; 3] = ["allow", "best_effort", "deny"];
const LOG_LEVELS: [(&str, &str); 8] = [
    ("trace", "trace"),
    ("debug", "debug"),
    ("info", "info"),
    ("warn", "warn"),
    ("warning", "warn"),
    ("error", "error"),
    ("fatal", "error"),
    ("panic", "error"),
];

pub(super) struct Settings {
    pub(super) upstream: Option<UpstreamCluster>,
    pub(super) xds: Option<Xds>,
    pub(super) rules: PathBuf,
    pub(super) http: SocketAddr,
    pub(super) grpc: SocketAddr,
    /// Replaces the gRPC port.
    pub(super) grpc_socket: Option<PathBuf>,
    pub(super) tls: Option<TlsFiles>,
    pub(super) connection_age_max: Duration,
    pub(super) debug_port: Option<u16>,
    /// Address and path of the metrics page.
    pub(super) prometheus: Option<(SocketAddr, String)>,
    /// Usage beyond this fraction of a limit counts in the `near_limit` metric.
    pub(super) near_limit_ratio: f32,
    pub(super) responses: ResponseOptions,
    pub(super) log_level: Option<&'static str>,
    pub(super) log_format: Option<LogFormat>,
    /// Names only: the values may be passwords.
    ignored_store_variables: String,
    unsupported_variables: String,
    /// Why variables keep their defaults. Released versions started with any value of these.
    invalid_variables: Vec<anyhow::Error>,
}

/// The variables that are set and not empty.
struct Variables(BTreeMap<String, String>);

impl Settings {
    pub(super) fn read(variables: impl Iterator<Item = (String, String)>) -> Result<Self> {
        let env = Variables(variables.filter(|(_, value)| !value.is_empty()).collect());
        let uses_xds =
            env.choice("CONFIG_TYPE", &[("FILE", false), ("GRPC_XDS_SOTW", true)])?.unwrap_or(false);
        ensure!(
            uses_xds || !env.0.contains_key(ON_UNAVAILABLE),
            "{ON_UNAVAILABLE} applies only to rules from xDS; in a file, write on_unavailable beside domain"
        );
        // Read where rule files are parsed; only validated here.
        env.flag("MERGE_DOMAIN_CONFIG")?;
        let near_limit_ratio = env.parsed("NEAR_LIMIT_RATIO", "a number from 0 to 1")?.unwrap_or(0.8);
        ensure!((0.0..=1.0).contains(&near_limit_ratio), "NEAR_LIMIT_RATIO: use a number from 0 to 1");
        let folder = |name, default| env.text(name, default).trim_start_matches('/');
        let root = env.text("RUNTIME_ROOT", "/srv/runtime_data/current");
        let (mut responses, mut invalid_variables) = (env.responses()?, Vec::new());
        let mut optional_flag =
            |name| env.flag(name).map_err(|error| invalid_variables.push(error)) == Ok(true);
        responses.stop_increment_when_over_limit = optional_flag("STOP_CACHE_KEY_INCREMENT_WHEN_OVERLIMIT");
        responses.healthy_only_with_rules = optional_flag("HEALTHY_WITH_AT_LEAST_ONE_CONFIG_LOADED");
        responses.per_unit_headers = optional_flag("LIMIT_PER_UNIT_HEADERS_ENABLED");
        responses.request_headers =
            optional_flag("LIMIT_REQUEST_HEADERS_ENABLED").then(|| env.header_names("LIMIT_REQUEST"));
        responses.calendar_units =
            env.calendar_units().map(|unit| unit.map_err(|error| invalid_variables.push(error)).ok()?);
        let connection_age_max = env.duration("GRPC_MAX_CONNECTION_AGE").unwrap_or_else(|error| {
            invalid_variables.push(error);
            None
        });
        Ok(Self {
            upstream: env.0.get("LEASEHOLD_UPSTREAM").map(|nodes| env.upstream(nodes)).transpose()?,
            xds: uses_xds.then(|| env.xds()).transpose()?,
            rules: [root, folder("RUNTIME_SUBDIRECTORY", ""), folder("RUNTIME_APPDIRECTORY", "config")]
                .iter()
                .collect(),
            http: env.address("HOST", "PORT", 8080)?,
            grpc: env.address("GRPC_HOST", "GRPC_PORT", 8081)?,
            grpc_socket: env.path("GRPC_UDS"),
            tls: env.flag("GRPC_SERVER_USE_TLS")?.then(|| env.server_tls()).transpose()?,
            connection_age_max: connection_age_max.unwrap_or(Duration::from_hours(24)),
            debug_port: env.parsed("DEBUG_PORT", "a port number")?,
            prometheus: env.flag("USE_PROMETHEUS")?.then(|| env.prometheus()).transpose()?,
            near_limit_ratio,
            responses,
            log_level: env.choice("LOG_LEVEL", &LOG_LEVELS)?,
            log_format: env.choice("LOG_FORMAT", &[("text", LogFormat::Text), ("json", LogFormat::Json)])?,
            ignored_store_variables: env.enabled(&STORE),
            unsupported_variables: env.enabled(&UNSUPPORTED),
            invalid_variables,
        })
    }

    pub(super) fn warn_of_ignored(&self) {
        if !self.ignored_store_variables.is_empty() {
            tracing::warn!(
                variables = self.ignored_store_variables,
                "ignored: Leasehold needs no Redis or Memcached"
            );
        }
        if !self.unsupported_variables.is_empty() {
            tracing::warn!(variables = self.unsupported_variables, "ignored: not supported");
        }
        for error in &self.invalid_variables {
            tracing::warn!("ignored: {error}");
        }
    }
}

impl Variables {
    fn text<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.0.get(name).map_or(default, String::as_str)
    }

    fn parsed<T: FromStr>(&self, name: &str, wanted: &str) -> Result<Option<T>> {
        let parse =
            |given: &String| given.parse().ok().with_context(|| format!("{name} is {given:?}; use {wanted}"));
        self.0.get(name).map(parse).transpose()
    }

    fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>> {
        let Some(given) = self.0.get(name) else { return Ok(None) };
        let found = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(given));
        let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
        found
            .map(|(_, value)| Some(*value))
            .with_context(|| format!("{name} is {given:?}; use one of {}", words.join(", ")))
    }

    fn flag(&self, name: &str) -> Result<bool> {
        Ok(self.choice(name, &BOOLEANS)?.unwrap_or(false))
    }

    fn duration(&self, name: &str) -> Result<Option<Duration>> {
        let parse = |given: &String| {
            go_duration(given)
                .with_context(|| format!("{name} is {given:?}; use a duration such as 5m or 1h30m"))
        };
        self.0.get(name).map(parse).transpose()
    }

    fn address(&self, host: &str, port: &str, default: u16) -> Result<SocketAddr> {
        let address = resolve(self.text(host, ""), self.parsed(port, "a port number")?.unwrap_or(default));
        address.with_context(|| format!("{host}: use an address of this machine, such as 0.0.0.0"))
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.0.get(name).map(PathBuf::from)
    }

    fn upstream(&self, nodes: &str) -> Result<UpstreamCluster> {
        let tls = self.path("LEASEHOLD_UPSTREAM_TLS").map(|folder| TlsConfig {
            ca: folder.join("ca.crt"),
            certificate: folder.join("tls.crt"),
            key: folder.join("tls.key"),
        });
        let upstreams: Result<Vec<_>, _> =
            nodes.split(',').map(|node| parse_upstream(node.trim(), tls.is_some())).collect();
        let upstreams = upstreams.map_err(|why| anyhow!("LEASEHOLD_UPSTREAM: {why}"))?;
        ensure!(
            tls.is_some() || !upstreams.iter().any(|node| matches!(node, Address::Tls(_))),
            "LEASEHOLD_UPSTREAM uses https; set LEASEHOLD_UPSTREAM_TLS to a folder with ca.crt, tls.crt and tls.key"
        );
        let flags =
            Flags { upstreams, tls, region: self.0.get("LEASEHOLD_REGION").cloned(), ..Flags::default() };
        Ok(UpstreamCluster { flags, key_prefix: self.text("CACHE_KEY_PREFIX", "").to_owned() })
    }

    fn tls(&self, files: [&'static str; 3], peer_name: &str) -> TlsFiles {
        TlsFiles {
            files: files.map(|name| (name, self.path(name))),
            peer_name: self.0.get(peer_name).cloned(),
        }
    }

    fn server_tls(&self) -> Result<TlsFiles> {
        let (ca, name) = ("GRPC_CLIENT_TLS_CACERT", "GRPC_CLIENT_TLS_SAN");
        ensure!(
            self.0.contains_key(ca) || !self.0.contains_key(name),
            "{name} cannot be verified without a CA; set {ca}"
        );
        Ok(self.tls([ca, "GRPC_SERVER_TLS_CERT", "GRPC_SERVER_TLS_KEY"], name))
    }

    fn xds(&self) -> Result<Xds> {
        let files = [
            "CONFIG_GRPC_XDS_SERVER_TLS_CACERT",
            "CONFIG_GRPC_XDS_CLIENT_TLS_CERT",
            "CONFIG_GRPC_XDS_CLIENT_TLS_KEY",
        ];
        let tls = self
            .flag("CONFIG_GRPC_XDS_SERVER_USE_TLS")?
            .then(|| self.tls(files, "CONFIG_GRPC_XDS_SERVER_TLS_SAN"));
        tls.as_ref().map(TlsFiles::connector).transpose()?;
        let server = self.text("CONFIG_GRPC_XDS_SERVER_URL", "localhost:18000").trim_start_matches("dns:///");
        let endpoint =
            Endpoint::from_shared(format!("{}://{server}", if tls.is_some() { "https" } else { "http" }));
        let endpoint = endpoint.ok().filter(|endpoint| endpoint.uri().port().is_some());
        let metadata =
            self.text("CONFIG_GRPC_XDS_NODE_METADATA", "").split(',').filter_map(|pair| pair.split_once('='));
        let metadata: Vec<_> = metadata.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Ok(Xds {
            endpoint: endpoint.context("CONFIG_GRPC_XDS_SERVER_URL: use HOST:PORT")?,
            subscription: DiscoveryRequest::subscription(
                self.text("CONFIG_GRPC_XDS_NODE_ID", "default"),
                &metadata,
            ),
            headers: secret_headers(self.text("CONFIG_GRPC_XDS_CLIENT_ADDITIONAL_HEADERS", ""))
                .context("CONFIG_GRPC_XDS_CLIENT_ADDITIONAL_HEADERS: use NAME:VALUE,NAME:VALUE")?,
            tls,
            starts_without_rules: self.flag("FORCE_START_WITHOUT_INITIAL_CONFIG")?,
            on_unavailable: self.choice(ON_UNAVAILABLE, &FAILURE_MODES.map(|mode| (mode, mode)))?,
        })
    }

    fn prometheus(&self) -> Result<(SocketAddr, String)> {
        let parts = self.text("PROMETHEUS_ADDR", ":9090").rsplit_once(':');
        let address = parts.and_then(|(host, port)| resolve(host, port.parse().ok()?));
        Ok((
            address.context("PROMETHEUS_ADDR: use HOST:PORT or :PORT")?,
            self.text("PROMETHEUS_PATH", "/metrics").to_owned(),
        ))
    }

    /// Weeks of a fixed length begin on Thursday.
    fn calendar_units(&self) -> [Result<Option<CalendarUnit>>; 3] {
        let days = [("Thursday", None), ("Monday", Some(CalendarUnit::Week))];
        let week = self.choice("WEEK_RATE_LIMIT_RESET_DAY", &days).map(Option::flatten);
        let month =
            self.flag("USE_CALENDAR_MONTH_RATE_LIMIT").map(|is_on| is_on.then_some(CalendarUnit::Month));
        let year = self.flag("USE_CALENDAR_YEAR_RATE_LIMIT").and_then(|is_on| {
            let from_january = || self.choice("YEAR_RATE_LIMIT_START_MONTH", &[("January", ())]);
            is_on.then(|| from_january().map(|_| CalendarUnit::Year)).transpose()
        });
        [week, month, year]
    }

    fn header_names(&self, prefix: &str) -> [String; 3] {
        ["Limit", "Remaining", "Reset"].map(|word| {
            self.text(&format!("{prefix}_{}_HEADER", word.to_uppercase()), &format!("RateLimit-{word}"))
                .to_owned()
        })
    }

    fn responses(&self) -> Result<ResponseOptions> {
        let mut options = ResponseOptions::default();
        options.shadow_mode = self.flag("SHADOW_MODE")?;
        options.quota_mode = self.flag("QUOTA_MODE")?;
        options.dynamic_metadata = self.flag("RESPONSE_DYNAMIC_METADATA")?;
        options.headers = self.flag("LIMIT_RESPONSE_HEADERS_ENABLED")?.then(|| self.header_names("LIMIT"));
        Ok(options)
    }

    /// The names with one of these prefixes that are not set to false.
    fn enabled(&self, prefixes: &[&str]) -> String {
        let names = self
            .0
            .keys()
            .map(String::as_str)
            .filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        names.filter(|name| self.flag(name).unwrap_or(true)).collect::<Vec<_>>().join(", ")
    }
}

fn secret_headers(pairs: &str) -> Option<MetadataMap> {
    let mut headers = MetadataMap::new();
    for pair in pairs.split_terminator(',') {
        let (name, value) = pair.split_once(':')?;
        let mut value: tonic::metadata::AsciiMetadataValue = value.trim().parse().ok()?;
        value.set_sensitive(true);
        headers.append(name.trim().parse::<AsciiMetadataKey>().ok()?, value);
    }
    Some(headers)
}

fn go_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        Some(Duration::ZERO)
    } else {
        text.parse::<jiff::SignedDuration>().ok()?.try_into().ok()
    }
}

fn resolve(host: &str, port: u16) -> Option<SocketAddr> {
    let host = if host.is_empty() { "0.0.0.0" } else { host.trim_matches(['[', ']']) };
    (host, port).to_socket_addrs().ok()?.next()
}
