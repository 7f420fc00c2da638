//! Metrics of the node as a lease holder and broker.

use std::fmt;
use std::sync::Arc;

use leasehold_client::Counts;
use leasehold_service::metrics::RecentRatio;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::authority::NodeLeases;
use crate::clock;

#[derive(Debug)]
pub(super) struct WalletCollector {
    leases: Arc<NodeLeases>,
    hops: RecentRatio,
}

impl WalletCollector {
    pub(super) fn new(leases: Arc<NodeLeases>) -> Self {
        Self { leases, hops: RecentRatio::default() }
    }

    /// Each token sub-leased to a sidecar counts as one decision.
    fn hops(&self, counts: &Counts) -> f64 {
        let decisions = counts.decisions().saturating_add(counts.wallet.lent);
        self.hops.ratio(clock::boot(), self.leases.upstream().hops(), decisions)
    }
}

impl Collector for WalletCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let counts = self.leases.counts();
        let (sub_leases, children) = self.leases.sub_leases();
        let count = |many: usize| u64::try_from(many).unwrap_or(u64::MAX);
        let gauges = [
            (
                "leasehold_wallet_shards_without_share",
                "Shards on which rules have a fallback reserve and this process has no fallback slot",
                self.leases.shards_without_share(),
            ),
            ("leasehold_wallet_keys", "Counters of other nodes that this node holds tokens of", counts.keys),
            ("leasehold_sub_leases", "Live sub-leases that sidecars hold from this node", count(sub_leases)),
            ("leasehold_children", "Sidecars that hold sub-leases from this node", count(children)),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        for (name, help, value) in counters(counts) {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        let help = "Requests to other nodes per decision, counting each token leased to sidecars as one; over the last minute, or since the previous scrape if that is longer";
        let hops = ConstGauge::new(self.hops(&counts));
        let name = "leasehold_hops_per_decision";
        hops.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }
}

fn counters(counts: Counts) -> [(&'static str, &'static str, u64); 12] {
    let Counts { waited, hops, undecided, put_back, wallet, .. } = counts;
    [
        ("leasehold_wallet_hops", "Requests from this node to counters' owners, itself included", hops),
        ("leasehold_wallet_waited_requests", "Requests that waited for a counter's owner", waited),
        ("leasehold_wallet_undecided", "Counter checks that no owner answered in time", undecided),
        ("leasehold_wallet_leases", "Leases granted to this node", wallet.leases),
        ("leasehold_wallet_granted_units", "Tokens leased to this node", wallet.granted),
        ("leasehold_wallet_returned_units", "Unused tokens that this node returned", wallet.returned),
        (
            "leasehold_wallet_put_back_units",
            "Tokens refunded because another limit denied the request",
            put_back,
        ),
        (
            "leasehold_wallet_put_back_lost_units",
            "Tokens that could not be refunded because they were already reported as spent",
            wallet.put_back_lost,
        ),
        ("leasehold_wallet_resent_asks", "Requests resent after a timeout", wallet.resends),
        (
            "leasehold_sub_leases_granted",
            "Sub-leases granted to sidecars from this node's leases",
            wallet.sub_leases,
        ),
        ("leasehold_sub_leased_units", "Tokens sub-leased to sidecars", wallet.lent),
        ("leasehold_sub_lease_stranded_units", "Sub-leased tokens that expired unreported", wallet.stranded),
    ]
}
