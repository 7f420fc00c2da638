//! A node as its region's broker: it leases counters whose owners are in other regions, and sub-leases the tokens to
//! sidecars.
//!
//! Invariant: the route of a request never changes the number of tokens, because the owner charges them first on either
//! route. If leadership moves to another region the route changes. Usage reports for leases from the old route are then
//! ignored, and their remainder counts as spent at expiry.
//!
//! Only owners assign fallback slots, so those requests bypass the broker.

use std::sync::Arc;

use leasehold_client::{LeaseError, UpstreamRequest};
use leasehold_cluster::{Cluster, Phase};
use leasehold_decide::LeaseSettings;
use leasehold_lease::recall::Notice;
use leasehold_limit::rules::{Lease, OnUnavailable, Scope};
use leasehold_model::Key;
use leasehold_shard::Settled;
use leasehold_wire::lease::{Outcome, UndecidedReason};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{SubLeaseRequest, SubLeaser};
use crate::authority::{ClusterAuthority, NodeLeases};

/// A placeholder: the wallet passes a rule's lease settings along with each request, but the
/// cluster does not read them.
const UNUSED_SETTINGS: LeaseSettings = LeaseSettings {
    lease: Lease::Auto,
    scope: Scope::Global,
    on_unavailable: OnUnavailable::Deny,
    local: None,
    overshoot: None,
    edges: 0,
};

/// Serves sidecars' lease requests for remote counters from the node's own leases.
#[derive(Debug)]
pub(crate) struct Broker {
    leases: Option<Arc<NodeLeases>>,
    cluster: Cluster,
    phase: watch::Receiver<Phase>,
    /// This node's region. If it is empty, no owner counts as remote.
    region: String,
}

impl Broker {
    /// Sub-leases from the leases of `authority`.
    pub(crate) fn new(authority: &ClusterAuthority, region: String) -> Self {
        let cluster = authority.cluster().clone();
        Self { leases: authority.leases().cloned(), phase: cluster.phase(), cluster, region }
    }

    /// Whether the counter's owner is in another region, or `None` if that is unknown.
    fn is_remote(&self, key: Key) -> Option<bool> {
        let control = match &*self.phase.borrow() {
            Phase::Member(control) => Arc::clone(control),
            Phase::Waiting(_) => return None,
        };
        let leader = self.cluster.leader(control.layout()?.shards.of(key))?;
        let region = &control.nodes().get(&leader)?.region;
        Some(!region.is_empty() && **region != *self.region)
    }
}

impl SubLeaser for Broker {
    fn is_broker_for(&self, key: Key, scope: Scope) -> bool {
        let is_eligible = self.leases.is_some() && scope == Scope::Global && !self.region.is_empty();
        is_eligible && self.is_remote(key) == Some(true)
    }

    async fn sub_lease(&self, ask: SubLeaseRequest, deadline: Instant) -> Outcome {
        let SubLeaseRequest { id, spec, ask } = ask;
        let Some(leases) = &self.leases else { return Outcome::Unanswered(UndecidedReason::Unreachable) };
        let ask = UpstreamRequest { id, spec: Arc::new(spec), terms: UNUSED_SETTINGS, ask };
        match leases.sub_lease(ask, deadline).await {
            // `slot_parts: 1`: the holder gets the whole share of its fallback slot.
            Ok(leased) => Outcome::Leased { leased, slot_parts: 1 },
            Err(LeaseError::Unreachable) => Outcome::Unanswered(UndecidedReason::Unreachable),
            Err(LeaseError::Overloaded) => Outcome::Unanswered(UndecidedReason::Overloaded),
            Err(LeaseError::Refused(refusal)) => Outcome::Refused(refusal),
        }
    }

    fn notify(&self, notice: Notice) -> Vec<Notice> {
        self.leases.as_ref().map_or_else(Vec::new, |leases| leases.notify(notice))
    }

    fn acknowledge(&self, settled: Settled) {
        if let Some(leases) = &self.leases {
            leases.child_settled(settled);
        }
    }
}
