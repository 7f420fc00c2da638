//! Tokens that a small [share](crate::RegionShare) has paid for and has no room to hold.
//!
//! A share of one or two tokens is often full. It then wastes its refill, and part of each
//! transfer. Both put the sum of all shares' usage above that of an *exact bucket*, one undivided
//! counter for the whole limit. That gap cannot shrink while the exact bucket has usage, because it
//! refills at least as fast as all shares together. The gap can therefore be credited against later
//! usage.
//!
//! Invariant: a surplus is at most its share's part of that gap. It drains at the whole limit's rate whenever the exact
//! bucket may be full.

use leasehold_model::planted::shares::{self as planted, Bug};
use leasehold_model::{Nanos, Stamp};

use super::movable::credit_operation;
use super::parts::Rate;
use super::{Kind, TransferableUsage};
use crate::{Limit, Operation};

/// Larger shares waste less than 3 % without a surplus. These never write behind, so the log shows all their usage.
const SHARE_MAX: u64 = 3;
/// The units that a surplus holds. More is wasted.
const UNITS_MAX: u64 = 3;
/// Less than one part in this many of a unit is not worth a log entry.
const CREDIT_MIN_DIVISOR: u128 = 64;

/// The credit that a small share has saved for later usage. Amounts are in *parts*, exact fractions of a token.
#[derive(Clone, Copy, Debug)]
pub struct Surplus {
    rate: Rate,
    regions: u8,
    amount: u128,
    /// The share's usage. `None`: unknown, or tokens are leased.
    used: Option<u128>,
    /// The usage of an exact bucket that counts only what this share admitted.
    exact_used: u128,
    /// Since when the exact bucket has continuously had usage.
    busy_since: Stamp,
    admitted_at: Stamp,
    at: Stamp,
}

impl Limit {
    /// An empty surplus, if this is a small share of a bucket.
    #[must_use]
    pub fn surplus(&self, at: Stamp) -> Option<Surplus> {
        let share = self.region_share().filter(|_| self.cap() <= SHARE_MAX)?;
        let Kind::Bucket(bucket) = self.kind() else { return None };
        let (rate, regions) = (bucket.rate, share.regions());
        Some(Surplus {
            rate,
            regions,
            amount: 0,
            used: None,
            exact_used: 0,
            busy_since: at,
            admitted_at: Stamp::ZERO,
            at,
        })
    }
}

impl Surplus {
    /// Notes the share's usage at `at`, and the units that it admitted then. Call it for every change of that usage, in
    /// the order of the log. `usage` is `None` while tokens are leased.
    pub fn observe(&mut self, at: Stamp, usage: Option<TransferableUsage>, admitted: u64) {
        self.advance(at);
        self.used = usage.map(|usage| usage.left(self.rate, at));
        // A retry with the same timestamp repeats the grant of its original.
        if admitted > 0 && at > self.admitted_at {
            // The surplus may have advanced past `at`, so subtract the refill since then.
            self.exact_used +=
                self.rate.parts(admitted).saturating_sub(self.exact_bucket_refill(self.at.since(at)));
            self.admitted_at = at;
        }
    }

    /// Forgets everything, for when admitted tokens are returned or the refill rate is in doubt.
    pub const fn clear(&mut self, at: Stamp) {
        *self = Self { amount: 0, used: None, exact_used: 0, busy_since: at, admitted_at: at, at, ..*self };
    }

    /// The whole tokens in the surplus.
    #[must_use]
    pub fn units(&self) -> u64 {
        self.rate.units_floor(self.amount)
    }

    /// Whether the share has usage that the surplus can offset.
    #[must_use]
    pub fn has_credit(&self) -> bool {
        self.used.is_some_and(|used| used.min(self.amount) > self.rate.parts(1) / CREDIT_MIN_DIVISOR)
    }

    /// The units that transfers must add so that the surplus offsets `usage` and has `reserve` units left. `None` if the
    /// share's usage is unknown, or the exact bucket may be full, which would drain what they add.
    #[must_use]
    pub fn shortfall(&self, usage: &TransferableUsage, reserve: u64, at: Stamp) -> Option<u64> {
        let wanted = usage.left(self.rate, at) + self.rate.parts(reserve);
        let is_busy = self.exact_used > self.exact_bucket_refill(at.since(self.at));
        (is_busy && self.used.is_some()).then(|| self.rate.units_ceil(wanted.saturating_sub(self.amount)))
    }

    /// Ends a transfer in which other shares took over `charged` units, at `since` or later. Returns the operation and cost
    /// that credit this share. `movable` is the usage that the transfer may still credit. Units beyond it join the
    /// surplus, which then offsets as much of the share's other usage as it can.
    pub fn take(
        &mut self,
        movable: &mut TransferableUsage,
        at: Stamp,
        charged: u64,
        since: Stamp,
    ) -> (Operation, u64) {
        self.advance(at);
        let direct = movable.take(self.rate, at, self.rate.parts(charged));
        let lost = self.exact_bucket_refill(self.busy_since.since(since));
        self.amount += (self.rate.parts(charged) - direct).saturating_sub(lost);
        let extra = self.used.map_or(0, |used| used.saturating_sub(direct).min(self.amount));
        movable.take(self.rate, at, extra);
        self.amount -= extra;
        credit_operation(self.rate.n, self.rate.parts(1), direct + extra)
    }

    fn advance(&mut self, at: Stamp) {
        let elapsed = at.since(self.at);
        let (refill, exact_bucket_refill) = (self.rate.drain(elapsed), self.exact_bucket_refill(elapsed));
        let wasted = self.used.map_or(0, |used| refill.saturating_sub(used));
        // A full exact bucket discards its refill, so the surplus loses as much. The planted bug skips that loss.
        let lost = if planted::is(Bug::SurplusKept) {
            0
        } else {
            exact_bucket_refill.saturating_sub(self.exact_used)
        };
        self.amount = self.amount.saturating_add(wasted).saturating_sub(lost).min(self.rate.parts(UNITS_MAX));
        self.used = self.used.map(|used| used.saturating_sub(refill));
        self.exact_used = self.exact_used.saturating_sub(exact_bucket_refill);
        self.at = self.at.max(at);
        if self.exact_used == 0 {
            self.busy_since = self.at;
        }
    }

    /// What an exact bucket refills in this time: at the rule's rate, even if a refill lease has changed this share's.
    fn exact_bucket_refill(&self, time: Nanos) -> u128 {
        self.rate.at_configured_speed().drain(time).saturating_mul(self.regions.into())
    }
}
