//! Fixed window: a count that starts anew where the next window begins.
//!
//! Invariant: a state's `start` lies in the window that it counts, so it identifies that window. A lease is charged to its
//! window and expires in it. One granted before the limit changed may last longer, and its outstanding tokens (`out`) count
//! in every window in which they can be spent.

use leasehold_model::{Nanos, Stamp};

use super::{AlgorithmOps, TokenRange, calendar};
use crate::{Decision, Outstanding, RetryAfter, Window, WindowState};

/// The parameters of a fixed window limit.
#[derive(Clone, Copy)]
pub(super) struct Windows<'l> {
    pub(super) window: &'l Window,
    pub(super) period: u64,
    pub(super) n: u64,
    /// The day on which a monthly window starts, if not the first.
    pub(super) billing_day: Option<u8>,
}

/// The window around a timestamp. Its end is a duration, because it may be past the largest timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) start: Stamp,
    /// The time until the next window. Never zero.
    pub(super) until_end: Nanos,
}

impl Windows<'_> {
    pub(super) fn bounds(&self, at: Stamp) -> Bounds {
        match self.window {
            Window::Epoch => {
                let elapsed = at.0 % self.period;
                Bounds { start: Stamp(at.0 - elapsed), until_end: Nanos(self.period - elapsed) }
            }
            Window::Calendar { unit, zone } => calendar::cached_bounds(*unit, zone, self.billing_day, at),
        }
    }

    /// Units counted in the window of `at`, and its bounds there.
    fn used(&self, state: &WindowState, at: Stamp, out: u64) -> (u64, Bounds) {
        let bounds = self.bounds(at.max(state.start));
        let count = if bounds.start == state.start { state.count } else { 0 };
        (count.max(out), bounds)
    }

    /// The time until the first window in which `cost` (at most n) fits, given the tokens outstanding at its start.
    fn until_fits(&self, at: Stamp, bounds: Bounds, cost: u64, out: Outstanding<'_>) -> Nanos {
        let mut next = at.after(bounds.until_end);
        if out.units_at(next) <= self.n - cost {
            return bounds.until_end;
        }
        let leases_by_expiry = out.due();
        let expiries = leases_by_expiry.iter().map(|lease| lease.at);
        for expiry in expiries.filter(|&expiry| expiry >= at.after(bounds.until_end)) {
            if expiry < next {
                continue;
            }
            next = expiry.after(self.bounds(expiry).until_end);
            if out.units_at(next) <= self.n - cost {
                break;
            }
        }
        next.since(at)
    }

    /// The time until a window without usage or outstanding tokens.
    fn until_fresh(&self, at: Stamp, bounds: Bounds, out: Outstanding<'_>) -> Nanos {
        match out.last_expiry().filter(|&last| last >= at.after(bounds.until_end)) {
            Some(last) => last.after(self.bounds(last).until_end).since(at),
            None => bounds.until_end,
        }
    }

    /// Converts a state from the `old` windows. If the old and new window overlap, the whole count is kept, because its
    /// distribution is unknown.
    pub(super) fn carry_over(&self, old: &Self, state: &mut WindowState, at: Stamp) {
        if self.period == old.period && self.window == old.window && self.billing_day == old.billing_day {
            return;
        }
        let start = self.bounds(at.max(state.start)).start;
        let overlaps = old.bounds(state.start).until_end > start.since(state.start);
        *state = WindowState { start, count: if overlaps { state.count } else { 0 } };
    }
}

impl AlgorithmOps for Windows<'_> {
    type State = WindowState;

    fn cap(&self) -> u64 {
        self.n
    }

    fn decide(&self, state: &WindowState, at: Stamp, wanted: TokenRange, out: Outstanding<'_>) -> Decision {
        let (used, bounds) = self.used(state, at, out.units());
        let at = at.max(state.start);
        let left = self.n.saturating_sub(used);
        let grant = wanted.grant(left);
        let remaining = left - grant.units;
        let next_unit_after = match (remaining, self.n) {
            (0, 0) => Nanos::MAX,
            (0, _) => self.until_fits(at, bounds, 1, out),
            (_, _) => Nanos::ZERO,
        };
        Decision {
            allowed: grant.allowed,
            granted: grant.units,
            remaining,
            retry_after: grant.retry_after_if_denied(self.n, || {
                RetryAfter::In(self.until_fits(at, bounds, wanted.least, out))
            }),
            reset_after: match used == 0 && grant.units == 0 {
                true => Nanos::ZERO,
                false => self.until_fresh(at, bounds, out),
            },
            next_unit_after,
            wait: None,
        }
    }

    fn charge(&self, state: &mut WindowState, at: Stamp, cost: u64) {
        let (used, bounds) = self.used(state, at, 0);
        *state = WindowState { start: bounds.start, count: used.saturating_add(cost) };
    }

    /// Credits the window that was charged, while it is the one being counted.
    fn refund(&self, state: &mut WindowState, at: Stamp, cost: u64, charged_at: Stamp, out: u64) -> u64 {
        let (used, bounds) = self.used(state, at, out);
        if self.bounds(charged_at).start != bounds.start {
            return 0;
        }
        let credit = cost.min(used - out);
        *state = WindowState { start: bounds.start, count: used - credit };
        credit
    }

    fn usage_and_timestamp(&self, state: &WindowState, at: Stamp, out: u64) -> (u64, Stamp) {
        (self.used(state, at, out).0, at.max(state.start))
    }

    /// The rest of the window.
    fn lease_lifetime_max(&self, at: Stamp) -> Option<Nanos> {
        Some(Nanos(self.bounds(at).until_end.0 - 1))
    }

    fn advance(&self, state: &mut WindowState, at: Stamp, out: u64) {
        let (count, bounds) = self.used(state, at, out);
        *state = WindowState { start: bounds.start, count };
    }

    fn state_with_usage(&self, units: u64, at: Stamp, _out: u64) -> WindowState {
        match units {
            0 => WindowState::default(),
            _ => WindowState { start: self.bounds(at).start, count: units },
        }
    }

    fn fresh_at(&self, state: &WindowState) -> Stamp {
        match state.count {
            0 => Stamp::ZERO,
            _ => state.start.after(self.bounds(state.start).until_end),
        }
    }
}
