//! Token bucket and leaky bucket, as one algorithm over the amount used.
//!
//! A token bucket holds `burst − used` tokens, and a leaky bucket's level is `used`. Refilling and draining at n/period are
//! the same operation, so both share one state and one implementation.
//! Invariant: out ≤ used ≤ burst, where `out` is the tokens outstanding on leases, which do not refill. If the burst is
//! lowered below `out`, then used = out until the leases end. Only reported usage takes `used` beyond both. That is debt,
//! which drains like any usage and is never clipped.

use leasehold_model::planted::{self, Bug};
use leasehold_model::{Nanos, Stamp};

use super::parts::{Rate, rescale_ceil};
use super::{AlgorithmOps, TokenRange};
use crate::policy::FULL_REFILL_NANOS_MAX;
use crate::{BucketState, Decision, Outstanding, RetryAfter};

/// The parameters of a token or leaky bucket. Usage is counted in *parts*, exact fractions of a
/// token: see [`Rate`].
#[derive(Clone, Copy)]
pub(super) struct Bucket {
    pub(super) rate: Rate,
    pub(super) burst: u64,
}

impl Bucket {
    /// The parts used at `at`, and the effective timestamp, which is never before the state's own.
    fn used(self, state: &BucketState, at: Stamp, out: u64) -> (u128, Stamp) {
        // The planted bug lets outstanding tokens refill.
        let out = if planted::is(Bug::UncoupledRefill) { 0 } else { out };
        (
            self.rate.left_after_draining(state.used, at.since(state.at)).max(self.rate.parts(out)),
            at.max(state.at),
        )
    }

    fn capacity(self) -> u128 {
        self.rate.parts(self.burst)
    }

    /// Time until at most `target` of `used` parts are left.
    fn until(self, target: u128, used: u128, at: Stamp, out: Outstanding<'_>) -> Nanos {
        let clipped_to = if self.is_in_debt(used, out.units()) { used } else { self.capacity() };
        self.rate.time_to_reach(target, (used, clipped_to), at, out)
    }

    /// Time until `cost` (at most `burst`) units fit beside `used` parts.
    fn until_fits(self, used: u128, cost: u64, at: Stamp, out: Outstanding<'_>) -> Nanos {
        self.until(self.rate.parts(self.burst - cost), used, at, out)
    }

    /// Clips usage to the burst, but never below the outstanding tokens.
    fn clipped(self, used: u128, out: u64) -> u128 {
        let out = self.rate.parts(out);
        used.min(self.capacity().max(out)).max(out)
    }

    fn is_in_debt(self, used: u128, out: u64) -> bool {
        used > self.capacity().max(self.rate.parts(out))
    }

    /// Bounds usage so that the time to repay a debt fits into a timestamp.
    fn repayable(self, used: u128, out: u64) -> u128 {
        used.min((FULL_REFILL_NANOS_MAX + 1) * u128::from(self.rate.n)).max(self.rate.parts(out))
    }

    /// Ends the lease of `units`, of which `credited` were not spent. `out` tokens remain outstanding.
    fn release(self, state: &mut BucketState, units: u64, credited: u64, out: u64) {
        let in_debt = self.is_in_debt(state.used, out.saturating_add(units));
        let used = state.used.saturating_sub(self.rate.parts(credited));
        state.used = if in_debt { used } else { self.clipped(used, out) };
    }

    /// Converts a state from the `old` parameters. Usage is kept and clipped to the new burst. It is rounded up, so a
    /// change of period cannot over-admit.
    pub(super) fn carry_over(self, old: Self, state: &mut BucketState, at: Stamp, out: u64) {
        let (used, at) = old.used(state, at, out);
        let in_debt = old.is_in_debt(used, out);
        let used = rescale_ceil(used, old.rate.period, self.rate.period);
        let used = if in_debt { self.repayable(used, out) } else { self.clipped(used, out) };
        *state = BucketState { used, at };
    }

    /// Clips the part of a converted state's usage that was not debt.
    pub(super) fn clip_beneath_debt(self, old: Self, state: &mut BucketState, out: u64) {
        let lowered_by = old.burst.max(out).saturating_sub(self.burst.max(out));
        state.used =
            state.used.saturating_sub(self.rate.parts(lowered_by)).max(self.clipped(state.used, out));
    }
}

impl AlgorithmOps for Bucket {
    type State = BucketState;

    fn cap(&self) -> u64 {
        self.burst
    }

    fn decide(&self, state: &BucketState, at: Stamp, wanted: TokenRange, out: Outstanding<'_>) -> Decision {
        let (used, at) = self.used(state, at, out.units());
        let left = self.rate.units_floor(self.capacity().saturating_sub(used));
        let grant = wanted.grant(left);
        let used_after = used + self.rate.parts(grant.units);
        let remaining = left - grant.units;
        Decision {
            allowed: grant.allowed,
            granted: grant.units,
            remaining,
            retry_after: grant.retry_after_if_denied(self.burst, || {
                RetryAfter::In(self.until_fits(used, wanted.least, at, out))
            }),
            reset_after: self.until(0, used_after, at, out),
            next_unit_after: match remaining {
                0 => self.until_fits(used_after, 1, at, out),
                _ => Nanos::ZERO,
            },
            wait: None,
        }
    }

    fn charge(&self, state: &mut BucketState, at: Stamp, cost: u64) {
        let (used, at) = self.used(state, at, 0);
        let charged = used.saturating_add(self.rate.parts(cost));
        *state = BucketState { used: charged.min(self.capacity().max(used)), at };
    }

    fn charge_into_debt(&self, state: &mut BucketState, at: Stamp, cost: u64) {
        let (used, at) = self.used(state, at, 0);
        let recorded = self.repayable(used.saturating_add(self.rate.parts(cost)), 0);
        *state = BucketState { used: recorded.max(used), at };
    }

    /// Credits the cost less the refill since the charge. The bucket may have regained that much of the cost already, so
    /// crediting more could over-admit. A region's share can refill at another speed than the configured one; the caller
    /// has adjusted `charged_at` for that.
    fn refund(&self, state: &mut BucketState, at: Stamp, cost: u64, charged_at: Stamp, out: u64) -> u64 {
        let (used, at) = self.used(state, at, out);
        let most = used - self.rate.parts(out);
        let credit = self
            .rate
            .at_configured_speed()
            .left_after_draining(self.rate.parts(cost), at.since(charged_at))
            .min(most);
        *state = BucketState { used: used - credit, at };
        self.rate.units_floor(credit)
    }

    fn usage_and_timestamp(&self, state: &BucketState, at: Stamp, out: u64) -> (u64, Stamp) {
        let (used, at) = self.used(state, at, out);
        (self.rate.units_ceil(used), at)
    }

    fn state_with_usage(&self, units: u64, at: Stamp, out: u64) -> BucketState {
        BucketState { used: self.clipped(self.rate.parts(units), out), at }
    }

    /// Drains, but not below the outstanding tokens.
    fn advance(&self, state: &mut BucketState, at: Stamp, out: u64) {
        let (used, at) = self.used(state, at, out);
        *state = BucketState { used, at };
    }

    /// Spent tokens start to refill like any other usage.
    fn spent(&self, state: &mut BucketState, _at: Stamp, units: u64, out: u64) {
        self.release(state, units, 0, out);
    }

    /// Credits the tokens in full, because they did not refill while they were outstanding.
    fn returned(&self, state: &mut BucketState, _at: Stamp, units: u64, _granted_at: Stamp, out: u64) {
        self.release(state, units, units, out);
    }

    fn fresh_at(&self, state: &BucketState) -> Stamp {
        match state.used {
            0 => Stamp::ZERO,
            used => state.at.after(self.rate.time_to_drain(used)),
        }
    }
}
