//! Refunds that arrive before their charge, which a sidecar has yet to report or another region has yet to send.
//!
//! Invariant: a pending credit offsets only usage that may have been spent before a refund: its own, or a later one that
//! may have credited its charge.

use std::cmp::Reverse;
use std::sync::Arc;

use leasehold_limit::{Operation, Outstanding, State, TokenRequest};
use leasehold_model::{Key, Nanos, Stamp};

use super::codec::codec;
use super::dated_credit::{Usage, charged_by, slides};
use super::event::{Change, Charge};
use crate::{LimitSpec, RefundItem, Shard};

/// How long a local refund waits for its charge: twice the default lifetime of a lease.
const LOCAL_WAIT: Nanos = Nanos::from_secs(10);

/// The earliest spending time of a charge that undoes a credit. It is zero, so that any pending credit offsets it.
const UNDONE_CREDIT_SINCE: Stamp = Stamp::ZERO;

/// Counters with a pending credit. At the bound a refund credits only what has arrived.
const COUNTERS_MAX: usize = 64 << 10;

/// Pending credits of one counter. Beyond, they are merged into the latest.
const CREDITS_MAX: usize = 64;

/// Without units, it only records the date of a counter's latest refund.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingCredit {
    units: u64,
    /// The fraction of a token that a bucket was already credited, as the time that it takes to refill.
    fraction: Nanos,
    refunded_at: Stamp,
    until: Stamp,
    /// Peers learn of a local refund as it is credited. Another region's has been sent to all of them.
    is_local: bool,
}

codec!(PendingCredit { units, fraction, refunded_at, until, is_local });

impl Charge {
    pub(super) fn undoes_credit(self) -> bool {
        self.since == UNDONE_CREDIT_SINCE
    }
}

impl PendingCredit {
    pub(super) fn local(units: u64, at: Stamp) -> Self {
        Self { units, fraction: Nanos::ZERO, refunded_at: at, until: at.after(LOCAL_WAIT), is_local: true }
    }

    /// The sender had the charge, so it will arrive unless it expires first.
    pub(super) fn remote(units: u64, at: Stamp, spec: &LimitSpec) -> Self {
        Self {
            units,
            fraction: Nanos::ZERO,
            refunded_at: at,
            until: spec.limit.charge_expiry(units, at),
            is_local: false,
        }
    }

    pub(super) fn has_expired(&self, at: Stamp) -> bool {
        self.until <= at
    }
}

impl Shard {
    /// Whether a refund or reset at `at` found less usage than it may credit.
    pub(crate) fn has_new_pending_credit(&self, key: Key, at: Stamp) -> bool {
        self.replication
            .pending_credits
            .get(&key)
            .is_some_and(|credits| credits.iter().any(|credit| credit.units > 0 && credit.refunded_at >= at))
    }

    /// The units that other regions have credited, and whose charges have not arrived.
    pub(super) fn pending_remote_credit(&self, key: Key, at: Stamp) -> u128 {
        let credits = self.replication.pending_credits.get(&key).into_iter().flatten();
        credits
            .filter(|credit| !credit.is_local && credit.fraction == Nanos::ZERO && !credit.has_expired(at))
            .map(|credit| u128::from(credit.units))
            .sum()
    }

    /// Keeps what is left of a refund that has `credited` some units already.
    pub(super) fn keep_pending_credit(
        &mut self,
        key: Key,
        credit: PendingCredit,
        mut credited: u64,
        at: Stamp,
    ) {
        let mut credits = self.replication.pending_credits.remove(&key).unwrap_or_default();
        credits.retain(|old| !old.has_expired(at));
        // This refund may have credited the charge that another region's earlier refund waits for. That much of the earlier
        // refund takes this one's date, so that it can offset this one's charge instead.
        for index in 0..credits.len() {
            let old = &mut credits[index];
            if !old.is_local && old.units.min(credited) > 0 && old.refunded_at < credit.refunded_at {
                let moved =
                    PendingCredit { units: old.units.min(credited), refunded_at: credit.refunded_at, ..*old };
                (old.units, credited) = (old.units - moved.units, credited - moved.units);
                credits.push(moved);
            }
        }
        credits.push(credit);
        self.store_credits(key, credits, at);
    }

    fn store_credits(&mut self, key: Key, mut credits: Vec<PendingCredit>, at: Stamp) {
        credits.retain(|credit| !credit.has_expired(at));
        let latest = credits.iter().copied().max_by_key(|credit| (credit.refunded_at, credit.units));
        credits.retain(|credit| credit.units > 0);
        if credits.len() > CREDITS_MAX {
            credits.retain(|credit| credit.fraction == Nanos::ZERO);
            credits.sort_by_key(|credit| (credit.is_local, Reverse(credit.refunded_at)));
            credits.dedup_by(|earlier, later| {
                let merges = earlier.is_local == later.is_local;
                later.units = later.units.saturating_add(if merges { earlier.units } else { 0 });
                merges
            });
        }
        credits.sort_by_key(|credit| credit.refunded_at);
        // Dates alone leave half of the room to credits that wait.
        if let Some(latest) = latest.filter(|latest| latest.units == 0)
            && self.replication.replicates(key)
            && self.replication.pending_credits.len() < COUNTERS_MAX / 2
        {
            credits.push(PendingCredit { until: latest.until.min(at.after(LOCAL_WAIT)), ..latest });
        }
        if !credits.is_empty() && self.replication.pending_credits.len() < COUNTERS_MAX {
            self.replication.pending_credits.insert(key, credits);
        }
    }

    /// Credits the usage that another region's refund or reset has `removed`, and keeps the rest for the charges that are
    /// still on their way. A refund was `made_after` that usage, and its own charge may be from any time in between.
    pub(super) fn import_credit(
        &mut self,
        key: Key,
        spec: &LimitSpec,
        removed: &[Usage],
        made_after: Nanos,
        at: Stamp,
    ) {
        let counts = |usage: &&Usage| !slides(&spec.limit) || at < spec.limit.charge_expiry(1, usage.at);
        let removed = removed.iter().filter(counts);
        let Some(newest) = removed.clone().map(|usage| usage.at).max() else { return };
        let units = removed.clone().fold(0_u64, |sum, usage| sum.saturating_add(usage.units));
        let is_refund = spec.limit.operation() == Operation::Refund;
        let fraction = self.fraction_cleared_by(key, spec, units, at).filter(|_| is_refund);
        let date = if self.has_dates(key, spec, at) { charged_by(&spec.limit, newest, at) } else { newest };
        let refunded_at = date.max(newest.after(made_after));
        // A later refund may have credited this one's charge. This one then has to offset that refund's charge instead.
        let known = self.replication.pending_credits.get(&key).into_iter().flatten();
        let latest = known
            .filter(|other| !other.has_expired(at))
            .fold(refunded_at, |latest, other| latest.max(other.refunded_at));
        let credited = removed
            .fold(0_u64, |sum, &usage| sum.saturating_add(self.credit_dated(key, spec, usage, latest, at)));
        let rest = if units == u64::MAX { 0 } else { units - credited };
        let refunded_at = if rest > 0 || fraction.is_some() { latest } else { refunded_at };
        let credit = PendingCredit { refunded_at, ..PendingCredit::remote(rest, date, spec) };
        self.keep_pending_credit(key, credit, credited, at);
        self.keep_rest_of_token(key, credit, fraction, at);
    }

    /// If a refund of `units` clears a bucket's usage, and its last token finds less than half a token to credit: the time
    /// that this fraction takes to refill. Rollbacks leave such fractions.
    pub(super) fn fraction_cleared_by(
        &self,
        key: Key,
        spec: &LimitSpec,
        units: u64,
        at: Stamp,
    ) -> Option<Nanos> {
        let (limit, mut state) = self.read_counter(key, spec, at);
        let out = self.ledger.outstanding(key, at).units();
        let charged = limit.charged(&state, at, out);
        if !matches!(state, State::Bucket(_)) || !(1..=units).contains(&charged) {
            return None;
        }
        let whole = out.saturating_add(charged - 1);
        limit.perform(Operation::Refund, &mut state, at, TokenRequest::exactly(whole), Outstanding::NONE);
        let fraction = limit.fresh_at(&state).since(at);
        (limit.refill_in(Nanos(fraction.0.saturating_mul(2))) == Some(0)).then_some(fraction)
    }

    /// Keeps the rest of a token of `refund` that has credited only `fraction`. The peers already know of the whole token.
    pub(super) fn keep_rest_of_token(
        &mut self,
        key: Key,
        refund: PendingCredit,
        fraction: Option<Nanos>,
        at: Stamp,
    ) {
        if let Some(fraction) = fraction {
            self.keep_pending_credit(
                key,
                PendingCredit { units: 1, fraction, is_local: false, ..refund },
                0,
                at,
            );
        }
    }

    /// Drops what is left of this region's refund at `refunded_at`, and returns its units.
    pub(super) fn cancel_pending_credit(&mut self, key: Key, refunded_at: Stamp) -> Option<u64> {
        let mut credits = self.replication.pending_credits.get_mut(&key)?.iter_mut();
        let credit = credits.find(|credit| credit.is_local && credit.refunded_at == refunded_at)?;
        Some(std::mem::take(&mut credit.units))
    }

    /// Charges usage again that two regions have both credited.
    pub(super) fn undo_credit(&mut self, key: Key, spec: &LimitSpec, credited: &[Usage], at: Stamp) {
        // The pending credits that it satisfies are exported under this limit, and must not pass for new refunds.
        let spec =
            &Arc::new(LimitSpec { limit: spec.limit.clone().with_operation(Operation::Check), ..*spec });
        for &usage in credited {
            let usage = if self.has_dates(key, spec, at) { usage } else { Usage { at, ..usage } };
            if usage.units > 0 && at < spec.limit.charge_expiry(usage.units, usage.at) {
                self.charge_and_export(key, spec, usage, UNDONE_CREDIT_SINCE, at);
                self.apply_pending_credits(key, spec, usage, UNDONE_CREDIT_SINCE, at);
            }
        }
    }

    /// Keeps the part of a rollback for which a refund has left no usage. Call it before the rollback.
    pub(super) fn defer_rollback(&mut self, item: &RefundItem, spec: &LimitSpec, at: Stamp) {
        let (limit, age) = (&spec.limit, at.since(item.charged_at));
        if limit.charge_expiry(item.cost, item.charged_at) > at && limit.refill_in(age).unwrap_or(0) == 0 {
            let units = item.cost.saturating_sub(self.refundable_usage(item.key, spec, at));
            let credit = PendingCredit::remote(units, at, spec);
            // A rollback never overtakes its charge, so its date alone is not worth keeping.
            let until = if units > 0 { credit.until } else { at };
            self.keep_pending_credit(item.key, PendingCredit { until, ..credit }, item.cost - units, at);
        }
    }

    /// Offsets usage that has just been charged, and was spent at `since` or later.
    pub(super) fn apply_pending_credits(
        &mut self,
        key: Key,
        spec: &Arc<LimitSpec>,
        Usage { at: charged_at, mut units }: Usage,
        since: Stamp,
        at: Stamp,
    ) {
        let mut credits = self.replication.pending_credits.remove(&key).unwrap_or_default();
        for credit in &mut credits {
            if units.min(credit.units) > 0 && !credit.has_expired(at) && since <= credit.refunded_at {
                let credited = if credit.fraction == Nanos::ZERO {
                    self.credit_dated(
                        key,
                        spec,
                        Usage { at: charged_at, units: units.min(credit.units) },
                        charged_at,
                        at,
                    )
                } else {
                    // A bucket deducts what it has refilled since the given time.
                    self.change_counter(key, spec, at, |limit, state, out| {
                        limit.refund_with_leases(state, at, 1, at.before(credit.fraction), out)
                    });
                    1
                };
                (units, credit.units) = (units - credited, credit.units - credited);
                if credit.is_local && credited > 0 {
                    let date =
                        if self.has_dates(key, spec, at) { charged_at.max(credit.refunded_at) } else { at };
                    self.export(key, spec, date, Change::credit(credited));
                }
            }
        }
        self.store_credits(key, credits, at);
    }

    /// Removes up to `units` of usage, and returns how many. A bucket keeps its timestamp, because its limit may have changed
    /// since, and the next check then refills it at the new rate.
    pub(super) fn credit(&mut self, key: Key, spec: &LimitSpec, units: u64, at: Stamp) -> u64 {
        self.change_counter(key, spec, at, |limit, state, out| {
            let credited = limit.charged(state, at, out.units()).min(units);
            let credited_at = if let State::Bucket(bucket) = state { bucket.at } else { at };
            limit.perform(Operation::Refund, state, credited_at, TokenRequest::exactly(credited), out);
            // A sliding log's usage can exceed the largest cost of one refund.
            if credited == u64::MAX {
                *state = limit.fresh_with_leases(at, out);
            }
            credited
        })
    }
}
