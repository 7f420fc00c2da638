//! A node as its region's broker: it leases counters whose owners are in other regions, and sub-leases the tokens to
//! sidecars.
//!
//! Invariant: the route of a request never changes the number of tokens, because the owner charges them first on either
//! route. If leadership moves to another region the route changes, but each usage report is still sent to whoever granted its lease.
//!
//! Only owners assign fallback slots, so those requests bypass the broker.

use std::sync::Arc;
use std::time::Duration;

use leasehold_client::{LeaseError, UpstreamRequest};
use leasehold_cluster::{Cluster, Phase};
use leasehold_decide::LeaseSettings;
use leasehold_lease::{LIFETIME_DEFAULT, LeaseRoute};
use leasehold_limit::rules::{Lease, OnUnavailable, Scope};
use leasehold_model::Key;
use leasehold_shard::Batch;
use leasehold_wire::lease::{Outcome, UndecidedReason};
use tokio::sync::watch;
use tokio::time::Instant;

use super::plan::LeaseWork;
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
    pub(super) leases: Arc<NodeLeases>,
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
        Some(!region.is_empty() && !self.region.is_empty() && **region != *self.region)
    }

    /// Answers a lease request by `deadline`, and gives a retry the same grant. `None`: the owner must answer what is left of it.
    pub(super) async fn serve(
        &self,
        lease: &mut LeaseWork,
        deadline: Instant,
        is_ready: impl Fn() -> bool,
    ) -> Option<Outcome> {
        let key = lease.ask.key;
        // The sidecars of a node that is not ready are about to leave it.
        let is_broker = || lease.may_sub_lease && self.is_remote(key) == Some(true) && is_ready();
        let LeaseRoute { is_brokered, other_reports } =
            lease.ask.route(|id| self.leases.has_sub_lease(key, id), is_broker);
        if !is_brokered {
            other_reports.inspect(|reports| self.leases.apply_child_report(reports));
            return None;
        }
        if let Some(reports) = other_reports {
            // The sidecar's tokens do not wait for the other region. The report is of use until its leases expire.
            let (cluster, batch) =
                (self.cluster.clone(), Batch::of_lease(lease.id, lease.spec.clone(), reports, None));
            let expiry = Instant::now() + Duration::from_nanos(LIFETIME_DEFAULT.0);
            leasehold_task::spawn(async move { drop(cluster.propose(batch, expiry).await) });
        }
        let (spec, ask) = (Arc::new(lease.spec.clone()), lease.ask.clone());
        let request = UpstreamRequest { id: lease.id, spec, terms: UNUSED_SETTINGS, ask };
        let Some(result) = self.leases.try_sub_lease(request, deadline).await else {
            // This broker is full or stopping. The owner only charges the waiting checks.
            (lease.ask.want, lease.ask.usage) = (lease.ask.need, Vec::new());
            return None;
        };
        Some(match result {
            // `slot_parts: 1`: the holder gets the whole share of its fallback slot.
            Ok(leased) => Outcome::Leased { leased, slot_parts: 1 },
            Err(LeaseError::Unreachable) => Outcome::Unanswered(UndecidedReason::Unreachable),
            Err(LeaseError::Overloaded) => Outcome::Unanswered(UndecidedReason::Overloaded),
            Err(LeaseError::Refused(refusal)) => Outcome::Refused(refusal),
        })
    }
}
