//! Decides a request from the cached replies of earlier ones with the same caller-chosen id.
//!
//! A check, its report and its refund may have the same id. Each is cached under its own, which is derived by a salt.

use leasehold_limit::{Operation, TokenRequest};
use leasehold_model::{RequestId, Stamp};

use crate::replication::peer_reply_id;
use crate::{Acquire, Acquired, Demand, LimitSpec, Reply, Shard};

/// Derives the id of a report from its caller's.
pub const REPORT_SALT: u128 = u128::from_be_bytes(*b"leasehold-report");
/// The same for a refund.
pub const REFUND_SALT: u128 = u128::from_be_bytes(*b"leasehold-refund");
/// A cluster salts a refund's id again, to move it out of its session.
pub const ROUTED_REFUND_SALT: u128 = u128::from_be_bytes(*b"refund-by-caller");

/// The id that records a check's refusal if no counter was asked. Its own id stays free for a retry. Applied again, it gives the check's.
#[must_use]
pub const fn refusal_id(check: RequestId) -> RequestId {
    RequestId { session: check.session ^ u128::from_be_bytes(*b"refused-outright"), ..check }
}

/// The ids that a check's refund can have. Applied to a refund's id, it gives those of its check.
pub(crate) fn refund_ids(id: RequestId) -> [RequestId; 2] {
    [REFUND_SALT, REFUND_SALT ^ ROUTED_REFUND_SALT].map(|salt| RequestId { session: id.session ^ salt, ..id })
}

/// The same request for no tokens.
pub(crate) fn without_tokens(acquire: &Acquire) -> Acquire {
    let demands = acquire.demands.iter().map(|&demand| Demand { ask: TokenRequest::PEEK, ..demand });
    Acquire { demands: demands.collect(), ..*acquire }
}

impl Shard {
    pub(crate) fn is_refused_and_unreported(&self, check: RequestId, at: Stamp) -> bool {
        let cached = |id: RequestId| {
            // A reply that another region gave is cached under a derived id.
            [id, peer_reply_id(id)]
                .into_iter()
                .find_map(|id| self.replies.unexpired(id, at, self.bounds.retry_window))
                .map(|cached| &cached.reply)
        };
        let reply = cached(check).or_else(|| cached(refusal_id(check)));
        matches!(reply, Some(Reply::Acquired(check)) if !check.admitted)
            && cached(RequestId { session: check.session ^ REPORT_SALT, ..check }).is_none()
    }

    /// Whether it is a refund that credits nothing, because the check under its id was refused and no usage was reported.
    pub(crate) fn is_void_refund(&self, limits: &[LimitSpec], acquire: &Acquire, at: Stamp) -> bool {
        let is_refund =
            acquire.demands.first().is_some_and(|first| first.operation(limits) == Operation::Refund);
        let id = acquire.id.filter(|_| is_refund && self.replication.has_feature_level_10());
        id.into_iter().flat_map(refund_ids).any(|check| self.is_refused_and_unreported(check, at))
    }

    /// Marks as not allowed the holds of a cached reply that have been settled or have expired since. Repeating the reply would
    /// admit work that nothing counts. It stays admitted, so that the reservation's other shards are not rolled back.
    pub(crate) fn mark_closed_holds(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        reply: &mut Reply,
        at: Stamp,
    ) {
        let Reply::Acquired(Acquired { admitted: true, decisions, .. }) = reply else { return };
        for (demand, decision) in acquire.demands.iter().zip(decisions) {
            let is_hold = demand.operation(limits) == Operation::Hold && decision.granted > 0;
            if is_hold && self.tenant_if_in_use(demand.key, at).is_none() {
                decision.allowed = false;
            }
        }
    }
}
