//! Settings of the HTTP API. The code that loads the configuration validates them.

use std::time::Duration;

use http::StatusCode;
use http::header::HeaderName;
use leasehold_decide::headers::{RateLimitFields, XRateLimit};
use leasehold_limit::address::TrustedProxies;

/// Bytes of a single check's body. Larger: 413.
const CHECK_BYTES_MAX: usize = 64 * 1024;

/// The error (403, `PERMISSION_DENIED`) for a reset when resets are disabled.
pub(crate) const RESET_DISABLED_MESSAGE: &str =
    "resetting counters is switched off by this server's configuration (http.reset: false)";

/// Settings of the HTTP API.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// Bytes of a single check's body. Larger: 413.
    pub check_bytes_max: usize,
    /// Bytes of a batch's body. Larger: 413.
    pub batch_bytes_max: usize,
    /// Whether callers may reset counters. Also applies to gRPC.
    pub reset: bool,
    /// `RateLimit` and `RateLimit-Policy`.
    pub rate_limit: RateLimitFields,
    /// `X-RateLimit-Limit`, `-Remaining` and `-Reset`.
    pub x_rate_limit: XRateLimit,
    /// `/v1/authorize`.
    pub authorize: AuthorizeConfig,
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            check_bytes_max: CHECK_BYTES_MAX,
            batch_bytes_max: crate::bounds::MESSAGE_BYTES_MAX,
            reset: true,
            rate_limit: RateLimitFields::Draft11,
            x_rate_limit: XRateLimit::Off,
            authorize: AuthorizeConfig::default(),
        }
    }
}

/// Settings of `/v1/authorize`, the endpoint that proxies ask.
#[derive(Clone, Debug)]
pub struct AuthorizeConfig {
    /// The domain when the query names none. `None`: then a request without `domain` is refused.
    pub domain: Option<String>,
    /// The status of a refusal when the query names none. `None`: 429 over the limit, 503 when it can't be decided.
    pub deny_status: Option<StatusCode>,
    /// The proxy's timeout when the query names none. `None`: the server's own.
    pub timeout: Option<Duration>,
    /// Request headers that become attributes: (header, attribute's name). The first line of a header counts.
    pub headers: Vec<(HeaderName, String)>,
    /// Which headers are trusted for the original method, URI and host.
    pub forwarded_by: ForwardedBy,
    /// The proxies that are trusted to report the client's address, and the header that they use.
    ///
    /// The default trusts `X-Forwarded-For` from loopback. Without a trusted proxy, the peer is the client.
    pub proxies: TrustedProxies,
    /// The prefix length that identifies an IPv6 client.
    pub v6_prefix: u8,
}

impl Default for AuthorizeConfig {
    fn default() -> Self {
        let loopback = ["127.0.0.0/8", "::1/128"].map(|net| net.parse().expect("it is a network"));
        Self {
            domain: None,
            deny_status: None,
            timeout: None,
            headers: Vec::new(),
            forwarded_by: ForwardedBy::Either,
            proxies: TrustedProxies::new(loopback.to_vec(), "x-forwarded-for"),
            v6_prefix: 64,
        }
    }
}

/// Which headers describe the original request.
///
/// A proxy sets one set of headers, and passes the other through from the client. Trusting both would let a client spoof
/// its path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ForwardedBy {
    /// Whichever set is present. A request with both gets 400.
    #[default]
    Either,
    /// `X-Forwarded-Method`, `X-Forwarded-Uri` and `X-Forwarded-Host` (Traefik, Caddy).
    XForwarded,
    /// `X-Original-Method`, `X-Original-URI` and the request's own `Host` (nginx).
    XOriginal,
    /// The request's own method, target and `Host` (Envoy, Gateway API).
    Own,
}
