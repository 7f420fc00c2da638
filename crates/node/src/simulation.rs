//! A node's lease service without sockets, Raft or a broker, for the differential suite. This is not a stable API.

use std::sync::Arc;

use leasehold_decide::{Region, TopKeys};
use leasehold_limit::KeySecret;
use leasehold_limit::rules::RuleBook;
use leasehold_model::NodeId;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

pub use crate::lease_service::{HomeShards, Owners, Requests, ResponseStream};
use crate::lease_service::{LeaseService, NodeInfo};
use crate::metrics::Metrics;
use crate::rules::RulesInForce;

/// Serves sidecars' streams from the given [`Owners`].
#[derive(Debug)]
pub struct SimulatedService<O> {
    service: LeaseService<O>,
    rules: Arc<RulesInForce>,
    draining: CancellationToken,
}

impl<O: Owners> SimulatedService<O> {
    /// Starts without rules. Its tasks end with the runtime.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start(NodeId(node): NodeId, region: String, secret: KeySecret, owners: O) -> Self {
        let (metrics, draining) = (Arc::new(Metrics::new()), CancellationToken::new());
        let telemetry =
            (metrics.sidecar_streams(), Arc::default(), Arc::new(TopKeys::new(false)), Arc::default());
        let rules = Arc::new(RulesInForce::without_rules(String::new(), secret, metrics, None));
        let service = LeaseService::new(
            NodeInfo { node, name: node.to_string(), region, allows_reset: true },
            Arc::new(owners),
            None,
            Arc::clone(&rules),
            telemetry,
            draining.clone(),
        );
        leasehold_task::spawn(service.clone().relay_notices(CancellationToken::new()));
        leasehold_task::spawn(service.clone().announce_leaders(CancellationToken::new()));
        Self { service, rules, draining }
    }

    /// Puts rules in force.
    pub fn set_rules(&self, book: RuleBook, region: Option<Region>) {
        self.rules.swap(self.rules.with_meters(book, region));
    }

    /// Serves a new stream.
    ///
    /// # Errors
    /// The node is shutting down, or has too many streams.
    pub fn accept(&self, requests: Requests) -> Result<Response<ResponseStream>, Status> {
        self.service.accept(Request::new(requests))
    }

    /// Begins a planned stop.
    pub fn drain(&self) {
        self.draining.cancel();
    }
}
