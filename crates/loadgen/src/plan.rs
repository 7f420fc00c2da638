//! The settings of a run, validated before the first connection.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::keys::Distribution;

/// The most connections of one run: each costs both sides a socket.
const CONNECTIONS_MAX: usize = 10_000;
/// The most requests in flight on one connection; servers commonly allow no more streams.
const STREAMS_MAX: usize = 1_000;
const THREADS_MAX: usize = 64;
/// The most checks that a server accepts in one message.
const BATCH_MAX: usize = 1_000;
/// A key has eight digits.
const KEYS_MAX: u64 = 100_000_000;
/// The most requests per second of an open loop, well above what one machine can send.
const RATE_MAX: u64 = 50_000_000;

/// How requests are carried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    /// HTTP/1.1 with JSON: POST /v1/check; one request at a time on a connection.
    Http,
    /// gRPC leasehold.v1 Check.
    Grpc,
    /// gRPC leasehold.v1 CheckBatch, --batch checks a message.
    GrpcBatch,
    /// Envoy's rate limit service, --batch descriptors a message.
    Rls,
}

/// When a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// After this much measured time.
    After(Duration),
    /// After this many measured requests.
    Requests(u64),
}

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Host and port, for headers and reports.
    pub authority: String,
    /// Where to connect.
    pub address: SocketAddr,
    /// How requests are carried.
    pub protocol: Protocol,
    /// Connections in all.
    pub connections: usize,
    /// Requests in flight on each connection.
    pub streams: usize,
    /// Worker threads.
    pub threads: usize,
    /// Checks in one message.
    pub batch: usize,
    /// Requests a second in all; `None` is a closed loop.
    pub rate: Option<u64>,
    /// The domain of every check.
    pub domain: String,
    /// Names and values; `{key}` in a value becomes the key of each check.
    pub attributes: Vec<(String, String)>,
    /// The cost of every check.
    pub cost: u32,
    /// Distinct keys.
    pub keys: u64,
    /// How keys are sampled.
    pub distribution: Distribution,
    /// How long to send before measuring.
    pub warmup: Duration,
    /// When the run ends.
    pub end: End,
    /// The process whose CPU time per decision is reported.
    pub cpu_of: Option<u32>,
    /// The same seed gives the same keys.
    pub seed: u64,
}

impl Plan {
    /// Validates the settings. A target outside loopback needs `allow_remote`.
    ///
    /// # Errors
    /// When a setting is invalid. The error names the flag and the fix.
    pub fn check(&self, allow_remote: bool) -> Result<()> {
        ensure!(
            allow_remote || self.address.ip().is_loopback(),
            "{} is not this machine; add --allow-remote if you mean to put load on it",
            self.address
        );
        let within = |flag: &str, value: usize, max: usize| {
            ensure!((1..=max).contains(&value), "{flag}: {value} is out of range; use 1 to {max}");
            Ok(())
        };
        within("--connections", self.connections, CONNECTIONS_MAX)?;
        within("--streams", self.streams, STREAMS_MAX)?;
        within("--threads", self.threads, THREADS_MAX)?;
        within("--batch", self.batch, BATCH_MAX)?;
        ensure!((1..=KEYS_MAX).contains(&self.keys), "--keys: use 1 to {KEYS_MAX}");
        ensure!(
            self.threads <= self.connections,
            "--threads: more than --connections; each drives at least one"
        );
        ensure!(self.rate.is_none_or(|rate| (1..=RATE_MAX).contains(&rate)), "--rate: use 1 to {RATE_MAX}");
        ensure!(self.end != End::Requests(0), "--requests: use at least 1");
        match self.protocol {
            Protocol::Http => {
                ensure!(
                    self.batch == 1,
                    "--batch: HTTP carries one check a request; use --protocol grpc-batch"
                );
                ensure!(
                    self.streams == 1,
                    "--streams: HTTP/1.1 carries one request at a time; raise --connections instead"
                );
            }
            Protocol::Grpc => {
                ensure!(self.batch == 1, "--batch: gRPC Check carries one; use --protocol grpc-batch");
            }
            Protocol::GrpcBatch | Protocol::Rls => {}
        }
        Ok(())
    }
}

/// Parses `http://host:port` or `host:port` into an authority and a socket address.
///
/// # Errors
/// When the text is malformed, or the host cannot be resolved.
pub fn target(text: &str) -> Result<(String, SocketAddr)> {
    let url = http_url(text, "TARGET")?;
    let authority = url.trim_start_matches("http://").trim_end_matches('/');
    ensure!(
        authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()),
        "TARGET: {text:?} is not a server; write http://HOST:PORT, for example http://127.0.0.1:7600"
    );
    let addresses = authority
        .to_socket_addrs()
        .with_context(|| format!("TARGET: cannot find the host of {authority}"))?;
    // `localhost` resolves to both families, and servers listen on IPv4 by default.
    let address = addresses
        .min_by_key(SocketAddr::is_ipv6)
        .with_context(|| format!("TARGET: {authority} has no address"))?;
    Ok((authority.to_owned(), address))
}

/// Normalises the value of `flag` to an `http://` URL.
///
/// # Errors
/// When the URL has another scheme or credentials. The error does not repeat the credentials.
pub fn http_url(url: &str, flag: &str) -> anyhow::Result<String> {
    ensure!(!url.contains('@'), "{flag}: a server takes no user or password; write http://HOST:PORT");
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    ensure!(
        scheme.eq_ignore_ascii_case("http"),
        "{flag}: {scheme:?} is not supported here; write http://HOST:PORT"
    );
    Ok(format!("http://{rest}"))
}
