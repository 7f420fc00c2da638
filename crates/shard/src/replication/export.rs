//! Turns the effects of local commands into events for the shard's peers in other regions.
//!
//! Events are *staged* until their log entry is fully applied. A strict counter's *guard* records them too, to bound what
//! this region may admit before the others have them. A *pending credit* is a refund that waits for its charge to arrive.
//!
//! Of a charge's units, `had_to_fit` are those that were admitted only because the limit had room. Reported
//! usage, for example, is charged regardless.

use std::sync::Arc;

use leasehold_limit::Operation;
use leasehold_model::{Key, Nanos, RequestId, Stamp};

use super::credit::PendingCredit;
use super::dated_credit::{Usage, bounded, take_newest};
use super::event::{Change, Charge, Effect, Event};
use super::{is_pending, units_that_must_fit};
use crate::evaluate::Evaluation;
use crate::lockout::lockout_key;
use crate::{Acquire, Demand, LimitSpec, RefundItem, Shard};

/// A charge is merged with one of this many staged before it. That is enough for hot keys, which gain most.
const MERGE_LOOKBACK: usize = 8;

impl Shard {
    /// What an evaluated acquire will do to replicated or refunded counters. Call it before storing them.
    pub(crate) fn effects(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        evaluation: &Evaluation,
    ) -> Vec<Effect> {
        let mut effects = Vec::<Effect>::new();
        for (demand, decision) in acquire.demands.iter().zip(&evaluation.acquired.decisions) {
            let (key, cost, operation) = (demand.key, demand.ask.max, demand.operation(limits));
            let Some(spec) = demand.spec(limits) else { continue };
            let is_refund = operation == Operation::Refund;
            if !(self.is_exported(key, spec) || (is_refund && self.replication.has_feature_level_10())) {
                continue;
            }
            let mut effect = Effect {
                key,
                spec: Arc::new(spec.clone()),
                units: 0,
                had_to_fit: 0,
                uncredited_units: 0,
                credited: Vec::new(),
                fraction: None,
            };
            if is_refund {
                let earlier = effects.iter().filter(|earlier| earlier.key == key);
                let charged =
                    earlier.fold(self.refundable_usage(key, spec, evaluation.acquired.at), |sum, earlier| {
                        if earlier.is_refund() {
                            sum.saturating_sub(earlier.units)
                        } else {
                            sum.saturating_add(earlier.units)
                        }
                    });
                (effect.units, effect.uncredited_units) = (cost.min(charged), cost.saturating_sub(charged));
                if self.is_exported(key, spec) {
                    effect.credited = self.usage_credited_by(&effect, &effects, evaluation.acquired.at);
                }
                if effects.iter().all(|earlier| earlier.key != key) {
                    effect.fraction = self.fraction_cleared_by(key, spec, cost, evaluation.acquired.at);
                }
            } else if evaluation.touched.iter().any(|touched| touched.key == key)
                && !is_pending(limits, demand, decision)
            {
                effect.units = if operation.is_unconditional() { cost } else { decision.granted };
                let is_strict_post_paid = operation == Operation::Overdraw && spec.limit.is_strict();
                let before =
                    is_strict_post_paid.then(|| self.counter_at(key, spec, evaluation.acquired.at)).flatten();
                let post_paid_max = before.map_or(1, |(counter, _)| counter.left);
                effect.had_to_fit = units_that_must_fit(operation, decision.granted, post_paid_max);
            }
            effects.push(effect);
        }
        effects
    }

    /// The usage that `refund` removes after the `earlier` effects of its acquire.
    fn usage_credited_by(&self, refund: &Effect, earlier: &[Effect], at: Stamp) -> Vec<Usage> {
        // Its charge may be one that this region lacks, so the dates here say nothing about it.
        if refund.uncredited_units > 0 {
            return (refund.units > 0).then_some(Usage { at, units: refund.units }).into_iter().collect();
        }
        let mut usage = self.dated_usage(refund.key, &refund.spec, at);
        for effect in earlier.iter().filter(|effect| effect.key == refund.key && effect.units > 0) {
            if effect.is_refund() {
                take_newest(&mut usage, effect.units, at);
            } else {
                usage.push(Usage { at, units: effect.units });
            }
        }
        bounded(&take_newest(&mut usage, refund.units, at))
    }

    /// Exports the effects of a committed acquire, and its reply if a retry may arrive in another region.
    pub(crate) fn export_acquire(
        &mut self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        effects: Vec<Effect>,
        at: Stamp,
    ) {
        for effect @ Effect { key, spec, units, .. } in &effects {
            if !effect.is_refund() {
                self.export_charge(*key, spec, at, Charge::new(*units, effect.had_to_fit, at));
                continue;
            }
            for usage in &effect.credited {
                let credit =
                    Change::Credit { units: usage.units, reserved_at: None, made_after: at.since(usage.at) };
                self.export(*key, spec, usage.at, credit);
            }
            // Even a refund of nothing may have carried the counter over to new rules, and the peers must follow.
            if *units == 0
                && self
                    .table
                    .get(*key)
                    .is_some_and(|counter| self.limits.get(counter.limit).carried > Stamp::ZERO)
            {
                self.export(*key, spec, at, Change::credit(0));
            }
            self.observe_credit(*key, spec, *units, None, at);
            if self.is_exported(*key, spec) || self.is_leased(*key) {
                let rest = PendingCredit::local(effect.uncredited_units, at);
                self.keep_pending_credit(*key, rest, *units, at);
                self.keep_rest_of_token(*key, rest, effect.fraction, at);
            }
        }
        if let Some(Effect { key, spec, .. }) = effects.first().cloned()
            && may_retry_in_other_region(limits, acquire)
            && let Some(reply) = acquire.id.and_then(|id| self.cached_reply(id))
        {
            self.export(key, &spec, at, Change::Reply { reply: Arc::new(reply.clone()), effects });
        }
    }

    /// Exports units that were admitted outside an acquire: from a leader's memory, or with a lease request.
    pub(crate) fn export_admitted(&mut self, key: Key, spec: &LimitSpec, units: u64, at: Stamp) {
        if self.is_exported(key, spec) {
            self.export_charge(key, &Arc::new(spec.clone()), at, Charge::new(units, units, at));
        }
    }

    /// Exports units that a leader refused from memory, and that count all the same.
    pub(crate) fn export_refused(&mut self, key: Key, spec: &LimitSpec, units: u64, at: Stamp) {
        if self.is_exported(key, spec) {
            self.export_charge(key, &Arc::new(spec.clone()), at, Charge::new(units, 0, at));
        }
    }

    /// Exports leased units that were reported as spent, of leases granted at `since` or later.
    pub(crate) fn export_spent(&mut self, key: Key, spec: &LimitSpec, units: u64, since: Stamp, at: Stamp) {
        if units > 0 && (self.is_exported(key, spec) || self.replication.pending_credits.contains_key(&key)) {
            let spec = Arc::new(spec.clone());
            self.export(key, &spec, at, Change::Charge { charge: Charge::new(units, units, since) });
            self.apply_pending_credits(key, &spec, Usage { at, units }, since, at);
        }
    }

    /// Drops the leases of a counter that have ended, and exports their tokens as spent.
    pub(crate) fn drop_expired_leases(&mut self, key: Key, at: Stamp) {
        if self.replication.replicates(key) {
            // All its leases, in order of expiry.
            let leases = self.ledger.outstanding(key, Stamp::ZERO).due();
            let ended: Vec<_> = leases.iter().copied().take_while(|expiry| expiry.at <= at).collect();
            for expiry in ended {
                self.export_stored(
                    key,
                    expiry.at,
                    Change::Charge { charge: Charge::new(expiry.units, 0, expiry.at) },
                );
            }
        }
        self.ledger.drop_expired(key, at);
    }

    /// Call it before the counter is credited.
    pub(crate) fn export_rollback(&mut self, item: &RefundItem, at: Stamp) {
        if let Some(spec) = self.spec_if_replicated(item.key) {
            // If a refund has already removed some of the usage, that part of the rollback is kept for later.
            self.defer_rollback(item, &spec, at);
        }
        self.export_stored(item.key, at, Change::Rollback { units: item.cost, charged_at: item.charged_at });
    }

    /// Tells the peers that request `id` was rolled back, so that its cached reply no longer admits a retry.
    pub(crate) fn export_revocation(&mut self, id: RequestId, item: &RefundItem, at: Stamp) {
        if self.cached_reply(id).is_some() {
            self.export_stored(item.key, at, Change::Revoke { id, charged_at: item.charged_at });
        }
    }

    pub(crate) fn export_lockout(&mut self, key: Key, spec: &LimitSpec, shortfall: u64, at: Stamp) {
        self.export(key, &Arc::new(spec.clone()), at, Change::Lockout { shortfall });
    }

    pub(crate) fn export_lockout_correction(&mut self, key: Key, (before, after): (u64, u64), at: Stamp) {
        self.export_if_locked(key, at, Change::LockoutCorrection { before, after });
    }

    pub(crate) fn export_unlock(&mut self, key: Key, at: Stamp) {
        self.export_if_locked(key, at, Change::Lockout { shortfall: 0 });
    }

    pub(super) fn export_if_locked(&mut self, key: Key, at: Stamp, change: Change) {
        if let Some(spec) = self.spec_if_replicated(lockout_key(key)) {
            self.export(key, &spec, at, change);
        }
    }

    fn export_stored(&mut self, key: Key, at: Stamp, change: Change) {
        if let Some(spec) = self.spec_if_replicated(key) {
            self.export(key, &spec, at, change);
        }
    }

    pub(super) fn spec_if_replicated(&self, key: Key) -> Option<Arc<LimitSpec>> {
        self.replication.replicates(key).then(|| self.stored_spec(key))?
    }

    pub(super) fn stored_spec(&self, key: Key) -> Option<Arc<LimitSpec>> {
        let counter = self.table.get(key)?;
        Some(Arc::new(self.limits.get(counter.limit).spec.clone()))
    }

    fn export_charge(&mut self, key: Key, spec: &Arc<LimitSpec>, at: Stamp, mut charge: Charge) {
        if charge.units > 0 {
            charge.unclaimed_units = self.spend_claim(key, spec, charge.had_to_fit, at);
            self.export(key, spec, at, Change::Charge { charge });
        }
    }

    pub(super) fn export(&mut self, key: Key, spec: &Arc<LimitSpec>, at: Stamp, mut change: Change) {
        if !self.is_exported(key, spec) {
            return;
        }
        // Under a bucket, the peers also learn when this copy will be full again.
        if let Change::Charge { charge } = &mut change
            && spec.limit.refill_in(Nanos::ZERO).is_some()
            && let Some(counter) = self.table.get(key)
        {
            charge.refilled_after =
                self.limits.get(counter.limit).spec.limit.fresh_at(counter.state.get()).since(at);
        }
        let event =
            Event { key, spec: Arc::clone(spec), version: self.replication.next_version(), at, change };
        self.record_in_guard(self.replication.own_region(), &event);
        if let Some(resets) = self.replication.resets.get_mut(&key) {
            resets.record(&event.change);
        }
        let mut recent = self.replication.staged_events.iter_mut().rev().take(MERGE_LOOKBACK);
        let same =
            recent.find(|staged| staged.key == key).filter(|staged| staged.at == at && staged.spec == *spec);
        // A charge that takes back an earlier credit is never merged with ordinary usage.
        match (same.map(|staged| &mut staged.change), &event.change) {
            (Some(Change::Charge { charge: staged }), Change::Charge { charge })
                if staged.undoes_credit() == charge.undoes_credit() =>
            {
                staged.add(*charge);
                staged.refilled_after = charge.refilled_after;
            }
            _ => self.replication.staged_events.push(event),
        }
    }

    /// Usage that was copied from another counter (`Import`) is not sent to other regions.
    fn is_exported(&self, key: Key, LimitSpec { limit, .. }: &LimitSpec) -> bool {
        limit.region_copy().is_some()
            && self.replication.replicates(key)
            && !matches!(limit.operation(), Operation::Import(_))
    }

    /// The most that a refund can credit.
    pub(super) fn refundable_usage(&self, key: Key, spec: &LimitSpec, at: Stamp) -> u64 {
        let (limit, state) = self.read_counter(key, spec, at);
        limit.charged(&state, at, self.ledger.outstanding(key, at).units())
    }
}

impl Effect {
    pub(super) fn is_refund(&self) -> bool {
        self.spec.limit.operation() == Operation::Refund
    }
}

/// Whether a caller's retry in another region is the same acquire on a peer of this shard.
pub(super) fn may_retry_in_other_region(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    // Other regions must admit requests on every one of its counters too.
    let is_shared = |demand: &Demand| demand.spec(limits).is_some_and(|spec| spec.limit.is_multi_writer());
    acquire.remember_denial && acquire.demands.iter().all(is_shared)
}
