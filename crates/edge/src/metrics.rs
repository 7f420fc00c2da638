//! A sidecar's lease and upstream metrics, collected at scrape time.

use std::fmt;
use std::sync::Arc;

use leasehold_client::{Clock as _, LeaseAuthority, NodeStream, SystemClock, Upstream as _};
use leasehold_service::metrics::{Metrics, RecentRatio};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

/// Builds the sidecar's registry.
pub(crate) fn metrics(authority: &Arc<LeaseAuthority<NodeStream>>) -> Metrics {
    let mut registry = Registry::default();
    let collector = EdgeCollector { authority: Arc::clone(authority), hops: RecentRatio::default() };
    registry.register_collector(Box::new(collector));
    Metrics::new(registry, "Counters with a lease or a cached denial")
}

#[derive(Debug)]
struct EdgeCollector {
    authority: Arc<LeaseAuthority<NodeStream>>,
    hops: RecentRatio,
}

impl Collector for EdgeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (stream, counts) = (self.authority.upstream(), self.authority.counts());
        let (traffic, wallet) = (stream.counts(), counts.wallet);
        let counters = [
            (
                "leasehold_wallet_hops",
                "Requests to counters' owners; a message can carry several",
                counts.hops,
            ),
            ("leasehold_wallet_waited_requests", "Requests that waited for an owner", counts.waited),
            (
                "leasehold_wallet_undecided",
                "Counter checks for which no owner was reachable",
                counts.undecided,
            ),
            ("leasehold_wallet_leases", "Leases received", wallet.leases),
            ("leasehold_wallet_granted_units", "Tokens leased to this sidecar", wallet.granted),
            ("leasehold_wallet_returned_units", "Unused tokens returned", wallet.returned),
            (
                "leasehold_wallet_put_back_units",
                "Tokens refunded because another limit denied the request",
                counts.put_back,
            ),
            (
                "leasehold_wallet_put_back_lost_units",
                "Tokens that could not be refunded because they were already reported as spent",
                wallet.put_back_lost,
            ),
            ("leasehold_upstream_connections", "Connections accepted by a node", traffic.connections),
            ("leasehold_upstream_connection_failures", "Failed connection attempts", traffic.failures),
            ("leasehold_upstream_messages", "Messages with requests sent to the node", traffic.messages),
            ("leasehold_upstream_expired_asks", "Requests to the node that timed out", traffic.expired),
            (
                "leasehold_upstream_rules_refused",
                "Rule sets from a node that could not be parsed",
                traffic.rules_refused,
            ),
        ];
        for (name, help, value) in counters {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        let connected = u64::from(stream.peer().is_some());
        let waiting = u64::try_from(stream.waiting()).unwrap_or(u64::MAX);
        let direct = u64::try_from(stream.direct_streams()).unwrap_or(u64::MAX);
        let gauges = [
            (
                "leasehold_wallet_shards_without_share",
                "Shards on which rules have a fallback reserve and this process has no fallback slot",
                self.authority.shards_without_share(),
            ),
            ("leasehold_upstream_connected", "Whether the sidecar is connected to a node", connected),
            ("leasehold_upstream_direct_streams", "Additional streams to nodes that lead shards", direct),
            ("leasehold_upstream_waiting_asks", "Requests to the node in flight", waiting),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let round_trip = ConstGauge::new(stream.round_trip().0 as f64 / 1e9);
        let help = "Smoothed round-trip time to the node";
        let unit = Some(&Unit::Seconds);
        round_trip.encode(encoder.encode_descriptor(
            "leasehold_upstream_round_trip",
            help,
            unit,
            MetricType::Gauge,
        )?)?;
        let help = "Requests to a node per decision; over the last minute, or since the previous scrape if that is longer";
        let hops = ConstGauge::new(self.hops.ratio(SystemClock.boot(), counts.hops, counts.decisions()));
        let name = "leasehold_hops_per_decision";
        hops.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }
}
