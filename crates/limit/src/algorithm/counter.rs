//! Sliding counter: an estimate from two neighbouring epoch-aligned windows.
//!
//! The estimate is `previous · (period − elapsed)/period + current`; what counts is its floor. It
//! never rises by itself, so the first nanosecond at which a cost fits is well defined. It stores
//! two numbers per key, and is approximate.
//!
//! A lease is charged to the current window and expires in it, so no more is spent in a window than was charged to it. The
//! previous window's weight only falls, so the estimate of what was spent never exceeds its value at the last grant. A
//! lease granted before the limit changed may last longer, and counts in every window in which it can be spent.

use leasehold_model::{Nanos, Stamp};

use super::parts::div_ceil;
use super::{AlgorithmOps, TokenRange};
use crate::{CounterState, Decision, Outstanding, RetryAfter};

/// The parameters of a sliding counter.
#[derive(Clone, Copy)]
pub(super) struct Counter {
    pub(super) n: u64,
    pub(super) period: u64,
}

/// The two counts as of one timestamp.
#[derive(Clone, Copy)]
struct View {
    state: CounterState,
    /// Nanoseconds of the window that have passed; below the period.
    elapsed: u64,
}

impl Counter {
    fn view(self, state: &CounterState, at: Stamp) -> View {
        let at = at.0.max(state.window.saturating_mul(self.period));
        let window = at / self.period;
        let (previous, current) = match window - state.window.min(window) {
            0 => (state.previous, state.current),
            1 => (state.current, 0),
            _ => (0, 0),
        };
        View { state: CounterState { window, previous, current }, elapsed: at % self.period }
    }

    /// As [`view`](Self::view), and counts the outstanding tokens in every window since the state
    /// was last advanced.
    fn view_with_leases(self, state: &CounterState, at: Stamp, out: u64) -> View {
        let mut view = self.view(state, at);
        if view.state.window.saturating_sub(state.window) > 1 {
            view.state.previous = out;
        }
        view.state.current = view.state.current.max(out);
        view
    }

    /// previous · (period − elapsed): the older window's weight, times the period.
    fn weighted(self, view: View) -> u128 {
        u128::from(view.state.previous) * u128::from(self.period - view.elapsed)
    }

    /// The usage: the estimate, rounded down.
    fn used(self, view: View) -> u128 {
        self.weighted(view) / u128::from(self.period) + u128::from(view.state.current)
    }

    fn left(self, used: u128) -> u64 {
        u64::try_from(u128::from(self.n).saturating_sub(used)).unwrap_or(u64::MAX)
    }

    /// Time until the estimate is below `n − cost + 1`, for a cost of at most n that doesn't fit now.
    fn until_fits(self, view: View, cost: u64) -> Nanos {
        let below = self.n - cost + 1;
        let CounterState { previous, current, .. } = view.state;
        let to_next = self.period - view.elapsed;
        if let Some(elapsed) = self.first_below(previous, current, below) {
            return Nanos(elapsed.saturating_sub(view.elapsed));
        }
        match self.first_below(current, 0, below) {
            Some(elapsed) => Nanos(to_next.saturating_add(elapsed)),
            None => Nanos(to_next.saturating_add(self.period)),
        }
    }

    /// How far into a window with these counts the estimate first is below `below`; `None` when not inside it.
    fn first_below(self, previous: u64, current: u64, below: u64) -> Option<u64> {
        let room = below.checked_sub(current).filter(|&room| room > 0)?;
        let Some(excess) = previous.checked_sub(room) else { return Some(0) };
        // previous · (period − elapsed) < room · period  ⇔  elapsed > excess · period / previous
        let elapsed = u128::from(excess) * u128::from(self.period) / u128::from(previous) + 1;
        u64::try_from(elapsed).ok().filter(|&elapsed| elapsed < self.period)
    }

    /// The time until leases that outlast this window no longer affect the estimate. Zero if there are none.
    fn until_leases_stop_counting(self, view: View, at: Stamp, out: Outstanding<'_>) -> Nanos {
        let next = at.after(Nanos(self.period - view.elapsed));
        let Some(last) = out.last_expiry().filter(|&last| last >= next) else { return Nanos::ZERO };
        let over = (last.0 / self.period).saturating_add(2).saturating_mul(self.period);
        Stamp(over).since(at)
    }

    /// Time until neither count contributes to the estimate.
    fn until_fresh(self, view: View) -> Nanos {
        let to_next = self.period - view.elapsed;
        match (view.state.previous, view.state.current) {
            (0, 0) => Nanos::ZERO,
            (_, 0) => Nanos(to_next),
            (_, _) => Nanos(to_next.saturating_add(self.period)),
        }
    }
}

impl View {
    fn with(mut self, units: u64) -> Self {
        self.state.current = self.state.current.saturating_add(units);
        self
    }
}

impl AlgorithmOps for Counter {
    type State = CounterState;

    fn cap(&self) -> u64 {
        self.n
    }

    fn decide(&self, state: &CounterState, at: Stamp, wanted: TokenRange, out: Outstanding<'_>) -> Decision {
        let view = self.view_with_leases(state, at, out.units());
        let at = at.max(Stamp(state.window.saturating_mul(self.period)));
        let left = self.left(self.used(view));
        let grant = wanted.grant(left);
        let after = view.with(grant.units);
        let remaining = left - grant.units;
        let next_unit_after = match (remaining, self.n) {
            (0, 0) => Nanos::MAX,
            (0, _) => self.until_fits(after, 1).max(self.until_leases_stop_counting(view, at, out)),
            (_, _) => Nanos::ZERO,
        };
        let wait = || self.until_fits(view, wanted.least).max(self.until_leases_stop_counting(view, at, out));
        Decision {
            allowed: grant.allowed,
            granted: grant.units,
            remaining,
            retry_after: grant.retry_after_if_denied(self.n, || RetryAfter::In(wait())),
            reset_after: self.until_fresh(after).max(self.until_leases_stop_counting(view, at, out)),
            next_unit_after,
            wait: None,
        }
    }

    fn charge(&self, state: &mut CounterState, at: Stamp, cost: u64) {
        *state = self.view(state, at).with(cost).state;
    }

    /// Lowers the count of the window that was charged, while it still contributes to the estimate.
    fn refund(&self, state: &mut CounterState, at: Stamp, cost: u64, charged_at: Stamp, out: u64) -> u64 {
        let mut now = self.view_with_leases(state, at, out).state;
        let (count, kept) = match now.window.checked_sub(charged_at.0 / self.period) {
            Some(0) => (&mut now.current, out),
            Some(1) => (&mut now.previous, 0),
            Some(_) | None => return 0,
        };
        let credit = cost.min(*count - kept);
        *count -= credit;
        *state = now;
        credit
    }

    /// Removes usage, newest first. Unlike a refund, it ignores when that was charged.
    fn credit(&self, state: &mut CounterState, at: Stamp, units: u64, out: u64) {
        *state = self.view_with_leases(state, at, out).state;
        let of_current = units.min(state.current - out);
        state.current -= of_current;
        state.previous = state.previous.saturating_sub(units - of_current);
    }

    /// The rest of the window.
    fn lease_lifetime_max(&self, at: Stamp) -> Option<Nanos> {
        Some(Nanos(self.period - 1 - at.0 % self.period))
    }

    fn advance(&self, state: &mut CounterState, at: Stamp, out: u64) {
        *state = self.view_with_leases(state, at, out).state;
    }

    fn usage_and_timestamp(&self, state: &CounterState, at: Stamp, out: u64) -> (u64, Stamp) {
        let view = self.view_with_leases(state, at, out);
        let units = div_ceil(self.weighted(view), self.period).saturating_add(view.state.current);
        (units, at.max(Stamp(state.window.saturating_mul(self.period))))
    }

    fn usage(&self, state: &CounterState, at: Stamp, out: u64) -> u64 {
        u64::try_from(self.used(self.view_with_leases(state, at, out))).unwrap_or(u64::MAX)
    }

    fn state_with_usage(&self, units: u64, at: Stamp, _out: u64) -> CounterState {
        CounterState { window: at.0 / self.period, previous: 0, current: units }
    }

    fn fresh_at(&self, state: &CounterState) -> Stamp {
        let start = Stamp(state.window.saturating_mul(self.period));
        match (state.previous, state.current) {
            (0, 0) => Stamp::ZERO,
            (_, 0) => start.after(Nanos(self.period)),
            (_, _) => start.after(Nanos(self.period)).after(Nanos(self.period)),
        }
    }
}
