//! Counter operations that account for tokens outstanding on leases. Every `out` parameter is those tokens, and a method
//! named `_with_leases` is the lease-aware form of the one without that suffix.
//!
//! Invariant: a counter's remaining and outstanding tokens together never exceed its capacity. Outstanding tokens count as
//! used, and refill only after they are reported as spent or expire. So no interval admits more than it would without
//! leases, whatever the holders do.
//!
//! A counter must be [settled](Limit::settle), that is advanced to the current time, before its
//! outstanding amount changes. Every method here does that.

use leasehold_model::{Nanos, Stamp};

use super::{AlgorithmOps, Kind, TokenRange, with_algorithm};
use crate::{Algorithm, Decision, Limit, Operation, Outstanding, State, TokenRequest};

/// Why a counter gets another limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionCause {
    /// The rules or an override have changed.
    Rules,
    /// A caller has sent its own limit.
    Caller,
}

impl Limit {
    /// Whether its tokens can be leased. A shaper's cannot, because the owner schedules each one. Lockouts and operations
    /// other than a check need the owner too.
    #[must_use]
    pub const fn is_leasable(&self) -> bool {
        match self.algorithm() {
            Algorithm::Shaper { .. } => false,
            Algorithm::TokenBucket { .. }
            | Algorithm::LeakyBucket { .. }
            | Algorithm::FixedWindow(_)
            | Algorithm::SlidingLog
            | Algorithm::SlidingCounter => {
                matches!(self.operation(), Operation::Check) && self.block_for().is_none()
            }
        }
    }

    /// How long its rate takes to refill its whole capacity. It is rounded down, and replicas size leases by it.
    #[must_use]
    pub fn fill_time(&self) -> Nanos {
        let fill = u128::from(self.cap()) * u128::from(self.period().0) / u128::from(self.n().max(1));
        u64::try_from(fill).map_or(Nanos::MAX, Nanos)
    }

    /// When the counter of `decision` is fresh if its leased tokens are reported now. Its `reset_after` allows for their expiry.
    #[must_use]
    pub fn reset_without_leases(&self, decision: &Decision) -> Nanos {
        let Nanos(next_unit) = decision.next_unit_after;
        let longest = match self.algorithm() {
            Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } => self
                .refill_time(self.cap().saturating_sub(decision.remaining.max(1)))
                .0
                .saturating_add(next_unit),
            Algorithm::SlidingLog => self.period().0.max(next_unit),
            Algorithm::SlidingCounter => self.period().0.saturating_mul(2).max(next_unit),
            // A window's leases end with it, and a shaper has none.
            Algorithm::FixedWindow(_) | Algorithm::Shaper { .. } => return decision.reset_after,
        };
        Nanos(longest).min(decision.reset_after)
    }

    /// How long tokens may stay leased or unclaimed before callers lose much of the limit. A bucket loses nothing until it
    /// is full, but in a sliding window every delay lengthens the window.
    #[must_use]
    pub fn lag_tolerance(&self) -> Nanos {
        match self.algorithm() {
            Algorithm::SlidingLog | Algorithm::SlidingCounter => Nanos(self.period().0 / 8),
            Algorithm::FixedWindow(_) => self.period(),
            Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
                self.fill_time()
            }
        }
    }

    /// The longest duration of a lease granted at `at`: until the end of the window. `None` if there is no maximum.
    #[must_use]
    pub fn lease_max(&self, at: Stamp) -> Option<Nanos> {
        match self.kind() {
            Kind::Window(windows) => windows.lease_lifetime_max(at),
            Kind::SlidingCounter(counter) => counter.lease_lifetime_max(at),
            Kind::Bucket(_) | Kind::Shaper(_) | Kind::Log(_) => None,
        }
    }

    /// As [`Limit::decide`], with outstanding tokens. Waits assume that every lease expires unreported, and counts as spent
    /// from then on.
    #[must_use]
    pub fn decide_with_leases(
        &self,
        state: &State,
        at: Stamp,
        ask: TokenRequest,
        out: Outstanding<'_>,
    ) -> Decision {
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.decide(
            typed_state,
            at,
            TokenRange::of(ask),
            out
        ))
    }

    /// Advances `state` to `at`, given that `out` tokens have been outstanding since it was last settled.
    pub fn settle(&self, state: &mut State, at: Stamp, out: u64) {
        if out > 0 {
            with_algorithm!(self, state, |algorithm, typed_state| algorithm.advance(typed_state, at, out));
        }
    }

    /// As [`Limit::charge`], with outstanding tokens.
    pub fn charge_with_leases(&self, state: &mut State, at: Stamp, cost: u64, out: u64) {
        self.settle(state, at, out);
        self.charge(state, at, cost);
    }

    /// Leases `units` in addition to `out`. [`Limit::decide_with_leases`] must have allowed them at `at`.
    pub fn lease(&self, state: &mut State, at: Stamp, units: u64, out: u64) {
        self.settle(state, at, out);
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.lease(typed_state, at, units));
    }

    /// Marks `units` of the outstanding tokens as spent, because they were reported or their lease expired at `at`.
    pub fn spent(&self, state: &mut State, at: Stamp, units: u64, out: u64) {
        self.settle(state, at, out);
        let rest = out.saturating_sub(units);
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.spent(typed_state, at, units, rest));
    }

    /// Takes back `units` unspent tokens of a lease granted at `granted_at`.
    pub fn returned(&self, state: &mut State, at: Stamp, units: u64, granted_at: Stamp, out: u64) {
        self.settle(state, at, out);
        let rest = out.saturating_sub(units);
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.returned(
            typed_state,
            at,
            units,
            granted_at,
            rest
        ));
    }

    /// As [`Limit::refund`], but never lowers usage below the outstanding tokens.
    pub fn refund_with_leases(
        &self,
        state: &mut State,
        at: Stamp,
        cost: u64,
        charged_at: Stamp,
        out: Outstanding<'_>,
    ) -> u64 {
        // A share's charge may have moved to other regions, and refilled in all of them at once.
        let charged_at = match (self.region_share(), self.kind()) {
            (Some(share), Kind::Bucket(_)) => {
                at.before(Nanos(at.since(charged_at).0.saturating_mul(share.regions().into())))
            }
            _ => charged_at,
        };
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.refund(
            typed_state,
            at,
            cost,
            charged_at,
            out.units()
        ))
    }

    /// A state whose only usage is the outstanding tokens.
    #[must_use]
    pub fn fresh_with_leases(&self, at: Stamp, out: Outstanding<'_>) -> State {
        match out.units() {
            0 => self.fresh(),
            units => self.state_with_usage(units, at, units),
        }
    }

    /// As [`Limit::carry_over`]. All outstanding tokens stay counted under the new limit.
    pub fn carry_over_with_leases(&self, old: &Self, state: &mut State, at: Stamp, out: Outstanding<'_>) {
        let out = out.units();
        old.settle(state, at, out);
        match (self.kind(), old.kind(), &mut *state) {
            (Kind::Bucket(new), Kind::Bucket(old), State::Bucket(typed_state)) => {
                new.carry_over(old, typed_state, at, out)
            }
            (Kind::Shaper(new), Kind::Shaper(old), State::Queue(typed_state)) => {
                new.carry_over(old, typed_state, at, out)
            }
            (Kind::Window(new), Kind::Window(old), State::Window(typed_state)) => {
                new.carry_over(&old, typed_state, at)
            }
            // Entries have their own timestamps, so they are valid under any period.
            (Kind::Log(_), Kind::Log(_), State::Log(_)) => {}
            (Kind::SlidingCounter(new), Kind::SlidingCounter(old), State::Counter(_))
                if new.period == old.period => {}
            (_, _, state) => {
                let (units, at) = with_algorithm!(old, &*state, |algorithm, typed_state| algorithm
                    .usage_and_timestamp(typed_state, at, out));
                *state = self.state_with_usage(units, at, out);
            }
        }
        self.settle(state, at, out);
    }

    /// As [`Self::carry_over_with_leases`], but a bucket in debt does not owe the usage above its lowered burst as well. After a
    /// change of rules, a log's longer period does not count expired entries again.
    pub fn convert(
        &self,
        old: &Self,
        cause: ConversionCause,
        state: &mut State,
        at: Stamp,
        out: Outstanding<'_>,
    ) {
        if cause == ConversionCause::Rules && self.period() > old.period() && matches!(state, State::Log(_)) {
            // Only a charge drops those entries.
            old.charge(state, at, 0);
        }
        self.carry_over_with_leases(old, state, at, out);
        if let (Kind::Bucket(new), Kind::Bucket(old), State::Bucket(state)) = (self.kind(), old.kind(), state)
        {
            new.clip_beneath_debt(old, state, out.units());
        }
    }
}
