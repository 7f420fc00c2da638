//! Settles and renews reservations, and sends the resulting charges and credits to the peers.
//!
//! A reservation is an ordinary charge plus a *hold*: a one-token sliding log beside the counter, charged by the same command.
//! Holds are therefore stored, replicated, bounded, rolled back and expired like any counter.
//!
//! Invariant: a settlement removes its hold, so it applies once. It credits only what the counter still has of its own charge.

use std::mem::discriminant;
use std::num::NonZeroU64;
use std::sync::Arc;

use leasehold_limit::{
    Algorithm, BucketState, CommitMode, Consistency, Decision, Limit, Operation, RegionCopy, State,
};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp};

use super::dated_credit::Usage;
use super::event::{Change, Charge};
use super::lowest_usage::rounded_refill;
use crate::{Demand, LimitSpec, Refund, RefundItem, Shard};

/// The lowest bits of a key's high half, which a hold shares with its counter.
const SHARED_BITS: u32 = 16;

/// The number that derives the [keys](hold_key) of one descriptor's holds, from a random `nonce`.
#[must_use]
pub fn hold_number(nonce: u64, descriptor: usize) -> NonZeroU64 {
    const LOWEST_BIT: NonZeroU64 = NonZeroU64::new(1 << SHARED_BITS).unwrap();
    LOWEST_BIT | ((nonce ^ ((descriptor as u64) << 1)) << SHARED_BITS)
}

/// The key of a hold on `counter`. It is on the same shard.
#[must_use]
pub const fn hold_key(counter: Key, hold: u64) -> Key {
    Key { high: counter.high ^ hold, low: counter.low }
}

impl Demand {
    /// Whether it is the hold of a shadow counter that has refused. Settling that would credit tokens that were never charged.
    pub(crate) fn holds_nothing<'a>(
        &self,
        limits: &[LimitSpec],
        earlier: impl Iterator<Item = (&'a Self, &'a Decision)>,
    ) -> bool {
        let is_hold = |demand: &Self| demand.operation(limits) == Operation::Hold;
        let mut counters = earlier.filter(|(other, _)| {
            other.key.low == self.key.low
                && (other.key.high ^ self.key.high).trailing_zeros() >= SHARED_BITS
                && !is_hold(other)
        });
        self.shadow && is_hold(self) && counters.all(|(_, decision)| decision.granted == 0)
    }
}

/// Whether a settling demand only states its counter's current limit.
fn is_current_limit(demand: &Demand, spec: &LimitSpec) -> bool {
    demand.ask.is_peek() && spec.version > RulesVersion(0)
}

impl LimitSpec {
    /// The limit of a hold that lasts `ttl`, on a counter under this limit.
    #[must_use]
    pub fn hold(&self, ttl: Nanos) -> Self {
        let log = self.side_log(1, ttl);
        Self { limit: log.limit.with_operation(Operation::Hold), ..log }
    }

    /// A sliding log that is stored wherever a counter under this limit is.
    pub(super) fn side_log(&self, n: u64, period: Nanos) -> Self {
        let log = Limit::new(Algorithm::SlidingLog, n, period.max(Nanos(1))).expect("the period is not zero");
        // Even beside a strict limit, each region decides on this log by what has reached it, without claims.
        let copy = self
            .limit
            .region_copy()
            .and_then(|copy| RegionCopy::new(copy.region(), copy.regions(), Consistency::Eventual));
        let limit =
            copy.into_iter().fold(log.with_commit_mode(CommitMode::WriteThrough), Limit::with_region_copy);
        Self { tenant: self.tenant, version: RulesVersion(0), since: Stamp::ZERO, limit }
    }
}

impl Shard {
    /// When the reservation that `spec` settles or renews was charged to `key`. `None` if that is no longer possible.
    pub(crate) fn reserved_at(&self, key: Key, spec: &LimitSpec, at: Stamp) -> Option<Stamp> {
        let operation = spec.limit.operation();
        let hold_key = hold_key(key, operation.hold()?);
        let hold = self.table.get(hold_key)?;
        let State::Log(log) = hold.state.get() else { return None };
        let &(charged_at, _) = log.entries().back()?;
        let is_open = at.since(charged_at) < self.limits.get(hold.limit).spec.limit.period()
            && log.entries().iter().map(|&(_, units)| units).sum::<u64>()
                > self.duplicate_holds(hold_key, at);
        let is_renewal = matches!(operation, Operation::Renew { .. });
        (is_open && (!is_renewal || self.still_counts(key, spec, charged_at, at))).then_some(charged_at)
    }

    /// Whether `refund` rolls back a reservation that is no longer as it was made.
    pub(crate) fn is_rollback_too_late(&self, refund: &Refund) -> bool {
        let [earlier @ .., RefundItem { key, cost: 0, charged_at }] = &refund.items[..] else { return false };
        let is_unchanged = self.table.get(*key).is_some_and(|hold| matches!(hold.state.get(), State::Log(log) if log.entries().iter().any(|(at, _)| at == charged_at)));
        self.replication.has_feature_level_10()
            && earlier.iter().any(|item| item.key == *key)
            && !is_unchanged
    }

    /// Applies a demand that settles or renews. Any other is ignored.
    ///
    /// Its limit is the reservation's. One of `all` demands may have the counter's current limit, and no tokens.
    pub(crate) fn apply_to_reservation(
        &mut self,
        limits: &[LimitSpec],
        demand: &Demand,
        all: &[Demand],
        at: Stamp,
    ) -> Option<()> {
        let spec = demand.spec(limits).filter(|spec| !is_current_limit(demand, spec))?;
        let (key, operation) = (demand.key, spec.limit.operation());
        let current = all.iter().filter(|other| other.key == key).find_map(|other| {
            other
                .spec(limits)
                .filter(|spec| spec.limit.operation() == operation && is_current_limit(other, spec))
        });
        let (hold, charged_at) = (hold_key(key, operation.hold()?), self.reserved_at(key, spec, at)?);
        let (spec, hold_spec) = (Arc::new(spec.clone()), self.stored_spec(hold)?);
        // Two regions may both have applied a retried reservation. A renewal leaves the duplicate to its rollback.
        let is_renewal = matches!(operation, Operation::Renew { .. });
        let units = self.credit(hold, &hold_spec, if is_renewal { 1 } else { u64::MAX }, at);
        self.export(hold, &hold_spec, at, Change::credit(units));
        if let Operation::Settle { cost, .. } = operation {
            if !self.is_leased(hold) {
                self.drop_counter(hold);
            }
            // `ask.min` is the reserved estimate, and `cost` the true one.
            let (estimate, unused) = (demand.ask.min, demand.ask.min.saturating_sub(cost));
            if cost > estimate {
                let spec = current.map_or_else(|| Arc::clone(&spec), |current| Arc::new(current.clone()));
                self.charge_and_export(key, &spec, Usage { at, units: cost - estimate }, at, at);
            } else if unused > 0 && self.still_counts(key, &spec, charged_at, at) {
                self.release(demand, (&spec, current), unused, charged_at, at);
            }
            if !self.was_reset_since(key, charged_at) {
                self.correct_lockouts(key, (estimate, cost), (&spec.limit, charged_at), at);
            }
        } else {
            self.release(demand, (&spec, None), 1, charged_at, at);
            self.charge_and_export(key, &spec, Usage { at, units: 1 }, at, at);
            self.charge_and_export(hold, &hold_spec, Usage { at, units: 1 }, at, at);
        }
        Some(())
    }

    /// Whether the counter may still have a charge that was made under `spec`.
    fn still_counts(&self, key: Key, spec: &LimitSpec, charged_at: Stamp, at: Stamp) -> bool {
        let Some(counter) = self.table.get(key) else { return false };
        let (then, now) = (&spec.limit, &self.limits.get(counter.limit).spec.limit);
        let has_windows = matches!(now.algorithm(), Algorithm::FixedWindow(_) | Algorithm::SlidingCounter);
        let expiry = |limit: &Limit| limit.charge_expiry(u64::MAX, charged_at);
        discriminant(&then.fresh()) == discriminant(counter.state.get())
            && (!has_windows || expiry(then) == expiry(now))
            && at < expiry(then).min(expiry(now))
            && !self.was_reset_since(key, charged_at)
    }

    pub(super) fn was_reset_since(&self, key: Key, since: Stamp) -> bool {
        self.replication.resets.get(&key).is_some_and(|resets| resets.total.at >= since)
    }

    /// Charges units even into debt, and exports them as spent at `since` or later.
    pub(super) fn charge_and_export(
        &mut self,
        key: Key,
        spec: &Arc<LimitSpec>,
        Usage { at: charged_at, units }: Usage,
        since: Stamp,
        at: Stamp,
    ) {
        self.change_counter(key, spec, at, |limit, state, out| {
            limit.record_past(state, at, units, charged_at, out.units())
        });
        self.export(key, spec, charged_at, Change::Charge { charge: Charge::new(units, 0, since) });
    }

    /// Credits the `unused` tokens of a reservation's charge, here and at the peers. A bucket gets no more than its
    /// [lowest usage](super::lowest_usage) since.
    fn release(
        &mut self,
        demand: &Demand,
        (spec, current): (&Arc<LimitSpec>, Option<&LimitSpec>),
        unused: u64,
        charged_at: Stamp,
        at: Stamp,
    ) {
        let (key, stored) = (demand.key, self.stored_spec(demand.key));
        let change = current.and_then(|current| Some((current, self.store_change(key, current, at)?)));
        let changed_at = change.map_or(at, |(_, changed_at)| changed_at.max(charged_at));
        let refill = |spec: &LimitSpec| spec.limit.refill_in(changed_at.since(charged_at));
        let Some(refilled) = refill(spec).max(stored.as_deref().and_then(refill)) else {
            let units = self.change_counter(key, spec, at, |limit, state, out| {
                limit.roll_back(state, at, unused, charged_at, out)
            });
            return self.export(key, spec, at, Change::Rollback { units, charged_at });
        };
        let since_change = change.and_then(|(current, _)| current.limit.refill_in(at.since(changed_at)));
        let refilled = refilled.saturating_add(since_change.unwrap_or(0));
        let limits = [Some(&**spec), stored.as_deref(), current];
        let (lowest, observed) = self.lowest_usage_since((demand, spec), limits, refilled, (charged_at, at));
        if lowest.min(observed) < unused {
            // The refill that stands in for the rest must stay, even if the rate has been lowered.
            self.change_counter(key, spec, at, |limit, state, out| {
                limit.charge_with_leases(state, at, 0, out.units())
            });
        }
        let unused = unused.min(lowest);
        // A lower burst has clipped the tokens between it and the former one. Those beyond are debt, which was not clipped.
        let burst =
            self.stored_spec(key).filter(|_| self.refundable_usage(key, spec, at) <= spec.limit.cap());
        let clipped = burst.map_or(0, |stored| {
            lowest.min(spec.limit.cap()).saturating_sub(stored.limit.cap().max(lowest - unused))
        });
        let units = self.credit(key, spec, observed.min(unused - clipped), at);
        self.observe_credit(key, spec, units, Some(charged_at), at);
        // The peers convert their copies too.
        let converted_to = change.map(|(current, _)| Arc::new(current.clone()));
        self.export(
            key,
            converted_to.as_ref().unwrap_or(spec),
            at,
            Change::Credit { units, reserved_at: Some(charged_at), made_after: Nanos::ZERO },
        );
    }

    /// A bucket's lowest usage since a reservation, and the bound that its observations give. `limits` are those that it may
    /// have had meanwhile, under which it has `refilled`.
    fn lowest_usage_since(
        &self,
        (&Demand { key, ask, .. }, spec): (&Demand, &LimitSpec),
        limits: [Option<&LimitSpec>; 3],
        refilled: u64,
        (charged_at, at): (Stamp, Stamp),
    ) -> (u64, u64) {
        // `ask.max` is the bucket's usage right after the reservation, and `ask.min` the estimate.
        let [own, unobserved] = [ask.min, ask.max.max(ask.min)].map(|usage| usage.saturating_sub(refilled));
        let limits = limits.into_iter().flatten().map(|spec| &spec.limit);
        let has_changed = limits.clone().any(|limit| !limit.has_same_parameters(&spec.limit))
            || self.table.get(key).is_some_and(|counter| self.limits.get(counter.limit).carried > charged_at);
        let observed = self.lowest_usage(key, at).map_or(unobserved, |mut lowest| {
            let refill_in = |span| {
                let fastest = limits.clone().map(|limit| rounded_refill(limit, span)).fold(0, u64::max);
                if has_changed && span <= at.since(charged_at) { fastest.min(refilled) } else { fastest }
            };
            lowest.observe(at, (self.unleased_usage(key, spec, at), 0), refill_in);
            lowest.since(charged_at, ask.min, refill_in).max(own)
        });
        // Observations under a changed limit may have missed some refill, or be clipped. They then only bound the credit.
        (if has_changed { unobserved } else { observed }, observed)
    }

    /// Converts a bucket that is stored under an earlier limit than `current`. Returns from when it has refilled under that one.
    fn store_change(&mut self, key: Key, current: &LimitSpec, at: Stamp) -> Option<Stamp> {
        let counter = self.table.get(key)?;
        let stored = &self.limits.get(counter.limit).spec;
        let &State::Bucket(BucketState { at: charged_at, .. }) = counter.state.get() else { return None };
        if stored.version >= current.version || stored.limit.has_same_parameters(&current.limit) {
            return None;
        }
        self.change_counter(key, current, at, |_, _, _| ());
        Some(current.since.max(charged_at).min(at))
    }
}

#[cfg(test)]
mod tests {
    use leasehold_limit::{TokenRequest, Window};
    use leasehold_model::{RequestId, TenantId};

    use super::*;
    use crate::{Acquire, Batch, Bounds, Command};

    #[test]
    fn of_a_settlement_and_a_rollback_only_the_first_credits() {
        let (key, at, hour) = (Key { high: 1, low: 0 }, Stamp(5), Nanos::from_secs(3_600));
        let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), 1_000, hour).unwrap();
        let spec = LimitSpec {
            tenant: TenantId(1),
            version: RulesVersion(1),
            since: Stamp::ZERO,
            limit: limit.clone(),
        };
        let settling =
            LimitSpec { limit: limit.with_operation(Operation::Settle { hold: 8, cost: 120 }), ..spec };
        let acquire = |demands: &[(Key, u32, u64)]| {
            let demands = demands.iter().map(|&(key, limit, cost)| Demand {
                key,
                limit,
                ask: TokenRequest::exactly(cost),
                shadow: false,
            });
            Command::Acquire(Acquire { demands: demands.collect(), ..Acquire::default() })
        };
        let items = [(key, 700), (hold_key(key, 8), 1), (hold_key(key, 8), 0)]
            .map(|(key, cost)| RefundItem { key, cost, charged_at: at });
        let (settle, rollback) = (
            acquire(&[(key, 2, 700)]),
            Command::Refund(Refund { id: RequestId { session: 1, seq: 0 }, items: items.into() }),
        );
        for (first, second, used) in [(&settle, &rollback, 320), (&rollback, &settle, 200)] {
            let commands = vec![
                acquire(&[(key, 0, 200)]),
                acquire(&[(key, 0, 700), (hold_key(key, 8), 1, 1)]),
                first.clone(),
                second.clone(),
            ];
            let mut shard = Shard::standalone(Bounds::default());
            shard.apply(
                &Batch {
                    limits: vec![spec.clone(), spec.hold(hour), settling.clone()],
                    commands,
                    ..Batch::default()
                },
                at,
            );
            assert_eq!(shard.refundable_usage(key, &spec, at), used);
        }
    }
}
