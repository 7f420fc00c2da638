//! The environment variables of envoyproxy/ratelimit.
//!
//! Invariant: a setting that changes how Envoy connects or where rules come from is honoured or refused, never ignored.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use leasehold_service::config::LogFormat;
use leasehold_wire::rls::ResponseOptions;

/// Prefixes of the variables that configure a store.
const STORE: [&str; 6] =
    ["REDIS_", "MEMCACHE_", "BACKEND_TYPE", "CACHE_KEY_PREFIX", "LOCAL_CACHE_", "EXPIRATION_JITTER_"];

/// Prefixes of the variables whose feature does not exist here.
const UNSUPPORTED: [&str; 10] = [
    "USE_STATSD",
    "STATSD_",
    "USE_DOG_STATSD",
    "EXTRA_TAGS",
    "PROMETHEUS_MAPPER_YAML",
    "TRACING_",
    "DEBUG_HOST",
    "GRPC_MAX_CONNECTION_AGE",
    "STOP_CACHE_KEY_INCREMENT_WHEN_OVERLIMIT",
    "FORCE_START_WITHOUT_INITIAL_CONFIG",
];

const BOOLEANS: [(&str, bool); 6] =
    [("true", true), ("false", false), ("t", true), ("f", false), ("1", true), ("0", false)];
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

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) rules: PathBuf,
    pub(super) http: SocketAddr,
    pub(super) grpc: SocketAddr,
    pub(super) debug_port: Option<u16>,
    /// Address and path of the metrics page.
    pub(super) prometheus: Option<(SocketAddr, String)>,
    pub(super) near_limit_ratio: f32,
    pub(super) responses: ResponseOptions,
    pub(super) log_level: Option<&'static str>,
    pub(super) log_format: Option<LogFormat>,
    /// Names only: the values may be passwords.
    store: String,
    unsupported: String,
}

/// The variables that are set and not empty.
struct Variables(BTreeMap<String, String>);

impl Settings {
    pub(super) fn read(variables: impl Iterator<Item = (String, String)>) -> Result<Self> {
        let env = Variables(variables.filter(|(_, value)| !value.is_empty()).collect());
        ensure!(env.text("CONFIG_TYPE", "FILE") == "FILE", "CONFIG_TYPE: xDS is not supported; use FILE");
        ensure!(env.text("GRPC_UDS", "").is_empty(), "GRPC_UDS is not supported; use GRPC_PORT");
        ensure!(
            !env.flag("GRPC_SERVER_USE_TLS")?,
            "GRPC_SERVER_USE_TLS is not supported; run `leasehold node` with a `tls:` section"
        );
        // Read where rule files are parsed; only validated here.
        env.flag("MERGE_DOMAIN_CONFIG")?;
        let near_limit_ratio = env.parsed("NEAR_LIMIT_RATIO", "a number from 0 to 1")?.unwrap_or(0.8);
        ensure!((0.0..=1.0).contains(&near_limit_ratio), "NEAR_LIMIT_RATIO: use a number from 0 to 1");
        let folder = |name, default| env.text(name, default).trim_start_matches('/');
        let root = env.text("RUNTIME_ROOT", "/srv/runtime_data/current");
        Ok(Self {
            rules: [root, folder("RUNTIME_SUBDIRECTORY", ""), folder("RUNTIME_APPDIRECTORY", "config")]
                .iter()
                .collect(),
            http: env.address("HOST", "PORT", 8080)?,
            grpc: env.address("GRPC_HOST", "GRPC_PORT", 8081)?,
            debug_port: env.parsed("DEBUG_PORT", "a port number")?,
            prometheus: env.flag("USE_PROMETHEUS")?.then(|| env.prometheus()).transpose()?,
            near_limit_ratio,
            responses: env.responses()?,
            log_level: env.choice("LOG_LEVEL", &LOG_LEVELS)?,
            log_format: env.choice("LOG_FORMAT", &[("text", LogFormat::Text), ("json", LogFormat::Json)])?,
            store: env.enabled(&STORE),
            unsupported: env.enabled(&UNSUPPORTED),
        })
    }

    pub(super) fn warn_of_ignored(&self) {
        if !self.store.is_empty() {
            tracing::warn!(variables = self.store, "ignored: Leasehold needs no Redis or Memcached");
        }
        if !self.unsupported.is_empty() {
            tracing::warn!(variables = self.unsupported, "ignored: not supported");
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

    fn address(&self, host: &str, port: &str, default: u16) -> Result<SocketAddr> {
        let address = resolve(self.text(host, ""), self.parsed(port, "a port number")?.unwrap_or(default));
        address.with_context(|| format!("{host}: use an address of this machine, such as 0.0.0.0"))
    }

    fn prometheus(&self) -> Result<(SocketAddr, String)> {
        let parts = self.text("PROMETHEUS_ADDR", ":9090").rsplit_once(':');
        let address = parts.and_then(|(host, port)| resolve(host, port.parse().ok()?));
        Ok((
            address.context("PROMETHEUS_ADDR: use HOST:PORT or :PORT")?,
            self.text("PROMETHEUS_PATH", "/metrics").to_owned(),
        ))
    }

    fn responses(&self) -> Result<ResponseOptions> {
        let header = |word: &str| {
            self.text(&format!("LIMIT_{}_HEADER", word.to_uppercase()), &format!("RateLimit-{word}"))
                .to_owned()
        };
        let mut options = ResponseOptions::default();
        options.shadow_mode = self.flag("SHADOW_MODE")?;
        options.quota_mode = self.flag("QUOTA_MODE")?;
        options.dynamic_metadata = self.flag("RESPONSE_DYNAMIC_METADATA")?;
        options.headers =
            self.flag("LIMIT_RESPONSE_HEADERS_ENABLED")?.then(|| ["Limit", "Remaining", "Reset"].map(header));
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

fn resolve(host: &str, port: u16) -> Option<SocketAddr> {
    let host = if host.is_empty() { "0.0.0.0" } else { host.trim_matches(['[', ']']) };
    (host, port).to_socket_addrs().ok()?.next()
}
