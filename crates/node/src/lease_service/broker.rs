//! A node as its region's broker: it leases counters whose owners are in other regions, and sub-leases the tokens to
//! sidecars.
//!
//! Invariant: the route of a request never changes the number of tokens, because the owner charges them first on either
//! route. If leadership moves to another region the route changes. A report that comes with a request for tokens then takes
//! the new route and is ignored, so the remainder of its leases counts as spent at expiry.
//!
//! Only owners assign fallback slots, so those requests bypass the broker.

use std::sync::Arc;

use leasehold_client::{LeaseError, UpstreamRequest};
use leasehold_cluster::{Cluster, Phase};
use leasehold_decide::LeaseSettings;
use leasehold_lease::recall::Notice;
use leasehold_lease::{LeaseId, LeaseRequest};
use leasehold_limit::rules::{Lease, OnUnavailable, Scope};
use leasehold_model::{Key, RequestId};
use leasehold_shard::{LimitSpec, Settled};
use leasehold_wire::lease::{Outcome, UndecidedReason};
use tokio::sync::watch;
use tokio::time::Instant;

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

/// A sidecar's request for a sub-lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SubLeaseRequest {
    /// The idempotency key.
    pub(super) id: RequestId,
    pub(super) spec: LimitSpec,
    pub(super) ask: LeaseRequest,
    /// For the owner, should the broker have no room.
    pub(super) settled: Option<Settled>,
}

/// Serves sidecars' lease requests for remote counters from the node's own leases.
#[derive(Debug)]
pub(crate) struct Broker {
    leases: Arc<NodeLeases>,
    cluster: Cluster,
    phase: watch::Receiver<Phase>,
    /// This node's region. If it is empty, no owner counts as remote.
    region: String,
}

impl Broker {
    /// Sub-leases from the leases of `authority`. `None` if it takes none.
    pub(crate) fn new(authority: &ClusterAuthority, region: String) -> Option<Self> {
        let cluster = authority.cluster().clone();
        Some(Self { leases: Arc::clone(authority.leases()?), phase: cluster.phase(), cluster, region })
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

    /// Whether lease requests for this counter are answered here rather than by its owner.
    pub(super) fn is_broker_for(&self, key: Key, scope: Scope) -> bool {
        scope == Scope::Global && !self.region.is_empty() && self.is_remote(key) == Some(true)
    }

    pub(super) fn has_sub_lease(&self, key: Key, lease: LeaseId) -> bool {
        self.leases.has_sub_lease(key, lease)
    }

    /// Answers a lease request by `deadline`. A retry gets the same grant. `None`: the broker is full or stopping.
    pub(super) async fn sub_lease(&self, request: SubLeaseRequest, deadline: Instant) -> Option<Outcome> {
        let SubLeaseRequest { id, spec, ask, .. } = request;
        let ask = UpstreamRequest { id, spec: Arc::new(spec), terms: UNUSED_SETTINGS, ask };
        Some(match self.leases.try_sub_lease(ask, deadline).await? {
            // `slot_parts: 1`: the holder gets the whole share of its fallback slot.
            Ok(leased) => Outcome::Leased { leased, slot_parts: 1 },
            Err(LeaseError::Unreachable) => Outcome::Unanswered(UndecidedReason::Unreachable),
            Err(LeaseError::Overloaded) => Outcome::Unanswered(UndecidedReason::Overloaded),
            Err(LeaseError::Refused(refusal)) => Outcome::Refused(refusal),
        })
    }

    /// Applies a notice to the node's own leases, and returns the recalls of their sub-leases.
    pub(super) fn notify(&self, notice: Notice) -> Vec<Notice> {
        self.leases.notify(notice)
    }

    /// Records that a session will retry no request below a sequence number.
    pub(super) fn acknowledge(&self, settled: Settled) {
        self.leases.child_settled(settled);
    }
}
