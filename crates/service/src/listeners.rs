//! Starts and stops a process's listeners, and derives their settings from the configuration.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::header::HeaderName;
use leasehold_front::http as front;
use leasehold_front::{Authenticator, Handler, Listener, ServerLimits, bind_tcp, serve};
use leasehold_limit::address::TrustedProxies;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::config::{
    AddressConfig, AuthorizeConfig, ForwardedBy, ForwardingHeader, HttpConfig, IntakeConfig, XRateLimit,
};

/// Open admin connections; further ones are closed. Scrapers, dashboards and operators need far fewer.
pub(crate) const ADMIN_CONNECTIONS_MAX: usize = 256;
/// Opening a connection needs no certificate, so one source must not be able to lock out operators and probes.
const ADMIN_CONNECTIONS_PER_SOURCE_MAX: usize = ADMIN_CONNECTIONS_MAX / 4;

/// How long an operator's request may take to finish at shutdown.
pub const ADMIN_DRAIN: Duration = Duration::from_secs(1);

/// Even an idle listener needs some time to drain.
const DRAIN_MIN: Duration = Duration::from_millis(100);

/// How long a listener may take to close after its drain timeout.
pub const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// How long a process waits, after its listeners have closed, for the reservations that it is cancelling.
pub const SETTLEMENTS_TIMEOUT: Duration = Duration::from_millis(750);

/// A listener that is being served.
#[derive(Debug)]
pub struct RunningListener<A = SocketAddr> {
    /// The bound address.
    pub addr: A,
    stop: CancellationToken,
    task: JoinHandle<usize>,
}

impl<A> RunningListener<A> {
    /// Serves at a port until `stop`.
    pub fn open(
        (listener, addr): (impl Listener, A),
        api: impl Handler,
        access: Authenticator,
        limits: ServerLimits,
        stop: &CancellationToken,
    ) -> Self {
        let stop = stop.child_token();
        let task = tokio::spawn(serve(listener, api, access, limits, stop.clone()));
        Self { addr, stop, task }
    }

    /// Serves at a port without TLS or authentication, until it is closed.
    pub fn plaintext(port: (impl Listener, A), api: impl Handler, limits: ServerLimits) -> Self {
        Self::open(port, api, Authenticator::open(), limits, &CancellationToken::new())
    }

    /// Stops accepting connections, waits for the open ones, and returns how many were cut off. `within` is a backstop, and
    /// should exceed the listener's own drain timeout.
    ///
    /// # Errors
    /// The listener did not stop in time.
    pub async fn close(mut self, within: Duration) -> Result<usize, CloseError> {
        self.stop.cancel();
        let closed = timeout(within, &mut self.task).await;
        self.task.abort();
        closed.map_err(|_| CloseError)?.map_err(|_| CloseError)
    }
}

/// A listener did not stop cleanly, so the number of interrupted connections is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CloseError;

/// Binds a port, and returns the listener with its actual address.
///
/// # Errors
/// The address cannot be bound.
#[expect(clippy::unused_async, reason = "its signature is released")]
pub async fn bind(addr: SocketAddr) -> std::io::Result<(TcpListener, SocketAddr)> {
    let listener = bind_tcp(addr)?;
    let bound = listener.local_addr()?;
    Ok((listener, bound))
}

/// The limits of the client listener, from the configuration's `intake` section.
#[must_use]
pub fn client_limits(intake: &IntakeConfig, drain_seconds: u64) -> ServerLimits {
    let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
    ServerLimits {
        connections_max: count(intake.connections_max),
        connections_per_source_max: count(intake.connections_per_source_max),
        in_flight_max: count(intake.requests_max),
        streams_per_connection_max: intake.streams_per_connection_max,
        header_bytes_max: intake.header_bytes_max,
        // Envoy and HAProxy take 100 headers from an end user, and add their own.
        headers_max: 200,
        request_timeout: Duration::from_millis(intake.request_timeout_ms),
        drain_timeout: Duration::from_secs(drain_seconds).max(DRAIN_MIN),
        ..ServerLimits::default()
    }
}

/// The limits of the admin listener.
#[must_use]
pub fn admin_limits() -> ServerLimits {
    ServerLimits {
        connections_max: ADMIN_CONNECTIONS_MAX,
        connections_per_source_max: ADMIN_CONNECTIONS_PER_SOURCE_MAX,
        drain_timeout: ADMIN_DRAIN,
        ..ServerLimits::default()
    }
}

/// The HTTP settings of the client listener. `unix_clock` returns the Unix time in seconds.
#[must_use]
pub fn http_config(
    http: &HttpConfig,
    authorize: &AuthorizeConfig,
    addresses: &AddressConfig,
    unix_clock: Arc<dyn Fn() -> u64 + Send + Sync>,
) -> front::HttpConfig {
    let header = match addresses.header {
        ForwardingHeader::XForwardedFor => "x-forwarded-for",
        ForwardingHeader::Forwarded => "forwarded",
    };
    // Header names and the status were validated with the configuration.
    let headers = authorize.headers.iter().filter_map(|(header, attribute)| {
        Some((HeaderName::try_from(header.as_str()).ok()?, attribute.clone()))
    });
    front::HttpConfig {
        // Whether callers may reset counters.
        reset: http.reset,
        // The `RateLimit` response headers, as in revision 11 of the IETF draft.
        rate_limit: if http.rate_limit {
            front::RateLimitFields::Draft11
        } else {
            front::RateLimitFields::Off
        },
        x_rate_limit: match http.x_rate_limit {
            XRateLimit::Off => front::XRateLimit::Off,
            XRateLimit::DeltaSeconds => front::XRateLimit::DeltaSeconds,
            XRateLimit::EpochSeconds => front::XRateLimit::EpochSeconds(unix_clock),
        },
        authorize: front::AuthorizeConfig {
            domain: authorize.domain.clone(),
            deny_status: authorize.deny_status.and_then(|status| StatusCode::from_u16(status).ok()),
            timeout: Some(Duration::from_millis(authorize.timeout_ms)),
            headers: headers.collect(),
            // Which headers describe the original request. With `Own`, its own method and target do.
            forwarded_by: match authorize.forwarded_by {
                ForwardedBy::Either => front::ForwardedBy::Either,
                ForwardedBy::XForwarded => front::ForwardedBy::XForwarded,
                ForwardedBy::XOriginal => front::ForwardedBy::XOriginal,
                ForwardedBy::Own => front::ForwardedBy::Own,
            },
            proxies: TrustedProxies::new(addresses.trusted_proxies.clone(), header),
            v6_prefix: addresses.v6_prefix,
        },
        ..front::HttpConfig::default()
    }
}

/// The former name of [`RunningListener`].
pub use RunningListener as Served;

/// The former name of [`CloseError`].
pub use CloseError as Stuck;

/// The former name of [`CLOSE_GRACE`].
pub use CLOSE_GRACE as CUT_OFF_WITHIN;

/// The former name of [`http_config`].
pub use http_config as http_door;
