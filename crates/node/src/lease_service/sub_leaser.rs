//! The interface through which a node answers sidecars' lease requests from its own leases, in place of the owner.

use std::future::Future;

use leasehold_lease::LeaseRequest;
use leasehold_lease::recall::Notice;
use leasehold_limit::rules::Scope;
use leasehold_model::{Key, RequestId};
use leasehold_shard::{LimitSpec, Settled};
use leasehold_wire::lease::Outcome;
use tokio::time::Instant;

/// Sub-leases the tokens of counters whose owners are in other regions.
pub(crate) trait SubLeaser: Send + Sync + 'static {
    /// Whether lease requests for this counter are answered here rather than by its owner.
    fn is_broker_for(&self, key: Key, scope: Scope) -> bool;

    /// Answers a lease request by `deadline`. It is idempotent.
    fn sub_lease(&self, ask: SubLeaseRequest, deadline: Instant) -> impl Future<Output = Outcome> + Send;

    /// Records that a session will retry no request below a sequence number.
    fn acknowledge(&self, settled: Settled);

    /// Applies a notice to the node's own leases, and returns the recalls of their sub-leases.
    fn notify(&self, notice: Notice) -> Vec<Notice>;
}

/// A sidecar's request for a sub-lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubLeaseRequest {
    /// The idempotency key.
    pub(crate) id: RequestId,
    pub(crate) spec: LimitSpec,
    pub(crate) ask: LeaseRequest,
}

/// Never sub-leases, so every request goes to its owner.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NoSubLeases;

impl SubLeaser for NoSubLeases {
    fn is_broker_for(&self, _: Key, _: Scope) -> bool {
        false
    }

    async fn sub_lease(&self, _: SubLeaseRequest, _: Instant) -> Outcome {
        Outcome::Unanswered(leasehold_wire::lease::UndecidedReason::Unreachable)
    }

    fn acknowledge(&self, _: Settled) {}

    fn notify(&self, _: Notice) -> Vec<Notice> {
        Vec::new()
    }
}
