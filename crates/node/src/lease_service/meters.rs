//! What the streams with edges count.

use std::sync::atomic::AtomicI64;

use leasehold_service::decisions::Reported;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Counts over all streams, for the metrics page.
#[derive(Debug)]
pub(crate) struct LeaseMeters {
    /// Streams with edges now.
    pub(crate) streams: Gauge<i64, AtomicI64>,
    /// Streams refused because there are as many as may be.
    pub(crate) refused: Counter,
    /// Streams ended because of what an edge sent.
    pub(crate) malformed: Counter,
    /// Asks for tokens.
    pub(crate) asks: Counter,
    /// Asks that only owners can answer.
    pub(crate) exact: Counter,
    /// Leases granted.
    pub(crate) grants: Counter,
    /// Units lent by them.
    pub(crate) granted_units: Counter,
    /// Units consumed for requests that waited at edges.
    pub(crate) sync_units: Counter,
    /// Asks that nobody could answer, or that came when too much was going on.
    pub(crate) unanswered: Counter,
    /// What sidecars have decided. Not on the metrics page.
    pub(crate) decisions: Mutex<Reported>,
}

impl LeaseMeters {
    /// Puts them on the page.
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let streams = Gauge::default();
        registry.register("leasehold_edge_streams", "Open streams from sidecars", streams.clone());
        let mut counter = |name, help| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        Self {
            streams,
            decisions: Mutex::default(),
            refused: counter("leasehold_edge_streams_refused", "Streams rejected at the limit on sidecars"),
            malformed: counter(
                "leasehold_edge_streams_malformed",
                "Streams closed because the sidecar sent a malformed message",
            ),
            asks: counter("leasehold_edge_asks", "Lease requests from sidecars"),
            exact: counter(
                "leasehold_edge_exact",
                "Requests from sidecars that only a counter's owner can decide",
            ),
            grants: counter("leasehold_edge_grants", "Leases granted to sidecars"),
            granted_units: counter("leasehold_edge_granted_units", "Tokens leased to sidecars"),
            sync_units: counter(
                "leasehold_edge_sync_units",
                "Tokens charged for requests that waited at sidecars",
            ),
            unanswered: counter(
                "leasehold_edge_unanswered",
                "Requests from sidecars that could not be answered",
            ),
        }
    }
}
