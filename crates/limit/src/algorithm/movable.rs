//! How much usage a [share](crate::RegionShare) may be credited after another share was charged for it.
//!
//! During a transfer both shares count the usage, and both refill it. If the first were credited in full, the limit could
//! gain that second refill. Invariant: a credit is at most the usage that the counter has had during the whole transfer.
//!
//! That usage is *movable*, or transferable. A bucket counts it in *parts*, exact fractions of a token.

use leasehold_model::planted::shares::{self as planted, Bug};
use leasehold_model::{Nanos, Stamp};

use super::Kind;
use super::parts::Rate;
use crate::{Limit, Operation, State};

/// A used token is still worth a transfer if at most 1/`WASTE_DIVISOR` of it has refilled.
const WASTE_DIVISOR: u128 = 8;

/// The usage that a counter had when a transfer began, without leased tokens, less what has refilled or been credited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferableUsage {
    /// Fractions of a token for a bucket (see [`Rate`]), whole tokens for a window.
    amount: u128,
    since: Stamp,
}

impl TransferableUsage {
    /// A bucket's movable usage that is left at `at`.
    pub(super) fn left(&self, rate: Rate, at: Stamp) -> u128 {
        rate.left_after_draining(self.amount, at.since(self.since))
    }

    /// Removes up to `parts` of a bucket's movable usage, and returns how many.
    pub(super) fn take(&mut self, rate: Rate, at: Stamp, parts: u128) -> u128 {
        let left = self.left(rate, at);
        *self = Self { amount: left.saturating_sub(parts), since: at };
        left.min(parts)
    }
}

/// The operation and the cost that credit `parts` to a counter that refills `n` of them a nanosecond.
///
/// A cost is whole tokens. `TransferOut` credits it less the refill of the given time, which cancels the rounding.
pub(super) fn credit_operation(n: u64, parts_per_unit: u128, parts: u128) -> (Operation, u64) {
    let cost = parts.div_ceil(parts_per_unit);
    let refilled = (cost * parts_per_unit - parts).div_ceil(u128::from(n.max(1)));
    let refilled = Nanos(u64::try_from(refilled).unwrap_or(u64::MAX));
    (Operation::TransferOut(refilled), u64::try_from(cost).unwrap_or(0))
}

impl Limit {
    /// The usage that can move out of a counter of which `out` units are leased.
    #[must_use]
    pub fn movable(&self, state: &State, at: Stamp, out: u64) -> TransferableUsage {
        let amount = match (self.kind(), state) {
            (Kind::Bucket(bucket), State::Bucket(typed_state)) => bucket
                .rate
                .left_after_draining(typed_state.used, at.since(typed_state.at))
                .saturating_sub(bucket.rate.parts(out)),
            (Kind::Window(_), State::Window(typed_state))
                if self.is_same_window(typed_state.start, at.max(typed_state.start)) =>
            {
                u128::from(typed_state.count.saturating_sub(out))
            }
            _ => 0,
        };
        TransferableUsage { amount, since: at }
    }

    /// The units that a transfer which ends at `at` can move with little or no waste. Half a unit counts as one, or a
    /// share of a single unit that refills quickly could never move any.
    #[must_use]
    pub fn movable_units(&self, movable: &TransferableUsage, at: Stamp) -> u64 {
        let (amount, unit) = self.amount_at(movable, at);
        let units = u64::try_from(amount.saturating_add(unit / WASTE_DIVISOR) / unit).unwrap_or(u64::MAX);
        units.max(u64::from(amount >= unit.div_ceil(2)))
    }

    /// Whether `units` can still be credited in full at `at`.
    #[must_use]
    pub fn covers(&self, movable: &TransferableUsage, at: Stamp, units: u64) -> bool {
        let (amount, unit) = self.amount_at(movable, at);
        amount >= u128::from(units) * unit
    }

    /// Takes up to `units` out of `movable`. Returns the operation and the cost that credit them to the counter at `at`.
    pub fn take_movable(&self, movable: &mut TransferableUsage, at: Stamp, units: u64) -> (Operation, u64) {
        if planted::is(Bug::CreditInFull) {
            return (Operation::TransferOut(Nanos::ZERO), units);
        }
        let (amount, unit) = self.amount_at(movable, at);
        let credit = amount.min(u128::from(units) * unit);
        *movable = TransferableUsage { amount: amount - credit, since: at };
        credit_operation(self.n(), unit, credit)
    }

    /// Whether usage at one timestamp counts against the same window as usage at the other. A bucket has only one.
    #[must_use]
    pub fn is_same_window(&self, one: Stamp, other: Stamp) -> bool {
        let end = |at: Stamp| self.lease_max(at).map(|rest_of_window| at.after(rest_of_window));
        end(one) == end(other)
    }

    /// The whole units that this counter earns in `time`. A window earns none until it ends.
    #[must_use]
    pub fn earned_in(&self, time: Nanos) -> u64 {
        match self.kind() {
            Kind::Bucket(bucket) => bucket.rate.units_floor(bucket.rate.drain(time)),
            Kind::Shaper(_) | Kind::Window(_) | Kind::Log(_) | Kind::SlidingCounter(_) => 0,
        }
    }

    /// What is left at `at`, and how much of that makes one unit.
    fn amount_at(&self, movable: &TransferableUsage, at: Stamp) -> (u128, u128) {
        match self.kind() {
            Kind::Bucket(bucket) => (movable.left(bucket.rate, at), bucket.rate.parts(1)),
            Kind::Window(_) if self.is_same_window(movable.since, at) => (movable.amount, 1),
            Kind::Shaper(_) | Kind::Window(_) | Kind::Log(_) | Kind::SlidingCounter(_) => (0, 1),
        }
    }
}
