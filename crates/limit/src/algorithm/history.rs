//! Usage as a list of dated charges, for copying it from one counter to another.
//!
//! Invariant: a charge is only ever moved to a later time, and never out of its window.

use leasehold_model::{Nanos, Stamp};

use super::{AlgorithmOps, Kind, with_algorithm};
use crate::{Limit, Outstanding, State};

impl Limit {
    /// Records a past charge at `at`, into debt if necessary, in addition to `out` leased units. A bucket that has
    /// changed since `charged_at` counts it from that change.
    pub fn record_past(&self, state: &mut State, at: Stamp, units: u64, charged_at: Stamp, out: u64) {
        let charged_at = charged_at.min(at);
        if units == 0 || self.charge_expiry(units, charged_at) <= at {
            return;
        }
        // `settle` advances the state to `at`.
        self.settle(state, at, out);
        match (self.kind(), state) {
            (Kind::Log(log), State::Log(typed_state)) => {
                typed_state.insert(charged_at, units);
                log.charge_into_debt(typed_state, at, 0);
            }
            (Kind::SlidingCounter(counter), State::Counter(typed_state)) => {
                counter.charge(typed_state, at, 0);
                let is_current = charged_at.0 / counter.period == typed_state.window;
                let count = if is_current { &mut typed_state.current } else { &mut typed_state.previous };
                *count = count.saturating_add(units);
            }
            (_, state) => with_algorithm!(self, state, |algorithm, typed_state| algorithm.charge_into_debt(
                typed_state,
                charged_at,
                units
            )),
        }
    }

    /// Undoes a charge, as [`Self::refund_with_leases`] does. If its sliding log entry was refunded or merged into the next
    /// one meanwhile, the missing units are taken from other entries.
    pub fn roll_back(
        &self,
        state: &mut State,
        at: Stamp,
        units: u64,
        charged_at: Stamp,
        out: Outstanding<'_>,
    ) -> u64 {
        let returned = self.refund_with_leases(state, at, units, charged_at, out);
        match (self.kind(), state) {
            (Kind::Log(log), State::Log(typed_state)) if at.since(charged_at) < log.period => {
                let rest = log.usage_and_timestamp(typed_state, at, 0).0.min(units - returned);
                // A merge moves tokens to the next entry.
                let next = typed_state.entries().partition_point(|&(entry, _)| entry <= charged_at);
                let merged = typed_state.take(next, rest);
                log.credit(typed_state, at, rest - merged, 0);
                returned + rest
            }
            _ => returned,
        }
    }

    /// When a charge stops counting: it has left its window, or a bucket has had time to refill it and a whole burst.
    #[must_use]
    pub fn charge_expiry(&self, units: u64, charged_at: Stamp) -> Stamp {
        // During a partition of R regions, the others use all but 1/R of the refill, which a strict
        // limit has to allow for.
        let bursts =
            self.region_copy().filter(|_| self.is_strict()).map_or(1, |copy| u64::from(copy.regions()) + 1);
        let (mut state, units) = (self.fresh(), units.max(self.cap()).saturating_mul(bursts));
        with_algorithm!(self, &mut state, |algorithm, typed_state| algorithm.charge_into_debt(
            typed_state,
            charged_at,
            units
        ));
        self.fresh_at(&state)
    }

    /// What a charge that has not expired counts as at `at`, rounded up. Only a sliding counter gives it less weight as it ages.
    #[must_use]
    pub fn weighted(&self, units: u64, charged_at: Stamp, at: Stamp) -> u64 {
        let Kind::SlidingCounter(counter) = self.kind() else { return units };
        let left = self.charge_expiry(1, charged_at).since(at).0.min(counter.period);
        u64::try_from((u128::from(units) * u128::from(left)).div_ceil(counter.period.into())).unwrap_or(units)
    }

    /// Whether a charge may be moved from `earlier` to `later`, to merge it with another.
    #[must_use]
    pub fn merges(&self, earlier: Stamp, later: Stamp) -> bool {
        match self.kind() {
            Kind::Bucket(_) | Kind::Shaper(_) => true,
            Kind::Window(_) | Kind::SlidingCounter(_) => {
                self.charge_expiry(1, earlier) == self.charge_expiry(1, later)
            }
            Kind::Log(log) => log.is_same_slot(earlier, later),
        }
    }

    /// The whole units that a bucket or shaper refills in this time. `None` for windows and logs.
    #[must_use]
    pub fn refill_in(&self, span: Nanos) -> Option<u64> {
        let rate = match self.kind() {
            Kind::Bucket(bucket) => bucket.rate,
            Kind::Shaper(queue) => queue.rate,
            Kind::Window(_) | Kind::Log(_) | Kind::SlidingCounter(_) => return None,
        };
        let refilled_token_fractions = rate.drain(span);
        Some(rate.units_floor(refilled_token_fractions))
    }

    /// How long the rate takes to yield `units`, rounded up.
    #[must_use]
    pub fn refill_time(&self, units: u64) -> Nanos {
        let time = (u128::from(units) * u128::from(self.period().0)).div_ceil(self.n().max(1).into());
        u64::try_from(time).map_or(Nanos::MAX, Nanos)
    }

    /// Charges that bring a fresh counter to `state` at `at`, oldest first, without its `out` leased units. A part of a
    /// unit counts as one.
    #[must_use]
    pub fn charges(&self, state: &State, at: Stamp, out: u64) -> Vec<(Stamp, u64)> {
        let mut charges = match (self.kind(), state) {
            (Kind::Log(log), State::Log(typed_state)) => typed_state
                .entries()
                .iter()
                .copied()
                .filter(|&(entry, _)| at.since(entry) < log.period)
                .collect(),
            (Kind::SlidingCounter(counter), &State::Counter(mut typed_state)) => {
                counter.advance(&mut typed_state, at, out);
                vec![
                    (at.before(self.period()), typed_state.previous),
                    (at, typed_state.current.saturating_sub(out)),
                ]
            }
            _ => {
                let (used, _) = with_algorithm!(self, state, |algorithm, typed_state| algorithm
                    .usage_and_timestamp(typed_state, at, out));
                vec![(at, used.saturating_sub(out))]
            }
        };
        charges.retain(|&(_, units)| units > 0);
        charges
    }

    /// The sum of [`Self::charges`]: the most that a refund can credit.
    #[must_use]
    pub fn charged(&self, state: &State, at: Stamp, out: u64) -> u64 {
        self.charges(state, at, out).iter().fold(0, |sum, &(_, units)| sum.saturating_add(units))
    }
}
