//! Sliding log: every admitted cost of the last period, so the limit holds in every span of one period, exactly.
//!
//! Invariant: timestamps ascend, no entry is empty, and there are never more entries than tokens admitted in a period. An
//! entry expires when it is exactly one period old. A charge drops expired entries. A read only skips them, and scans
//! further if it has to compute a retry time.
//!
//! Tokens outstanding on leases (`out`) are counted separately: entries + out ≤ n. They enter the log when they are
//! reported as spent, or when their lease expires.

use leasehold_model::{Nanos, Stamp};

use super::{AlgorithmOps, TokenRange};
use crate::{Decision, LogState, Outstanding, RetryAfter};

/// A log's period is divided into this many slots. Charges in the same slot may be merged.
const SLOTS: u64 = 16;

/// How a sliding log in debt bounds its entries. The newest n fill the limit by themselves, so merging an older one into the next
/// delays no admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebtMerge {
    /// Only within a sixteenth of the period, which takes up to 16 more entries. A log of one token, such as a reservation's
    /// hold, always has one entry.
    WithinSlot,
    /// Always the oldest, as replicas below feature level 10 do. Under steady reports its tokens never expire.
    Oldest,
}

/// The parameters of a sliding log.
#[derive(Clone, Copy)]
pub(super) struct Log {
    pub(super) n: u64,
    pub(super) period: Nanos,
}

impl Log {
    fn expired(self, entry: Stamp, at: Stamp) -> bool {
        at.since(entry) >= self.period
    }

    pub(super) fn is_same_slot(self, earlier: Stamp, later: Stamp) -> bool {
        let slot = self.period.0.div_ceil(SLOTS);
        earlier.0 / slot == later.0 / slot
    }

    pub(super) fn charge_and_merge(self, state: &mut LogState, at: Stamp, cost: u64, merge: DebtMerge) {
        self.charge(state, at, cost);
        let entries = state.entries();
        let excess = entries.len().saturating_sub(usize::try_from(self.n.max(1)).unwrap_or(usize::MAX));
        let may_merge = |&index: &usize| {
            merge == DebtMerge::Oldest
                || self.n <= 1
                || self.is_same_slot(entries[index].0, entries[index + 1].0)
        };
        if let Some(index) = (0..excess).find(may_merge) {
            state.merge_into_next(index);
        }
    }

    /// Entries that still count at `at`, oldest first.
    fn live(self, state: &LogState, at: Stamp) -> impl Iterator<Item = (Stamp, u64)> {
        state.entries().iter().copied().skip_while(move |&(entry, _)| self.expired(entry, at))
    }

    /// Units that still count. Wider than a count, because a changed period may bring more than n together.
    fn used(self, state: &LogState, at: Stamp) -> u128 {
        match state.entries().back() {
            Some(&(youngest, _)) if !self.expired(youngest, at) => {
                let left = state.entries().iter().take_while(|&&(entry, _)| self.expired(entry, at));
                state.sum() - left.map(|&(_, units)| u128::from(units)).sum::<u128>()
            }
            Some(_) | None => 0,
        }
    }

    fn fits(self, used: u128, cost: u64) -> bool {
        used + u128::from(cost) <= u128::from(self.n)
    }

    /// The time until `cost` (at most n) fits. `used` includes the entries in `state`, the tokens `taken` just now, and the
    /// outstanding tokens, which enter the log as their leases expire.
    fn until_fits(
        self,
        state: &LogState,
        at: Stamp,
        used: u128,
        cost: u64,
        (taken, out): (u64, Outstanding<'_>),
    ) -> Nanos {
        if self.fits(used, cost) {
            return Nanos::ZERO;
        }
        let leases_by_expiry = out.due();
        let entering = leases_by_expiry.iter().map(|lease| (lease.at.max(at), lease.units));
        let mut left = used;
        for (entry, units) in self.live(state, at).chain([(at, taken)]).chain(entering) {
            left = left.saturating_sub(u128::from(units));
            if self.fits(left, cost) {
                return self.until_expiry(entry, at);
            }
        }
        self.period
    }

    /// The time until a current or future entry expires.
    fn until_expiry(self, entry: Stamp, at: Stamp) -> Nanos {
        Nanos(self.period.0.saturating_sub(at.since(entry).0).saturating_add(entry.since(at).0))
    }

    /// The effective timestamp, which is never before the newest entry.
    fn now(state: &LogState, at: Stamp) -> Stamp {
        state.entries().back().map_or(at, |&(youngest, _)| youngest.max(at))
    }
}

impl AlgorithmOps for Log {
    type State = LogState;

    fn cap(&self) -> u64 {
        self.n
    }

    fn decide(&self, state: &LogState, at: Stamp, wanted: TokenRange, out: Outstanding<'_>) -> Decision {
        let at = Self::now(state, at);
        let used = self.used(state, at) + u128::from(out.units());
        let left = u64::try_from(u128::from(self.n).saturating_sub(used)).unwrap_or(u64::MAX);
        let grant = wanted.grant(left);
        let remaining = left - grant.units;
        let used_after = used + u128::from(grant.units);
        let next_unit_after = match (remaining, self.n) {
            (0, 0) => Nanos::MAX,
            (0, _) => self.until_fits(state, at, used_after, 1, (grant.units, out)),
            (_, _) => Nanos::ZERO,
        };
        let last_entry = match state.entries().back() {
            _ if grant.units > 0 => Some(at),
            Some(&(youngest, _)) if !self.expired(youngest, at) => Some(youngest),
            Some(_) | None => None,
        };
        Decision {
            allowed: grant.allowed,
            granted: grant.units,
            remaining,
            retry_after: grant.retry_after_if_denied(self.n, || {
                RetryAfter::In(self.until_fits(state, at, used, wanted.least, (0, out)))
            }),
            reset_after: out
                .last_expiry()
                .or(last_entry)
                .map_or(Nanos::ZERO, |last| self.until_expiry(last, at)),
            next_unit_after,
            wait: None,
        }
    }

    fn charge(&self, state: &mut LogState, at: Stamp, cost: u64) {
        let at = Self::now(state, at);
        while state.entries().front().is_some_and(|&(oldest, _)| self.expired(oldest, at)) {
            state.drop_oldest();
        }
        state.add(at, cost);
    }

    /// Takes the units out of the entry that holds them, while it still counts.
    fn refund(&self, state: &mut LogState, at: Stamp, cost: u64, charged_at: Stamp, _out: u64) -> u64 {
        let at = Self::now(state, at);
        match state.entries().binary_search_by_key(&charged_at, |&(entry, _)| entry) {
            Ok(index) if !self.expired(charged_at, at) => state.take(index, cost),
            Ok(_) | Err(_) => 0,
        }
    }

    fn charge_into_debt(&self, state: &mut LogState, at: Stamp, cost: u64) {
        self.charge_and_merge(state, at, cost, DebtMerge::WithinSlot);
    }

    fn credit(&self, state: &mut LogState, _at: Stamp, mut units: u64, _out: u64) {
        while units > 0
            && let Some(newest) = state.entries().len().checked_sub(1)
        {
            units -= state.take(newest, units);
        }
    }

    fn usage_and_timestamp(&self, state: &LogState, at: Stamp, out: u64) -> (u64, Stamp) {
        let at = Self::now(state, at);
        (u64::try_from(self.used(state, at) + u128::from(out)).unwrap_or(u64::MAX), at)
    }

    fn state_with_usage(&self, units: u64, at: Stamp, out: u64) -> LogState {
        let entered = units.saturating_sub(out);
        (entered > 0).then_some((at, entered)).into_iter().collect()
    }

    /// A log need not be advanced in time, because its entries have timestamps.
    fn advance(&self, _state: &mut LogState, _at: Stamp, _out: u64) {}

    fn lease(&self, _state: &mut LogState, _at: Stamp, _units: u64) {}

    fn spent(&self, state: &mut LogState, at: Stamp, units: u64, _out: u64) {
        self.charge(state, at, units);
    }

    fn returned(&self, _state: &mut LogState, _at: Stamp, _units: u64, _granted_at: Stamp, _out: u64) {}

    fn fresh_at(&self, state: &LogState) -> Stamp {
        state.entries().back().map_or(Stamp::ZERO, |&(youngest, _)| youngest.after(self.period))
    }
}
