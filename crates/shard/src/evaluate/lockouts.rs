//! Decides the demands of a limit with `block_for`: applies a running lockout, and notes the refusals that start one.

use leasehold_limit::{Decision, Operation, RetryAfter, TokenRequest};
use leasehold_model::Nanos;

use super::Evaluator;
use crate::Demand;
use crate::carried::is_overcounted;
use crate::lockout::{LockingRefusal, locked};

impl Evaluator<'_> {
    /// `i` is the index of the demand's counter in `touched`.
    pub(super) fn perform_with_lockout(
        &mut self,
        i: usize,
        demand: &Demand,
        limit_index: usize,
        block_for: Nanos,
    ) -> Decision {
        let spec = &self.limits[limit_index];
        let operation = spec.limit.operation();
        let locked_key = self.shard.locked_key(demand);
        let locked_for = self.shard.locked_for(locked_key, block_for, self.at);
        if operation == Operation::Refund {
            let refund = self.perform(i, demand, operation);
            return locked_for.map_or(refund, |left| with_lockout_times(refund, left));
        }
        if let Some(left) = locked_for {
            // An uncharged demand still gets the retry time of its own cost.
            let is_denied = operation == Operation::Check && !self.decide(i, demand.ask).allowed;
            let ask = if is_denied || operation.is_unconditional() { demand.ask } else { TokenRequest::PEEK };
            return locked(self.perform(i, &Demand { ask, ..*demand }, operation), left);
        }
        let decision = self.perform(i, demand, operation);
        // Callers that peek and report failures send no further report once a peek refuses.
        let is_last_report = operation == Operation::Report
            && decision.remaining == 0
            && self.shard.replication.has_feature_level_10();
        // A refusal from the last moment of a lockout must not start the next. Nor must one whose tokens have returned.
        let is_outdated = matches!(operation, Operation::Refuse(wait) if wait < block_for)
            && self.decide(i, TokenRequest::PEEK).allowed;
        if demand.ask.is_peek()
            || is_outdated
            || !(is_last_report || matches!(decision.retry_after, Some(RetryAfter::In(_))))
            || is_overcounted(&self.spec(self.touched[i].limit_ref).limit, self.touched[i].carried, self.at)
            || self.shard.has_delayed_usage(demand.key, self.at)
        {
            return decision;
        }
        let needed =
            if matches!(operation, Operation::Overdraw | Operation::Report) { 1 } else { demand.ask.min };
        let shortfall = needed.saturating_sub(decision.remaining).max(1).saturating_add(self.debt(i, demand));
        // Leases from before the rule had `block_for` may come back unused.
        if self.shard.replication.has_feature_level_10()
            && shortfall <= self.shard.ledger.outstanding(demand.key, self.at).units()
        {
            return decision;
        }
        self.lockouts.push(LockingRefusal { counter: demand.key, locked_key, limit_index, shortfall });
        // A refusal that a takeover's charge may have caused is excused: it starts no lockout.
        if self.shard.is_refusal_excused(locked_key, spec, self.at) {
            decision
        } else if decision.allowed {
            with_lockout_times(decision, block_for)
        } else {
            locked(decision, block_for)
        }
    }

    /// The usage beyond the limit.
    fn debt(&mut self, i: usize, demand: &Demand) -> u64 {
        let limit = &self.spec(self.touched[i].limit_ref).limit;
        let (at, out) = (self.at, self.shard.ledger.outstanding(demand.key, self.at));
        let usage = limit.perform(Operation::Inspect, self.owned_state(i), at, TokenRequest::PEEK, out);
        limit.held(usage.remaining).saturating_sub(limit.cap())
    }
}

/// A demand that succeeds, but after which no token can be used for `left`.
fn with_lockout_times(decision: Decision, left: Nanos) -> Decision {
    let Decision { allowed, granted, retry_after, .. } = decision;
    Decision { allowed, granted, retry_after, ..locked(decision, left) }
}
