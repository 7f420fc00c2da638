//! The resource limits and timeouts of a listener.

use std::time::Duration;

/// The limits of one listener. "Beyond" describes what happens when one is exceeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerLimits {
    /// Connections at once. Beyond: accepted and closed at once, so that the caller notices and turns elsewhere.
    pub connections_max: usize,
    /// Connections from one IPv4 address or IPv6 /64. Beyond: closed at once, without affecting other sources.
    pub connections_per_source_max: usize,
    /// Requests in flight across all connections. Beyond: 503 with `Retry-After`, or `UNAVAILABLE`. Probes, and requests
    /// that are waiting for their body, do not count.
    pub in_flight_max: usize,
    /// Concurrent HTTP/2 streams per connection. Beyond: clients wait for a free stream. This also bounds the responses
    /// buffered for a peer that answers pings but grants no flow control window.
    pub streams_per_connection_max: u32,
    /// Bytes of a request's line and headers, after decoding in HTTP/2. Beyond: 431. If even the undecoded rest of an
    /// HTTP/2 header list is too large, the connection ends with `COMPRESSION_ERROR`, because skipping it would
    /// desynchronize the HPACK tables.
    pub header_bytes_max: u32,
    /// Headers of an HTTP/1 request. Beyond: 431.
    pub headers_max: usize,
    /// Time for a new connection's TLS handshake or first bytes. Beyond: closed.
    pub first_bytes_timeout: Duration,
    /// HTTP/1: time for a request's headers, and so for an idle connection too. Beyond: closed.
    pub header_timeout: Duration,
    /// Time for one request, its body included, until its response begins. Beyond: 503, or `DEADLINE_EXCEEDED`.
    pub request_timeout: Duration,
    /// Time that a write may stay blocked. Beyond: closed, so that a peer that never reads cannot hold memory.
    pub write_timeout: Duration,
    /// HTTP/2: how often a silent peer is pinged.
    pub ping_interval: Duration,
    /// HTTP/2: time to answer a ping. Beyond: closed.
    pub ping_timeout: Duration,
    /// Time at shutdown for what is in flight. Beyond: cut off. A connection with nothing in flight isn't waited for.
    pub drain_timeout: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            connections_max: 8192,
            connections_per_source_max: 4096,
            in_flight_max: 8192,
            streams_per_connection_max: 512,
            header_bytes_max: 16 * 1024,
            headers_max: 100,
            first_bytes_timeout: Duration::from_secs(5),
            header_timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(10),
            ping_interval: Duration::from_secs(20),
            ping_timeout: Duration::from_secs(10),
            drain_timeout: Duration::from_secs(10),
        }
    }
}
