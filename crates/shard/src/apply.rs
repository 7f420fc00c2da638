//! Applies one command: checks the reply cache, evaluates, stores the result, caches the reply and sweeps.
//!
//! The `export_*` calls queue a change for the other regions.

use leasehold_limit::late::WhenLate;
use leasehold_limit::{Limit, Operation, State};
use leasehold_model::{Key, Nanos, RequestId, Stamp, TenantId};

use crate::evaluate::{Evaluation, LimitRef, TouchedCounter};
use crate::hash::{fingerprint_acquire, fingerprint_refund};
use crate::intern::StoredLimit;
use crate::lockout::lockable_keys;
use crate::replication::is_pending;
use crate::replies::{CachedReply, cache_slots};
use crate::request_ids::without_tokens;
use crate::table::StateRef;
use crate::{
    Acquire, Acquired, Command, LimitSpec, Refund, RefundItem, Refusal, Reply, Reset, Shard, Uncommitted,
};

/// Expired replies, and keys with expired leases, cleaned up per command. A command adds at most one, so a backlog
/// shrinks at a bounded cost per command.
const EXPIRE_PER_COMMAND: usize = 16;

/// The reply to a request that another shard has refused is cached only while its tenant uses less
/// than one in this many of its reply slots. It merely gives a retry the same decisions, and a
/// flood of refusals must not fill a shared limit's shard.
const REFUSED_ELSEWHERE_DIVISOR: u32 = 8;
/// The same for an acquire that only binds its id to a request (`Operation::Bind`). Those go to every shard,
/// so one caller could otherwise fill them all.
const BIND_DIVISOR: u32 = 2;
/// From feature level 10, one in this many slots takes no denial that changes nothing, so that one key's refused flood
/// cannot lock out the others' ids. The retry of such a denial is decided anew.
const WITHOUT_DENIALS_DIVISOR: u32 = 4;

/// An acquire that has been evaluated but not applied.
pub(crate) struct EvaluatedAcquire {
    pub(crate) evaluation: Evaluation,
    /// The id, fingerprint and tenant under which to cache its reply.
    cache_under: Option<(RequestId, u64, TenantId)>,
    /// Whether it settles or renews a reservation, which the evaluation only looks up.
    has_holds: bool,
    /// What is applied in place of a [void refund](Shard::is_void_refund).
    voided: Option<Acquire>,
}

impl Shard {
    pub(crate) fn command(&mut self, limits: &[LimitSpec], command: &Command, at: Stamp) -> Reply {
        self.replies.expire(at, self.bounds.retry_window, EXPIRE_PER_COMMAND);
        self.expire_leases(at, EXPIRE_PER_COMMAND);
        let (reply, items) = match command {
            Command::Acquire(acquire) => (self.acquire(limits, acquire, at), acquire.demands.len()),
            Command::Refund(refund) => (self.refund(refund, at), refund.items.len()),
            Command::Reset(reset) => (self.reset(reset, at), reset.keys.len()),
            Command::Lease(lease) => (self.lease(limits, lease, at), 1),
        };
        self.sweep_after(items, &reply, at);
        reply
    }

    /// Evaluates an acquire. `Err` is a final reply that changes nothing.
    pub(crate) fn evaluate_acquire(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        at: Stamp,
        uncommitted: Option<&Uncommitted>,
    ) -> Result<EvaluatedAcquire, Reply> {
        let refused = |refusal| Err(Reply::Refused(refusal));
        if self.too_many(acquire.demands.len()) || acquire.demands.iter().any(|d| d.ask.min > d.ask.max) {
            return refused(Refusal::Malformed);
        }
        let fingerprint = acquire.id.map_or(0, |_| fingerprint_acquire(limits, acquire));
        // A retry gets its first reply, from this region or another.
        if let Some(id) = acquire.id
            && let Some(mut reply) = self
                .replies
                .cached_reply(id, fingerprint, at, self.bounds.retry_window)
                .or_else(|| self.peer_reply(limits, acquire, fingerprint, at))
        {
            self.mark_closed_holds(limits, acquire, &mut reply, at);
            return Err(reply);
        }
        let mut cache_under = None;
        if let Some(id) = acquire.id
            && acquire.demands.iter().any(|demand| !demand.ask.is_peek())
        {
            let Some(spec) = acquire.demands[0].spec(limits) else { return refused(Refusal::Malformed) };
            // Sessions that acknowledge their replies have few cached, so a flood of caller-chosen ids must not block
            // them.
            if acquire.remember_denial && self.replies_full(spec.tenant, acquire.demands.len()) {
                return refused(Refusal::RepliesFull(spec.tenant));
            }
            let only_binds_id = spec.limit.operation() == Operation::Bind;
            let binds_max = self.bounds.replies_per_tenant_max / BIND_DIVISOR;
            if !only_binds_id || self.replies.slots_used_by(spec.tenant) < binds_max {
                cache_under = Some((id, fingerprint, spec.tenant));
            }
        }
        let voided = self.is_void_refund(limits, acquire, at).then(|| without_tokens(acquire));
        match self.evaluate(limits, &voided.as_ref().unwrap_or(acquire).demands, at, uncommitted) {
            Ok(mut evaluation) => {
                if voided.is_some() {
                    for (decision, demand) in evaluation.acquired.decisions.iter_mut().zip(&acquire.demands) {
                        decision.granted = demand.ask.max;
                    }
                }
                let has_effect = evaluation.acquired.admitted || !evaluation.touched.is_empty();
                let cache_under = cache_under.filter(|&(_, _, tenant)| {
                    has_effect
                        || (!may_pass_on_retry(limits, acquire, &evaluation.acquired)
                            && !awaits_last_attempt(limits, acquire, &evaluation.acquired)
                            && self.caches_denial(limits, acquire, tenant))
                });
                let has_holds =
                    acquire.demands.iter().any(|demand| demand.operation(limits).hold().is_some());
                Ok(EvaluatedAcquire { evaluation, cache_under, has_holds, voided })
            }
            Err(refusal) => refused(refusal),
        }
    }

    fn caches_denial(&self, limits: &[LimitSpec], acquire: &Acquire, tenant: TenantId) -> bool {
        let is_refused_by_other_shard =
            acquire.demands.last().is_some_and(|last| last.operation(limits) == Operation::BindRefused);
        let (slots, used) = (self.bounds.replies_per_tenant_max, self.replies.slots_used_by(tenant));
        let has_room = if is_refused_by_other_shard {
            used < slots / REFUSED_ELSEWHERE_DIVISOR
        } else {
            used < slots - slots / WITHOUT_DENIALS_DIVISOR || !self.replication.has_feature_level_10()
        };
        acquire.remember_denial && has_room
    }

    fn acquire(&mut self, limits: &[LimitSpec], acquire: &Acquire, at: Stamp) -> Reply {
        let evaluated = match self.evaluate_acquire(limits, acquire, at, None) {
            Ok(evaluated) => evaluated,
            Err(reply) => return reply,
        };
        let acquire = evaluated.voided.as_ref().unwrap_or(acquire);
        // The changes to export must be worked out before the counters are overwritten.
        let effects = self.effects(limits, acquire, &evaluated.evaluation);
        let Evaluation { acquired, touched, lockouts } = evaluated.evaluation;
        for touched in touched {
            match touched.limit_ref {
                LimitRef::InBatch(index) if touched.stored => {
                    let demands = acquire.demands.iter().filter(|demand| demand.key == touched.key);
                    let cost = demands.map(|demand| demand.ask.max).fold(0, u64::saturating_add);
                    let charge = RefundItem { key: touched.key, cost, charged_at: at };
                    self.store_reversibly(charge, &limits[index], at, |shard| {
                        shard.store_touched(limits, touched, at)
                    });
                }
                LimitRef::InBatch(_) | LimitRef::Stored(_) => self.store_touched(limits, touched, at),
            }
        }
        for refusal in lockouts {
            self.record_refusal(refusal, limits, at);
        }
        for demand in acquire.demands.iter().filter(|_| evaluated.has_holds) {
            self.apply_to_reservation(limits, demand, &acquire.demands, at);
        }
        self.observe_reservation(limits, &acquire.demands, &acquired);
        let reply = Reply::Acquired(acquired);
        if let Some((id, fingerprint, tenant)) = evaluated.cache_under {
            self.replies.remember(CachedReply { id, at, fingerprint, tenant, reply: reply.clone() });
        }
        self.export_acquire(limits, acquire, effects, at);
        reply
    }

    pub(crate) fn store_touched(&mut self, limits: &[LimitSpec], touched: TouchedCounter, at: Stamp) {
        // `carried` is when the counter was last carried over, and `deferred_charge` the tokens not yet in
        // its state.
        let TouchedCounter { key, limit_ref, state, deferred_charge, carried, .. } = touched;
        self.replication.conversions.remove(&key);
        self.drop_expired_leases(key, at);
        // A *wide* state is too large to copy, and is charged in place.
        let Some(state) = state else {
            let LimitRef::Stored(id) = limit_ref else { return };
            let limit = &self.limits.get(id).spec.limit;
            return self.table.change_in_place(key, |state| limit.charge(state, at, deferred_charge));
        };
        match limit_ref {
            // Its limit is interned already, and stays so.
            LimitRef::Stored(id) => {
                self.table.put(key, id, state);
            }
            LimitRef::InBatch(limit_index) => {
                // A counter stores its limit without per-request settings, such as the operation.
                let spec = LimitSpec { limit: limits[limit_index].limit.stored(), ..limits[limit_index] };
                self.put_counter(key, &StoredLimit { spec, carried }, state);
            }
        }
    }

    pub(crate) fn put_counter(&mut self, key: Key, limit: &StoredLimit, state: State) {
        if let Some(before) = self.table.put(key, self.limits.intern(limit), state) {
            self.limits.release(before);
        }
    }

    /// The cached reply counts against the tenant of the first counter with usage. If there is none, nothing is
    /// refunded or cached, so a retry still refunds at most once.
    fn refund(&mut self, refund: &Refund, at: Stamp) -> Reply {
        if self.too_many(refund.items.len()) {
            return Reply::Refused(Refusal::Malformed);
        }
        let fingerprint = fingerprint_refund(refund);
        if let Some(reply) = self.replies.cached_reply(refund.id, fingerprint, at, self.bounds.retry_window) {
            return reply;
        }
        let acquire_id = Refund::rollback_id(refund.id);
        if let Some(item) = refund.items.first() {
            // The cached reply of the acquire that is rolled back must no longer say "admitted".
            self.replies.revoke(acquire_id, item.charged_at);
            self.export_revocation(acquire_id, item, at);
        }
        let tenant = refund.items.iter().find_map(|item| {
            self.tenant_if_in_use(item.key, at).or_else(|| self.tenant_if_converted(item.key, at))
        });
        // Nothing is credited if another region has the charge, or if it is a reservation that has changed
        // since.
        let Some(tenant) = tenant
            .filter(|_| !self.is_charged_in_other_region(acquire_id) && !self.is_rollback_too_late(refund))
        else {
            return Reply::Refunded(vec![0; refund.items.len()]);
        };
        if self.replies_full(tenant, refund.items.len()) {
            return Reply::Refused(Refusal::RepliesFull(tenant));
        }
        self.withdraw_queued_charges(acquire_id);
        let restored = self.roll_back_conversions(&refund.items, at);
        let credit = |item: &RefundItem| {
            if restored.contains(&item.key) { item.cost } else { self.roll_back_charge(item, at) }
        };
        let reply = Reply::Refunded(refund.items.iter().map(credit).collect());
        self.replies.remember(CachedReply { id: refund.id, at, fingerprint, tenant, reply: reply.clone() });
        reply
    }

    pub(crate) fn roll_back_charge(&mut self, item: &RefundItem, at: Stamp) -> u64 {
        let Some(counter) = self.table.get(item.key) else { return 0 };
        let id = counter.limit;
        let StoredLimit { spec: LimitSpec { limit, since, .. }, carried } = self.limits.get(id);
        // After the retry window, a duplicate refund could not be detected.
        if at.since(item.charged_at) >= self.bounds.retry_window {
            return 0;
        }
        // A charge under a previous limit would be credited at the wrong refill rate. Older replicas also refuse the
        // charge that introduced the new limit, and must reach the same state.
        let has_level_10 = self.replication.has_feature_level_10();
        // `carried` is when the counter was last carried over, or zero.
        if *carried > Stamp::ZERO
            && item.charged_at <= *carried
            && !(has_level_10 && item.charged_at >= *since)
        {
            return 0;
        }
        let mut state = counter.state.into_owned();
        let out = self.ledger.charge_expired(item.key, limit, &mut state, at);
        let refund = if has_level_10 { Limit::roll_back } else { Limit::refund_with_leases };
        let returned = refund(limit, &mut state, at, item.cost, item.charged_at, out);
        let limit = limit.clone();
        self.export_rollback(item, at);
        self.store_counter(item.key, id, state, at);
        if has_level_10 {
            self.correct_lockouts(item.key, (item.cost, 0), (&limit, item.charged_at), at);
        }
        returned
    }

    fn reset(&mut self, reset: &Reset, at: Stamp) -> Reply {
        if self.too_many(reset.keys.len()) {
            return Reply::Refused(Refusal::Malformed);
        }
        let mut had_usage: u32 = 0;
        for &key in &reset.keys {
            let locked = lockable_keys(key).iter().any(|&key| self.locked_for(key, Nanos::MAX, at).is_some());
            had_usage =
                had_usage.saturating_add(u32::from(locked || self.tenant_if_in_use(key, at).is_some()));
            self.export_reset(key, at);
            for key in lockable_keys(key) {
                self.export_unlock(key, at);
                self.unlock(key);
            }
            self.replication.conversions.remove(&key);
            let Some(id) = self.table.get(key).map(|counter| counter.limit) else { continue };
            self.drop_expired_leases(key, at);
            let out = self.ledger.outstanding(key, at);
            if out.units() > 0 {
                // Outstanding tokens can still be spent, so they stay charged.
                let state = self.limits.get(id).spec.limit.fresh_with_leases(at, out);
                self.table.put(key, id, state);
            } else {
                self.table.remove(key);
                self.limits.release(id);
            }
        }
        Reply::Reset(had_usage)
    }

    /// Stores a counter, or drops it if it is fresh. `state` must already count leases that expired by `at` as spent.
    pub(crate) fn store_counter(&mut self, key: Key, id: u32, state: State, at: Stamp) {
        self.replication.conversions.remove(&key);
        self.drop_expired_leases(key, at);
        if self.is_fresh(key, id, &state, at) {
            self.drop_counter(key);
        } else {
            self.table.put(key, id, state);
        }
    }

    /// Whether a counter equals a fresh one. `state` must already count expired leases as spent.
    pub(crate) fn is_fresh(&self, key: Key, id: u32, state: &State, at: Stamp) -> bool {
        self.limits.get(id).spec.limit.fresh_at(state) <= at && self.ledger.outstanding(key, at).units() == 0
    }

    /// The state after counting the leases that expired by `at` as spent.
    pub(crate) fn after_lease_expiry<'a>(
        &self,
        key: Key,
        limit: &Limit,
        state: StateRef<'a>,
        at: Stamp,
    ) -> StateRef<'a> {
        if !self.is_leased(key) {
            return state;
        }
        let mut state = state.into_owned();
        self.ledger.charge_expired(key, limit, &mut state, at);
        StateRef::Owned(state)
    }

    /// The counter's tenant, unless the counter is absent or fresh.
    pub(crate) fn tenant_if_in_use(&self, key: Key, at: Stamp) -> Option<TenantId> {
        let counter = self.table.get(key)?;
        let StoredLimit { spec, .. } = self.limits.get(counter.limit);
        let state = self.after_lease_expiry(key, &spec.limit, counter.state, at);
        (!self.is_fresh(key, counter.limit, state.get(), at)).then_some(spec.tenant)
    }

    /// Drops a counter that equals a fresh one.
    pub(crate) fn drop_counter(&mut self, key: Key) {
        if let Some(id) = self.table.remove(key) {
            self.limits.release(id);
            self.evicted = self.evicted.saturating_add(1);
        }
    }

    /// Whether a reply with this many decisions would exceed the tenant's cache limit.
    fn replies_full(&self, tenant: TenantId, decisions: usize) -> bool {
        let held = self.replies.slots_used_by(tenant).saturating_add(cache_slots(decisions));
        held > self.bounds.replies_per_tenant_max
    }

    fn too_many(&self, items: usize) -> bool {
        items > usize::try_from(self.bounds.items_max).unwrap_or(usize::MAX)
    }
}

/// Whether a single-shard request is waiting for other regions. The denial of a multi-shard request
/// is cached [in the end](awaits_last_attempt), because its other shards are rolled back.
pub(crate) fn may_pass_on_retry(
    limits: &[LimitSpec],
    acquire: &Acquire,
    Acquired { decisions, .. }: &Acquired,
) -> bool {
    decisions.len() == acquire.demands.len()
        && acquire
            .demands
            .iter()
            .zip(decisions)
            .any(|(demand, decision)| is_pending(limits, demand, decision))
}

/// Whether a part of a multi-shard request is waiting for other regions, and its router has time to send it again.
pub(crate) fn awaits_last_attempt(limits: &[LimitSpec], acquire: &Acquire, acquired: &Acquired) -> bool {
    acquire.remember_denial
        && acquire.is_part(limits)
        && acquire.demands.iter().zip(&acquired.decisions).any(|(demand, decision)| {
            is_pending(limits, demand, decision)
                && demand.spec(limits).is_some_and(|spec| spec.limit.when_late() == WhenLate::Unspecified)
        })
}

/// The reply that [`Shard::evaluate_acquire`] gave, unless it refuses a full tenant: applying that makes the sweep look for room.
pub(crate) fn unless_tenant_full(reply: Reply) -> Option<Reply> {
    (!matches!(reply, Reply::Refused(Refusal::KeysFull(_) | Refusal::RepliesFull(_)))).then_some(reply)
}

impl EvaluatedAcquire {
    pub(crate) fn changes_nothing(&self) -> bool {
        self.changes_no_counter() && self.cache_under.is_none()
    }

    pub(crate) fn changes_no_counter(&self) -> bool {
        self.evaluation.touched.is_empty() && self.evaluation.lockouts.is_empty() && !self.has_holds
    }

    pub(crate) fn into_reply(self) -> Reply {
        Reply::Acquired(self.evaluation.acquired)
    }
}
