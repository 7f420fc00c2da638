//! A node's metrics: those that it shares with sidecars, plus cluster and lease metrics.

mod cluster;
mod ledger;
mod wallet;

use std::ops::Deref;
use std::sync::Arc;

use leasehold_cluster::Cluster;
use leasehold_model::ShardId;
pub(crate) use leasehold_service::metrics::{RuleMeters, Totals};
use leasehold_shard::LeaseStats;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use crate::authority::NodeLeases;
use crate::lease_service::SidecarStreamMeters;
use cluster::ClusterCollector;
use ledger::LedgerCollector;
use wallet::WalletCollector;

/// A node's metrics registry.
#[derive(Debug)]
pub(crate) struct Metrics {
    shared: leasehold_service::metrics::Metrics,
    sidecar_streams: Arc<SidecarStreamMeters>,
    ledger: Arc<LedgerCollector>,
    pub(crate) keys_refused: Counter,
}

impl Metrics {
    /// For a standalone node.
    pub(crate) fn new() -> Self {
        Self::registered(Registry::default(), "Counters held")
    }

    pub(crate) fn for_cluster(cluster: Cluster, leases: Option<Arc<NodeLeases>>) -> Self {
        let mut registry = Registry::default();
        if let Some(leases) = leases {
            registry.register_collector(Box::new(WalletCollector::new(leases)));
        }
        registry.register_collector(Box::new(ClusterCollector(cluster)));
        Self::registered(registry, "Counters held by the replicas on this node, those of followers included")
    }

    fn registered(mut registry: Registry, keys_help: &str) -> Self {
        let sidecar_streams = Arc::new(SidecarStreamMeters::register(&mut registry));
        let ledger = Arc::new(LedgerCollector::default());
        registry.register_collector(Box::new(Arc::clone(&ledger)));
        let (keys_refused, help) = (
            Counter::default(),
            "Requests with a new key that found its domain or shard at its bound, those of sidecars included",
        );
        registry.register("leasehold_keys_refused", help, keys_refused.clone());
        Self {
            shared: leasehold_service::metrics::Metrics::new(registry, keys_help),
            sidecar_streams,
            ledger,
            keys_refused,
        }
    }

    /// Updates the lease statistics of the shards that this node leads, before a scrape.
    pub(crate) fn set_lease_stats(&self, stats: Vec<(ShardId, LeaseStats)>) {
        self.ledger.set(stats);
    }

    pub(crate) fn sidecar_streams(&self) -> Arc<SidecarStreamMeters> {
        Arc::clone(&self.sidecar_streams)
    }
}

impl Deref for Metrics {
    type Target = leasehold_service::metrics::Metrics;

    fn deref(&self) -> &Self::Target {
        &self.shared
    }
}
