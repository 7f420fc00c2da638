//! Checks that this node's own leader answers at once, without a call or a future.
//!
//! Invariant: a reply is one that [`Router::propose`] could have given. Without a reply, nothing was charged.

use std::slice;

use leasehold_control::FeatureLevels;
use leasehold_lease::recall::may_overstate_retry;
use leasehold_limit::Operation;
use leasehold_model::RequestId;
use leasehold_shard::{Acquire, Command, Demand, LimitSpec, Reply};

use crate::{Host, Router};

impl<H: Host> Router<H> {
    /// Decides a check of one counter under `spec`, if this node leads its shard and needs no commit first. `id` is that
    /// of a sidecar's session; a check under a caller's own id has to be proposed.
    #[must_use]
    pub fn check_locally(&self, spec: &LimitSpec, demand: Demand, id: Option<RequestId>) -> Option<Reply> {
        let (shards, level) = self.layout().ok()?;
        let (limit, cost) = (&spec.limit, demand.ask.max);
        // Any other request is proposed: it may have to be divided among regions, or rewritten for a feature level that
        // lacks regional shares or write-behind for long periods.
        let is_supported_leasable = level >= FeatureLevels::SHARE_FORMATS && limit.is_leasable();
        let is_supported_check = level >= FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES
            && matches!(limit.operation(), Operation::Check | Operation::Overdraw | Operation::Count);
        if !(is_supported_leasable || is_supported_check) || cost > limit.cap() {
            return None;
        }
        let (id, demands) = (id.filter(|_| !limit.writes_behind(cost)), vec![Demand { limit: 0, ..demand }]);
        let (limits, command) =
            (slice::from_ref(spec), Command::Acquire(Acquire { id, remember_denial: false, demands }));
        let reply = self.host().answer_locally(shards.of(demand.key), limits, &command)?;
        let must_wait =
            matches!(&command, Command::Acquire(acquire) if reply.is_provisional(limits, acquire));
        // Whether leases are recalled for an exact retry time depends on the timeout, which only a proposal has.
        let may_overstate = |decision| may_overstate_retry(limit, decision);
        let may_recall = cost > 1
            && limit.is_leasable()
            && matches!(&reply, Reply::Acquired(denied) if !denied.admitted && denied.decisions.iter().any(may_overstate));
        (!must_wait && !may_recall).then_some(reply)
    }
}
