//! Metrics of the streams from sidecars.

use std::sync::atomic::AtomicI64;

use leasehold_service::decisions::Reported;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Totals over all streams. [`Self::register`] has the description of each metric.
#[derive(Debug)]
pub(crate) struct SidecarStreamMeters {
    pub(crate) streams: Gauge<i64, AtomicI64>,
    pub(crate) refused: Counter,
    pub(crate) malformed: Counter,
    pub(crate) lease_requests: Counter,
    pub(crate) exact_requests: Counter,
    pub(crate) grants: Counter,
    pub(crate) leased_tokens: Counter,
    pub(crate) directly_charged_tokens: Counter,
    pub(crate) unanswered: Counter,
    /// What sidecars have decided. Not on the metrics page.
    pub(crate) reported_decisions: Mutex<Reported>,
}

impl SidecarStreamMeters {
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
            reported_decisions: Mutex::default(),
            refused: counter("leasehold_edge_streams_refused", "Streams rejected at the limit on sidecars"),
            malformed: counter(
                "leasehold_edge_streams_malformed",
                "Streams closed because the sidecar sent a malformed message",
            ),
            lease_requests: counter("leasehold_edge_asks", "Lease requests from sidecars"),
            exact_requests: counter(
                "leasehold_edge_exact",
                "Requests from sidecars that only a counter's owner can decide",
            ),
            grants: counter("leasehold_edge_grants", "Leases granted to sidecars"),
            leased_tokens: counter("leasehold_edge_granted_units", "Tokens leased to sidecars"),
            directly_charged_tokens: counter(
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
