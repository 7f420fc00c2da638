//! When a charge is committed: before its answer, or in the background.
//!
//! A leader may admit a few units of each counter before they are in the log. After a crash its
//! successor does not know which counters those were, so it charges that many to all of them. That
//! *allowance* is therefore small, and smaller still for a *long limit*: a slow bucket or long
//! window, which recovers slowly.

use leasehold_model::Nanos;

use crate::{Algorithm, Limit, Operation};

/// A crash costs a counter at most one part in this many of its capacity.
const CAPACITY_DIVISOR: u64 = 10;
/// A crash costs a counter at most what it refills in this time.
const REFILL_MAX: Nanos = Nanos::from_secs(3);
/// A limit of fewer than [`CAPACITY_DIVISOR`] tokens risks one if it recovers it in this time, about that of an election.
const SMALL_RECOVERY_MAX: Nanos = Nanos::from_secs(1);
/// The largest allowance. Busier counters are served from leases.
const UNITS_MAX: u64 = 1_000;
/// A window keeps a loss until it ends, so longer ones have the allowance of a long limit.
const WINDOW_MAX: Nanos = Nanos::from_secs(60);
/// Deciding from memory copies a counter's state, which for a sliding log grows with its limit.
const LOG_UNITS_MAX: u64 = 1_000;
/// A crash costs a long limit at most one part in this many of its size, or of its rate if its burst is small.
const LONG_DIVISOR: u64 = 1_000;
/// This allowance of a long limit serves any key that is too quiet for a lease, at a cost of 1.
const LONG_UNITS: u64 = 5;
/// Beyond that it is one part in this many, because a very large limit often has large costs.
const LARGE_DIVISOR: u64 = 20_000;
/// Limits over more than a month always commit first.
const LONG_PERIOD_MAX: Nanos = Nanos::from_secs(31 * 86_400);

/// After this long, the units that a crash cost have left every counter. A sliding counter remembers two windows.
pub const UNCOMMITTED_LOSS_MAX: Nanos = Nanos(2 * WINDOW_MAX.0);

/// What a request's rule says about committing its charges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum CommitMode {
    /// This request commits first, but others on the same counter may not.
    #[default]
    Unspecified,
    /// This request may be answered before its charge is committed.
    WriteBehind,
    /// Every request on the counter commits first, so a crash costs it nothing.
    WriteThrough,
}

impl Limit {
    /// The units of one counter that a leader may have admitted and not yet committed.
    #[must_use]
    pub fn allowance(&self) -> u64 {
        let short = self.uncommitted_max();
        let commits_first = self.period() > LONG_PERIOD_MAX
            || self.commit_mode() == CommitMode::WriteThrough
            || self.is_strict()
            || self.region_share().is_some();
        if short > 0 || commits_first {
            return short;
        }
        // The `n` of a bucket can be far below its size: less a fallback reserve, 1,200 an hour are 3 in 10 s.
        let size = if self.refill_time(self.cap()) <= LONG_PERIOD_MAX { self.cap() } else { self.n() };
        let despite_small_burst = u64::from(self.n() >= LONG_DIVISOR && self.cap() >= CAPACITY_DIVISOR);
        let long = (size / LONG_DIVISOR)
            .min((size / LARGE_DIVISOR).clamp(LONG_UNITS, UNITS_MAX))
            .max(despite_small_burst);
        // A limit of one token would refuse every key after a crash.
        let small = |recovery| {
            u64::from((2..CAPACITY_DIVISOR).contains(&self.cap()) && recovery <= SMALL_RECOVERY_MAX)
        };
        match self.algorithm() {
            Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } => {
                long.max(small(self.refill_time(1)))
            }
            Algorithm::FixedWindow(_) | Algorithm::SlidingCounter => long.max(small(self.period())),
            Algorithm::SlidingLog => small(self.period()),
            Algorithm::Shaper { .. } => 0,
        }
    }

    /// Whether a check of `cost` units under this limit may be answered before it is committed.
    /// `Overdraw` is a post-paid check, and `Count` one that is charged even if refused.
    #[must_use]
    pub fn fits_allowance(&self, cost: u64) -> bool {
        self.commit_mode() == CommitMode::WriteBehind
            && matches!(self.operation(), Operation::Check | Operation::Overdraw | Operation::Count)
            && cost.max(1) <= self.allowance()
    }

    /// Whether it has a lockout and commits first: it has no allowance, or a crash's charge could last for months.
    #[must_use]
    pub fn has_exact_lockout(&self) -> bool {
        self.block_for().is_some()
            && (self.allowance() == 0 || self.refill_time(self.cap()) > LONG_PERIOD_MAX)
    }

    /// Whether it has a lockout and is small or slow to refill, so that the second charge of a resent check could start that.
    #[must_use]
    pub fn may_lock_out_on_resend(&self) -> bool {
        self.block_for().is_some()
            && (self.uncommitted_max() == 0 || self.crash_charge_duration() > UNCOMMITTED_LOSS_MAX)
    }

    /// How long a crash's charge is taken to last. A sliding counter remembers two windows. A bucket remembers until it is
    /// full, which only a caller that stays at its rate puts off for longer.
    #[must_use]
    pub fn crash_charge_duration(&self) -> Nanos {
        Nanos(2 * self.refill_time(self.cap()).clamp(WINDOW_MAX, LONG_PERIOD_MAX).0)
    }

    /// The [allowance](Self::allowance), if it is at most a tenth of the capacity, and a counter recovers from a crash's charge
    /// within [`UNCOMMITTED_LOSS_MAX`]. Otherwise 0. Replicas below feature level 10 know no other.
    #[must_use]
    pub fn uncommitted_max(&self) -> u64 {
        let is_short = match self.algorithm() {
            Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } => true,
            Algorithm::FixedWindow(_) | Algorithm::SlidingCounter => self.period() <= WINDOW_MAX,
            Algorithm::SlidingLog => self.period() <= WINDOW_MAX && self.n() <= LOG_UNITS_MAX,
            Algorithm::Shaper { .. } => false,
        };
        // Other regions would not learn what a crash has lost.
        if !is_short || self.commit_mode() == CommitMode::WriteThrough || self.is_strict() {
            return 0;
        }
        let refill = self.n().saturating_mul(REFILL_MAX.0) / self.nanos_per_n_tokens();
        refill.min(self.cap() / CAPACITY_DIVISOR).min(UNITS_MAX)
    }

    /// Whether a check [fits the allowance](Self::fits_allowance) and needs no request id, because charging a retry again does
    /// no lasting harm.
    #[must_use]
    pub fn writes_behind(&self, cost: u64) -> bool {
        self.commit_mode() == CommitMode::WriteBehind
            && (self.is_leasable() || (self.operation() == Operation::Count && self.block_for().is_none()))
            && cost.max(1) <= self.uncommitted_max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Share, Window};

    fn limit(algorithm: Algorithm, n: u64, secs: u64) -> Limit {
        Limit::new(algorithm, n, Nanos::from_secs(secs)).unwrap()
    }

    fn bucket(n: u64, secs: u64) -> Limit {
        limit(Algorithm::TokenBucket { burst: n }, n, secs)
    }

    #[test]
    fn the_allowance_is_small_and_zero_where_a_loss_would_last() {
        for (limit, expected) in [
            (bucket(100, 60), 5),
            (bucket(10, 1), 1),
            (bucket(1_000_000, 1), 1_000),
            (bucket(u64::MAX, 1), 1_000),
            (limit(Algorithm::TokenBucket { burst: 200 }, 6_000, 3_600), 5),
            (limit(Algorithm::FixedWindow(Window::Epoch), 100, 60), 5),
            (limit(Algorithm::SlidingLog, 100, 60), 5),
            (limit(Algorithm::SlidingCounter, 100, 60), 5),
            (bucket(5, 60), 0),
            (bucket(9, 1), 0),
            (bucket(1_000, 3_600), 0),
            (limit(Algorithm::FixedWindow(Window::Epoch), 1_000_000, 3_600), 0),
            (limit(Algorithm::SlidingLog, 1_001, 60), 0),
            (limit(Algorithm::Shaper { queue: 100 }, 100, 1), 0),
            (bucket(100, 60).with_commit_mode(CommitMode::WriteThrough), 0),
        ] {
            assert_eq!(limit.uncommitted_max(), expected, "{limit:?}");
        }
    }

    #[test]
    fn a_long_limit_risks_at_most_a_thousandth() {
        let window = |n, days: u64| limit(Algorithm::FixedWindow(Window::Epoch), n, days * 86_400);
        let limits = [
            bucket(999, 3_600),
            bucket(1_000, 3_600),
            window(2_500, 1),
            window(100_000, 31),
            window(100_000, 32),
            window(10_000_000, 1),
            window(1_000_000_000, 1),
        ];
        assert_eq!(limits.each_ref().map(Limit::allowance), [0, 1, 2, 5, 0, 500, 1_000]);
        assert_eq!(limits.map(|limit| limit.with_commit_mode(CommitMode::WriteThrough).allowance()), [0; 7]);
    }

    #[test]
    fn a_slow_bucket_keeps_an_allowance_with_a_small_burst_or_a_fallback_reserve() {
        let daily = |n, burst| limit(Algorithm::TokenBucket { burst }, n, 86_400);
        let limits =
            [daily(10_000, 100), daily(1_000, 10), daily(999, 100), daily(10_000, 9), daily(1, 5_000)];
        assert_eq!(limits.each_ref().map(Limit::allowance), [1, 1, 0, 0, 0]);
        for (n, secs) in [(1_200, 3_600), (1_300, 3_600), (5_000, 86_400), (100_000, 30 * 86_400)] {
            let owners = Share::without(100_000).scale(&bucket(n, secs)).unwrap();
            assert_eq!(owners.allowance(), bucket(n / 10 * 9, secs).allowance(), "{owners:?}");
            assert!(owners.allowance() > 0);
        }
    }

    #[test]
    fn a_small_limit_risks_one_token_if_that_returns_within_a_second() {
        for (limit, expected) in [
            (bucket(2, 1), 1),
            (bucket(9, 1), 1),
            (bucket(9, 9), 1),
            (limit(Algorithm::LeakyBucket { burst: 5 }, 1_000, 1), 1),
            (limit(Algorithm::FixedWindow(Window::Epoch), 5, 1), 1),
            (limit(Algorithm::SlidingLog, 5, 1), 1),
            (limit(Algorithm::SlidingCounter, 5, 1), 1),
            (bucket(1, 1), 0),
            (bucket(9, 10), 0),
            (limit(Algorithm::FixedWindow(Window::Epoch), 5, 2), 0),
            (limit(Algorithm::SlidingLog, 1_001, 1), 0),
            (limit(Algorithm::Shaper { queue: 5 }, 5, 1), 0),
            (bucket(5, 1).with_commit_mode(CommitMode::WriteThrough), 0),
        ] {
            assert_eq!((limit.allowance(), limit.uncommitted_max()), (expected, 0), "{limit:?}");
        }
    }

    #[test]
    fn only_plain_checks_within_the_allowance_write_behind() {
        let behind = bucket(100, 60).with_commit_mode(CommitMode::WriteBehind);
        assert!(behind.writes_behind(5) && !behind.writes_behind(6));
        assert!(!bucket(100, 60).writes_behind(1));
        assert!(!behind.clone().with_operation(Operation::Report).writes_behind(1));
        assert!(!behind.with_block_for(Nanos(1)).writes_behind(1));
    }
}
