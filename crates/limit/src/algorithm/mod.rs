//! Dispatches a limit's operations to its algorithm. Each algorithm is a set of pure functions over
//! a counter's state.
//!
//! Invariant: every function is total, for any timestamp and cost. A timestamp before the state's own counts as the state's
//! own, so a clock that runs backwards cannot over-admit.
//!
//! `parts` computes with exact fractions of a token. Two types serve regional shares: [`TransferableUsage`] bounds what a
//! transfer may credit, and [`Surplus`] is credit that a small share saves for later usage.

mod bucket;
mod calendar;
mod counter;
mod history;
mod leases;
mod log;
mod movable;
mod parts;
mod perform;
mod queue;
mod surplus;
#[cfg(test)]
mod tests;
mod window;

use leasehold_model::{Nanos, Stamp};

use self::bucket::Bucket;
use self::counter::Counter;
pub use self::leases::ConversionCause;
pub use self::log::DebtMerge;
use self::log::Log;
pub use self::movable::TransferableUsage;
use self::parts::Rate;
use self::queue::Queue;
pub use self::surplus::Surplus;
use self::window::Windows;
use crate::{Algorithm, Decision, Limit, Outstanding, RetryAfter, State, TokenRequest};

/// The interface of an algorithm, documented on [`Limit`]'s methods of the same names. `out` is the tokens outstanding on
/// leases.
trait AlgorithmOps {
    type State;

    fn cap(&self) -> u64;
    fn decide(&self, state: &Self::State, at: Stamp, wanted: TokenRange, out: Outstanding<'_>) -> Decision;
    fn charge(&self, state: &mut Self::State, at: Stamp, cost: u64);
    fn acquire(&self, state: &mut Self::State, at: Stamp, wanted: TokenRange) -> Decision {
        let decision = self.decide(state, at, wanted, Outstanding::NONE);
        if decision.granted > 0 {
            self.charge(state, at, decision.granted);
        }
        decision
    }
    fn refund(&self, state: &mut Self::State, at: Stamp, cost: u64, charged_at: Stamp, out: u64) -> u64;
    /// Charges a cost that need not fit. The default suits algorithms whose charge is not clipped, and the shaper, which
    /// has no debt: it stops at a full queue.
    fn charge_into_debt(&self, state: &mut Self::State, at: Stamp, cost: u64) {
        self.charge(state, at, cost);
    }
    /// Removes up to `units` of usage, newest first, whenever they were charged.
    fn credit(&self, state: &mut Self::State, at: Stamp, units: u64, out: u64) {
        self.refund(state, at, units, at, out);
    }
    fn fresh_at(&self, state: &Self::State) -> Stamp;
    /// The usage including outstanding tokens, rounded up, and its effective timestamp. Used to switch algorithms.
    fn usage_and_timestamp(&self, state: &Self::State, at: Stamp, out: u64) -> (u64, Stamp);
    /// The usage including outstanding tokens, rounded as decisions round it.
    fn usage(&self, state: &Self::State, at: Stamp, out: u64) -> u64 {
        self.usage_and_timestamp(state, at, out).0
    }
    /// A state with this usage, including outstanding tokens. It is clipped if the algorithm cannot exceed its limit.
    fn state_with_usage(&self, units: u64, at: Stamp, out: u64) -> Self::State;

    fn lease_lifetime_max(&self, _at: Stamp) -> Option<Nanos> {
        None
    }
    /// Advances the state to `at`, given that `out` has not changed since it was last advanced.
    fn advance(&self, state: &mut Self::State, at: Stamp, out: u64);
    /// Leases tokens. The state must be advanced to `at`.
    fn lease(&self, state: &mut Self::State, at: Stamp, units: u64) {
        self.charge(state, at, units);
    }
    /// Marks leased tokens as spent, leaving `out` outstanding. The state must be advanced to `at`.
    fn spent(&self, _state: &mut Self::State, _at: Stamp, _units: u64, _out: u64) {}
    /// Takes back leased tokens, leaving `out` outstanding. The state must be advanced to `at`.
    fn returned(&self, state: &mut Self::State, at: Stamp, units: u64, granted_at: Stamp, out: u64) {
        self.refund(state, at, units, granted_at, out);
    }
}

/// A normalized [`TokenRequest`]: 1 ≤ least ≤ most.
#[derive(Clone, Copy)]
struct TokenRange {
    least: u64,
    most: u64,
    peek: bool,
}

/// What a [`TokenRange`] gets of the units that are left.
#[derive(Clone, Copy)]
struct Grant {
    allowed: bool,
    units: u64,
    least: u64,
}

impl TokenRange {
    fn of(ask: TokenRequest) -> Self {
        let least = if ask.is_peek() { 1 } else { ask.min.max(1) };
        Self { least, most: ask.max.max(least), peek: ask.is_peek() }
    }

    fn grant(self, left: u64) -> Grant {
        let allowed = left >= self.least;
        let units = if allowed && !self.peek { self.most.min(left) } else { 0 };
        Grant { allowed, units, least: self.least }
    }
}

impl Grant {
    /// Calls `wait` only if the minimum is denied now and could fit later.
    fn retry_after_if_denied(self, cap: u64, wait: impl FnOnce() -> RetryAfter) -> Option<RetryAfter> {
        if self.allowed {
            None
        } else if self.least > cap {
            Some(RetryAfter::Never)
        } else {
            Some(wait())
        }
    }
}

/// A limit's algorithm with its parameters.
enum Kind<'l> {
    Bucket(Bucket),
    Shaper(Queue),
    Window(Windows<'l>),
    Log(Log),
    SlidingCounter(Counter),
}

/// Runs `$body` with the algorithm of `$limit` and its own kind of state out of `$state`.
macro_rules! with_algorithm {
    ($limit:expr, $state:expr, |$algorithm:ident, $typed_state:ident| $body:expr) => {
        match ($limit.kind(), $state) {
            (Kind::Bucket($algorithm), State::Bucket($typed_state)) => $body,
            (Kind::Shaper($algorithm), State::Queue($typed_state)) => $body,
            (Kind::Window($algorithm), State::Window($typed_state)) => $body,
            (Kind::Log($algorithm), State::Log($typed_state)) => $body,
            (Kind::SlidingCounter($algorithm), State::Counter($typed_state)) => $body,
            _ => {
                unreachable!("a state belongs to its limit: whoever changes the limit carries the state over")
            }
        }
    };
}

use with_algorithm;

impl Limit {
    /// For a region's share, `region_part` scales the capacity down to that share.
    #[inline]
    fn kind(&self) -> Kind<'_> {
        let (n, period) = (self.n(), self.period().0);
        let rate = Rate { n, period: self.nanos_per_n_tokens(), refill: self.refill_rate() };
        match self.algorithm() {
            Algorithm::TokenBucket { burst } | Algorithm::LeakyBucket { burst } => {
                Kind::Bucket(Bucket { rate, burst: self.region_part(*burst) })
            }
            Algorithm::Shaper { queue } => Kind::Shaper(Queue { rate, queue: *queue }),
            Algorithm::FixedWindow(window) => Kind::Window(Windows {
                window,
                period,
                n: self.region_part(n),
                billing_day: self.billing_day(),
            }),
            Algorithm::SlidingLog => Kind::Log(Log { n, period: self.period() }),
            Algorithm::SlidingCounter => Kind::SlidingCounter(Counter { n, period }),
        }
    }

    /// The state of an unused counter.
    #[must_use]
    pub fn fresh(&self) -> State {
        self.state_with_usage(0, Stamp::ZERO, 0)
    }

    /// The largest cost that could ever be admitted.
    #[must_use]
    #[inline]
    pub fn cap(&self) -> u64 {
        match self.kind() {
            Kind::Bucket(bucket) => bucket.cap(),
            Kind::Shaper(queue) => queue.cap(),
            Kind::Window(windows) => windows.cap(),
            Kind::Log(log) => log.cap(),
            Kind::SlidingCounter(counter) => counter.cap(),
        }
    }

    /// How much of this usage counts against [`Self::cap`]. A shaper's first unit has left its queue.
    #[must_use]
    pub fn held(&self, used: u64) -> u64 {
        used.saturating_sub(matches!(self.kind(), Kind::Shaper(_)).into())
    }

    /// What `ask` would get at `at`; changes nothing. `state` must belong to this limit (see [`Limit::carry_over`]).
    ///
    /// # Panics
    /// When `state` is another algorithm's; the same holds for every method that takes one.
    #[must_use]
    pub fn decide(&self, state: &State, at: Stamp, ask: TokenRequest) -> Decision {
        self.decide_with_leases(state, at, ask, Outstanding::NONE)
    }

    /// Takes `cost` units that [`Limit::decide`] said fit at `at`.
    pub fn charge(&self, state: &mut State, at: Stamp, cost: u64) {
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.charge(typed_state, at, cost));
    }

    /// Decides and, when allowed, takes. A refusal and a peek change nothing.
    pub fn acquire(&self, state: &mut State, at: Stamp, ask: TokenRequest) -> Decision {
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.acquire(
            typed_state,
            at,
            TokenRange::of(ask)
        ))
    }

    /// Gives back units that were charged at `charged_at` and not spent; returns how many whole units came back.
    ///
    /// The counter never ends up with more than it would have without that charge, so a refund
    /// cannot over-admit: a window that ended credits nothing; a bucket credits what has not been
    /// refilled since; a shaper's slot stays empty. That holds for one limit: units charged before
    /// the last [`Limit::carry_over`] must not be refunded after it.
    pub fn refund(&self, state: &mut State, at: Stamp, cost: u64, charged_at: Stamp) -> u64 {
        self.refund_with_leases(state, at, cost, charged_at, Outstanding::NONE)
    }

    /// Converts `state` from the `old` limit to this one at `at`. Usage is kept, and clipped to the new capacity.
    ///
    /// A bucket or queue that held more than the new capacity becomes full, unless the bucket was in debt already. Windows
    /// and logs keep their counts, so raising a limit again frees nothing. If the window length or the algorithm changes,
    /// all usage that might still apply is counted.
    pub fn carry_over(&self, old: &Self, state: &mut State, at: Stamp) {
        self.carry_over_with_leases(old, state, at, Outstanding::NONE);
    }

    /// Whether [`Self::carry_over`] can keep usage that this limit would have forgotten by `at`, had it applied all along. Only a log
    /// knows when its usage arose.
    #[must_use]
    pub fn may_overcount_usage_of(&self, old: &Self, at: Stamp) -> bool {
        match (self.kind(), old.kind()) {
            (Kind::Log(_), Kind::Log(_)) => false,
            (Kind::Bucket(_), Kind::Bucket(_)) | (Kind::Shaper(_), Kind::Shaper(_)) => {
                self.fill_time() < old.fill_time()
            }
            (Kind::Window(windows), Kind::Window(old)) => windows.bounds(at).start > old.bounds(at).start,
            (Kind::SlidingCounter(counter), Kind::SlidingCounter(old)) => counter.period != old.period,
            (_, _) => true,
        }
    }

    /// The time from which `state` equals an unused one, and may be evicted. Saturates at the largest timestamp.
    #[must_use]
    pub fn fresh_at(&self, state: &State) -> Stamp {
        with_algorithm!(self, state, |algorithm, typed_state| algorithm.fresh_at(typed_state))
    }

    fn state_with_usage(&self, units: u64, at: Stamp, out: u64) -> State {
        match self.kind() {
            Kind::Bucket(bucket) => State::Bucket(bucket.state_with_usage(units, at, out)),
            Kind::Shaper(queue) => State::Queue(queue.state_with_usage(units, at, out)),
            Kind::Window(windows) => State::Window(windows.state_with_usage(units, at, out)),
            Kind::Log(log) => State::Log(log.state_with_usage(units, at, out)),
            Kind::SlidingCounter(counter) => State::Counter(counter.state_with_usage(units, at, out)),
        }
    }
}
