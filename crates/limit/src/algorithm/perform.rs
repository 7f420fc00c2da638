//! Applies an [`Operation`] to one counter, for every algorithm.
//!
//! Invariant: a counter in debt admits nothing until refill, the end of its window or a refund has cleared the debt.
//!
//! The operations are documented on [`Operation`].

use leasehold_model::{Nanos, Stamp};

use super::{AlgorithmOps, DebtMerge, Kind, with_algorithm};
use crate::{Decision, Limit, Operation, Outstanding, RetryAfter, State, TokenRequest};

impl Limit {
    /// Decides `ask` and applies it to `state`, as the only demand of a request. `out` is what leases hold.
    ///
    /// The decision describes the counter afterwards. Its `granted` is the cost when allowed, also for a refund, and 0
    /// when refused, also if the cost was recorded.
    pub fn perform(
        &self,
        operation: Operation,
        state: &mut State,
        at: Stamp,
        ask: TokenRequest,
        out: Outstanding<'_>,
    ) -> Decision {
        self.perform_with(DebtMerge::WithinSlot, operation, state, at, ask, out)
    }

    /// As [`Self::perform`], for a replica that must reach the same state as older ones.
    pub fn perform_with(
        &self,
        merge: DebtMerge,
        operation: Operation,
        state: &mut State,
        at: Stamp,
        ask: TokenRequest,
        out: Outstanding<'_>,
    ) -> Decision {
        let cost = ask.max;
        let peek = |state: &State| self.decide_with_leases(state, at, TokenRequest::PEEK, out);
        let needed = match operation {
            // A usage query, which returns the usage in `remaining`.
            Operation::Inspect => {
                let remaining = self.usage(state, at, out).saturating_sub(out.units());
                return Decision { remaining, next_unit_after: Nanos::ZERO, ..allowed(0, None, peek(state)) };
            }
            Operation::Refuse(wait) => {
                let peek = peek(state);
                return Decision {
                    allowed: false,
                    remaining: peek.remaining.min(cost.saturating_sub(1)),
                    retry_after: Some(RetryAfter::In(wait)),
                    wait: None,
                    ..peek
                };
            }
            // These depend on the reservation's hold, which only a shard has.
            Operation::Settle { .. } | Operation::Renew { .. } => return Decision::NOT_EVALUATED,
            // `Bind` and `BindRefused` tie a request id to a multi-shard request. A shard removes them before it gets
            // here.
            Operation::Check | Operation::Hold | Operation::Bind | Operation::BindRefused => {
                return self.check_within(Nanos::MAX, state, at, ask, out);
            }
            Operation::CheckWithin(wait_max) => return self.check_within(wait_max, state, at, ask, out),
            Operation::Refund => {
                with_algorithm!(self, &mut *state, |algorithm, typed_state| algorithm.credit(
                    typed_state,
                    at,
                    cost,
                    out.units()
                ));
                return allowed(cost, None, peek(state));
            }
            // Takes over usage from another region's share, but leaves `keep` tokens here. `TransferOut` credits that
            // share.
            Operation::TransferIn { keep } => return self.transfer_in(keep, state, at, ask, out),
            Operation::TransferOut(refill_time) => {
                let charged_at = at.before(refill_time);
                with_algorithm!(self, &mut *state, |algorithm, typed_state| algorithm.refund(
                    typed_state,
                    at,
                    cost,
                    charged_at,
                    out.units()
                ));
                return allowed(cost, None, peek(state));
            }
            // Usage that is copied from another counter.
            Operation::Import(charged_at) => {
                self.record_past(state, at, cost, charged_at, out.units());
                return allowed(cost, None, peek(state));
            }
            // `Count` charges refused requests too, as envoyproxy/ratelimit does.
            Operation::Count if cost == 0 && self.usage(state, at, out) <= self.cap() => {
                return allowed(0, None, peek(state));
            }
            Operation::Count => TokenRequest::exactly(cost),
            // A post-paid check (`Overdraw`) and a usage report pass while one token is left, whatever their cost.
            Operation::Overdraw | Operation::Report => TokenRequest::PEEK,
        };
        let before = self.decide_with_leases(state, at, needed, out);
        if cost > 0 && (before.allowed || operation.is_unconditional()) {
            // `settle` advances the state to `at`.
            self.settle(state, at, out.units());
            if let (Kind::Log(log), State::Log(typed_state)) = (self.kind(), &mut *state) {
                log.charge_and_merge(typed_state, at, cost, merge);
            } else {
                with_algorithm!(self, &mut *state, |algorithm, typed_state| algorithm.charge_into_debt(
                    typed_state,
                    at,
                    cost
                ));
            }
        }
        if before.allowed {
            allowed(cost, before.wait, peek(state))
        } else {
            self.decide_with_leases(state, at, needed, out)
        }
    }

    /// The usage that an admission under this limit's operation has left, rounded up. It includes the debt of a post-paid
    /// bucket, which only the reset time shows. Any other debt counts as the capacity.
    #[must_use]
    pub fn usage_after(&self, decision: &Decision) -> u64 {
        let may_be_in_debt = self.operation() == Operation::Overdraw && decision.remaining == 0;
        // The last token is refilled in the last nanosecond.
        let before_last = self.refill_in(Nanos(decision.reset_after.0.saturating_sub(1)));
        let with_debt = before_last.filter(|_| may_be_in_debt).map_or(0, |units| units.saturating_add(1));
        self.cap().saturating_sub(decision.remaining).max(with_debt)
    }

    /// What an admission under this limit's operation says once it is rolled back. A sliding log or counter that has other usage
    /// keeps the later reset time.
    #[must_use]
    pub fn without_grant(&self, decision: Decision) -> Decision {
        let Decision { granted, remaining, reset_after, .. } = decision;
        if granted == 0 || self.operation().is_unconditional() {
            return Decision { granted: 0, ..decision };
        }
        // Of an overdrawn counter it is only known that it had at least one unit.
        let is_overdrawn = self.operation() == Operation::Overdraw && remaining == 0;
        let remaining = if is_overdrawn { 1 } else { remaining.saturating_add(granted) };
        // An idle shaper serves one request without queueing it.
        let remaining =
            if matches!(self.kind(), Kind::Shaper(_)) { remaining.min(self.cap()) } else { remaining };
        let reset_after = match self.kind() {
            Kind::Bucket(_) => Nanos(reset_after.0.saturating_sub(self.refill_time(granted).0)),
            Kind::Window(_) | Kind::Log(_) | Kind::SlidingCounter(_) if remaining >= self.whole_cap() => {
                Nanos::ZERO
            }
            Kind::Window(_) | Kind::Log(_) | Kind::SlidingCounter(_) | Kind::Shaper(_) => reset_after,
        };
        let (retry_after, next_unit_after, wait) = (None, Nanos::ZERO, None);
        Decision { granted: 0, remaining, retry_after, reset_after, next_unit_after, wait, ..decision }
    }

    fn check_within(
        &self,
        wait_max: Nanos,
        state: &mut State,
        at: Stamp,
        ask: TokenRequest,
        out: Outstanding<'_>,
    ) -> Decision {
        let decision = self.decide_with_leases(state, at, ask, out);
        if matches!(self.kind(), Kind::Shaper(_)) {
            let unchanged = self.decide_with_leases(state, at, TokenRequest::PEEK, out);
            // The next request's turn comes when the queue has drained.
            if let Some(excess @ 1..) = unchanged.reset_after.0.checked_sub(wait_max.0) {
                let retry_after = decision.retry_after.max(Some(RetryAfter::In(Nanos(excess))));
                let next_unit_after = unchanged.next_unit_after.max(Nanos(excess));
                let refused = Decision { allowed: false, remaining: 0, wait: None, ..unchanged };
                return Decision { retry_after, next_unit_after, ..refused };
            }
        }
        if decision.granted > 0 {
            self.charge_with_leases(state, at, decision.granted, out.units());
        }
        decision
    }

    fn transfer_in(
        &self,
        keep: u64,
        state: &mut State,
        at: Stamp,
        ask: TokenRequest,
        out: Outstanding<'_>,
    ) -> Decision {
        let unchanged = self.decide_with_leases(state, at, TokenRequest::PEEK, out);
        match ask.max.min(unchanged.remaining.saturating_sub(keep)) {
            0 if ask.is_peek() || !unchanged.allowed => unchanged,
            0 => Decision {
                allowed: false,
                retry_after: Some(RetryAfter::In(unchanged.reset_after)),
                ..unchanged
            },
            units => self.check_within(Nanos::MAX, state, at, TokenRequest::exactly(units), out),
        }
    }

    fn usage(&self, state: &State, at: Stamp, out: Outstanding<'_>) -> u64 {
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.usage(typed_state, at, out.units()))
    }
}

const fn allowed(granted: u64, wait: Option<Nanos>, after: Decision) -> Decision {
    Decision { allowed: true, granted, retry_after: None, wait, ..after }
}
