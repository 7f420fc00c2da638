//! Evaluates an acquire against the stored counters. `apply` stores the result, and `preview` only returns it.
//!
//! Invariant: evaluation changes nothing, and storing its result needs no further decision. A counter that is fresh
//! under its stored limit counts as absent, so the sweep's progress affects no answer.

mod lockouts;

use leasehold_limit::{Algorithm, DebtMerge, Decision, Limit, Operation, RetryAfter, State, TokenRequest};
use leasehold_model::planted::{self, Bug};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp, TenantId};
use smallvec::SmallVec;

use crate::carried::applies_since;
use crate::intern::StoredLimit;
use crate::lockout::LockingRefusal;
use crate::replication::{is_pending, pending, units_that_must_fit};
use crate::table::StateRef;
use crate::{Acquired, Demand, LimitSpec, Refusal, Shard, Uncommitted};

/// Most acquires name one counter of a shard, and every replica evaluates each.
type PerCounter<T> = SmallVec<[T; 1]>;

/// An acquire, decided.
#[derive(Debug)]
pub(crate) struct Evaluation {
    pub(crate) acquired: Acquired,
    /// What to store, one for each distinct counter. Of a refused request, only what its unconditional demands changed.
    pub(crate) touched: PerCounter<TouchedCounter>,
    pub(crate) lockouts: Vec<LockingRefusal>,
}

/// One counter as the acquire would leave it.
#[derive(Clone, Debug)]
pub(crate) struct TouchedCounter {
    pub(crate) key: Key,
    pub(crate) limit_ref: LimitRef,
    /// The state after the charge. `None` means that the stored state is *wide* (too large to
    /// pack), has no outstanding tokens, and is charged in place later.
    pub(crate) state: Option<State>,
    /// Units taken by demands whose charge isn't in `state` yet.
    pub(crate) deferred_charge: u64,
    /// From when the counter was last carried over, that is converted, from a different limit.
    pub(crate) carried: Stamp,
    pub(crate) stored: bool,
    /// If it was converted: the time until it is fresh under its stored limit, unless the conversion is stored.
    expires_in: Option<Nanos>,
    /// Until then, each request moves its usage into the new limit's current window again.
    is_recounted: bool,
    changed: bool,
    has_non_shadow_grant: bool,
}

impl TouchedCounter {
    /// A counter in `state`, under the batch's limit at `limit_index`.
    pub(crate) fn new(key: Key, limit_index: usize, state: State, stored: bool) -> Self {
        let (limit_ref, state) = (LimitRef::InBatch(limit_index), Some(state));
        Self {
            key,
            limit_ref,
            state,
            deferred_charge: 0,
            carried: Stamp::ZERO,
            stored,
            expires_in: None,
            is_recounted: false,
            changed: false,
            has_non_shadow_grant: false,
        }
    }

    /// Fits the times of an answer that stores nothing to the counter's expiry.
    pub(crate) fn end_at_expiry<'a>(
        &self,
        retry_after: &'a mut Option<RetryAfter>,
        others: impl IntoIterator<Item = &'a mut Nanos>,
    ) {
        let Some(expires_in) = self.expires_in else { return };
        let retry_after = if let Some(RetryAfter::In(wait)) = retry_after { Some(wait) } else { None };
        // `Nanos::MAX` stands for never.
        for time in retry_after.into_iter().chain(others).filter(|time| **time != Nanos::MAX) {
            *time = if self.is_recounted && *time > Nanos::ZERO { expires_in } else { expires_in.min(*time) };
        }
    }

    fn note_grant(&mut self, demand: &Demand, decision: &Decision) {
        self.changed |= decision.granted > 0;
        self.has_non_shadow_grant |= decision.granted > 0 && !demand.shadow;
    }
}

/// Where to find the limit that applies to a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitRef {
    /// The interned limit that the counter is stored under.
    Stored(u32),
    /// At this index of the batch's limits.
    InBatch(usize),
}

/// One evaluation under way.
struct Evaluator<'a> {
    shard: &'a Shard,
    uncommitted: Option<&'a Uncommitted>,
    limits: &'a [LimitSpec],
    at: Stamp,
    touched: PerCounter<TouchedCounter>,
    lockouts: Vec<LockingRefusal>,
}

impl Shard {
    /// Decides every demand in order, each after the ones before it; all are taken or none, except for *unconditional*
    /// ones such as reports and refunds, which always apply.
    pub(crate) fn evaluate(
        &self,
        limits: &[LimitSpec],
        demands: &[Demand],
        at: Stamp,
        uncommitted: Option<&Uncommitted>,
    ) -> Result<Evaluation, Refusal> {
        let touched = PerCounter::with_capacity(demands.len());
        let mut evaluator = Evaluator { shard: self, uncommitted, limits, at, touched, lockouts: Vec::new() };
        // A final `Bind` only ties the request id to a multi-shard request. `BindRefused` adds that another shard has
        // refused it.
        let (demands, may_admit) = match demands.split_last() {
            Some((last, rest)) if last.operation(limits) == Operation::Bind => (rest, true),
            Some((last, rest)) if last.operation(limits) == Operation::BindRefused => (rest, false),
            Some(_) | None => (demands, true),
        };
        let (mut decisions, mut fits) = (Vec::with_capacity(demands.len()), true);
        for demand in demands {
            let decision = if demand.holds_nothing(limits, demands.iter().zip(&decisions)) {
                Decision::NOT_EVALUATED
            } else {
                evaluator.demand(demand)?
            };
            fits &= decision.allowed || demand.shadow;
            decisions.push(decision);
        }
        let admitted = fits && may_admit && self.fits_strict_limits(limits, demands, &mut decisions, at);
        if admitted {
            evaluator.charge_all();
            evaluator.fit_bounds(demands, &mut decisions)?;
        } else {
            evaluator.roll_back(demands, &mut decisions)?;
        }
        let Evaluator { touched, lockouts, .. } = evaluator;
        Ok(Evaluation { acquired: Acquired { admitted, at, decisions }, touched, lockouts })
    }

    /// Whether the grants of strict counters are safe without hearing from other regions. Unsafe
    /// ones are refused as pending.
    fn fits_strict_limits(
        &self,
        limits: &[LimitSpec],
        demands: &[Demand],
        decisions: &mut [Decision],
        at: Stamp,
    ) -> bool {
        let mut fits = true;
        for (index, demand) in demands.iter().enumerate() {
            let Some(spec) = demand.spec(limits).filter(|spec| spec.limit.is_strict()) else { continue };
            let same = demands.iter().zip(&decisions[..=index]).filter(|(other, _)| other.key == demand.key);
            let (admissible, peek) = self.admissible_without_waiting(demand.key, spec, at);
            // Only one region at a time can have over half of what is left, so only one can overdraw a post-paid limit.
            let over_half = peek.remaining / 2 + 1;
            let units = same.fold(0_u64, |sum, (other, decision)| {
                sum.saturating_add(units_that_must_fit(
                    other.operation(limits),
                    decision.granted,
                    over_half.saturating_sub(sum),
                ))
            });
            if units > admissible {
                (decisions[index], fits) = (pending(peek), false);
            }
        }
        fits
    }

    /// Loads a counter as of `at`, converted to the limit that applies. Expired leases count as spent.
    pub(crate) fn load(&self, key: Key, limit_index: usize, spec: &LimitSpec, at: Stamp) -> TouchedCounter {
        let fresh =
            |stored| TouchedCounter::new(key, limit_index, self.unused_counter_state(key, spec, at), stored);
        let Some(counter) = self.table.get(key) else { return fresh(false) };
        let StoredLimit { spec: stored_limit, carried } = self.limits.get(counter.limit);
        let current = self.after_lease_expiry(key, &stored_limit.limit, counter.state, at);
        if self.ledger.outstanding(key, at).units() == 0 && stored_limit.limit.fresh_at(current.get()) <= at {
            return fresh(true);
        }
        let stored = TouchedCounter {
            carried: *carried,
            ..TouchedCounter::new(key, limit_index, spec.limit.fresh(), true)
        };
        if self.keeps_limit(stored_limit, spec) {
            let state = match current {
                StateRef::Owned(state) => Some(state),
                StateRef::Borrowed(_) => None,
            };
            return TouchedCounter { state, limit_ref: LimitRef::Stored(counter.limit), ..stored };
        }
        self.carry_over(stored, (stored_limit, current.into_owned()), spec, at)
    }

    /// `counter` under `spec`, given its state under `stored_limit`.
    pub(crate) fn carry_over(
        &self,
        counter: TouchedCounter,
        (stored_limit, mut state): (&LimitSpec, State),
        spec: &LimitSpec,
        at: Stamp,
    ) -> TouchedCounter {
        if stored_limit.limit.has_same_parameters(&spec.limit) {
            return TouchedCounter { state: Some(state), ..counter };
        }
        let out = self.ledger.outstanding(counter.key, at);
        let expiry = (out.units() == 0).then(|| stored_limit.limit.fresh_at(&state));
        let has_level_10 = self.replication.has_feature_level_10();
        let changed_at = (spec.version > stored_limit.version).then_some(spec.since.min(at));
        let is_callers_rate = spec.version == stored_limit.version && has_level_10 && out.units() == 0;
        let since = if is_callers_rate || changed_at.is_some() {
            applies_since((stored_limit, counter.carried), &state, spec, at)
        } else {
            at
        };
        let is_recounted = is_callers_rate
            && match state {
                State::Counter(_) => spec.limit.period() > stored_limit.limit.period(),
                State::Window(_) => spec.limit.period() >= stored_limit.limit.period(),
                State::Bucket(_) | State::Queue(_) | State::Log(_) => false,
            };
        self.convert(stored_limit, spec, &mut state, since, out);
        // Older replicas cache other times.
        let expires_in = expiry.filter(|_| has_level_10).map(|expiry| expiry.since(at));
        let carried =
            self.carried_stamp((&stored_limit.limit, counter.carried), (&spec.limit, changed_at), &state, at);
        TouchedCounter { state: Some(state), carried, expires_in, is_recounted, ..counter }
    }

    /// Whether `tenant` may add a counter in addition to the `new` ones.
    pub(crate) fn has_room_for_key(&self, tenant: TenantId, new: &[TenantId]) -> bool {
        self.has_room_for_key_after(tenant, new.iter().filter(|&&other| other == tenant).count(), new.len())
    }

    /// The same, given the number of new counters of this tenant and in total.
    pub(crate) fn has_room_for_key_after(&self, tenant: TenantId, of_tenant: usize, of_all: usize) -> bool {
        let within = |stored_keys: usize, new: usize, max: u32| {
            stored_keys.saturating_add(new) < usize::try_from(max).unwrap_or(usize::MAX)
        };
        let stored_keys = usize::try_from(self.limits.keys_of(tenant)).unwrap_or(usize::MAX);
        within(stored_keys, of_tenant, self.bounds.keys_per_tenant_max)
            && within(self.table.len(), of_all, self.bounds.keys_max)
    }

    /// The limit that a loaded counter is decided by.
    pub(crate) fn limit_of<'a>(&'a self, limit_ref: LimitRef, limits: &'a [LimitSpec]) -> &'a Limit {
        &self.spec_of(limit_ref, limits).limit
    }

    pub(crate) fn spec_of<'a>(&'a self, limit_ref: LimitRef, limits: &'a [LimitSpec]) -> &'a LimitSpec {
        match limit_ref {
            LimitRef::Stored(id) => &self.limits.get(id).spec,
            LimitRef::InBatch(limit_index) => &limits[limit_index],
        }
    }

    /// Whether a counter's stored limit stays in force, because `spec` is the same or older.
    fn keeps_limit(&self, stored_limit: &LimitSpec, spec: &LimitSpec) -> bool {
        let operation = spec.limit.operation();
        // The rules of `leasehold ratelimit` have version 0 too. Its refunds show their own limit, which keeps a window's count.
        let is_replicas_refund = || {
            operation == Operation::Refund
                && stored_limit.version == RulesVersion(0)
                && matches!(spec.limit.algorithm(), Algorithm::FixedWindow(_))
                && stored_limit.limit.has_same_windows(&spec.limit)
        };
        // These ask for that by version 0, under which one of them may also have created the counter.
        let defers = spec.version == RulesVersion(0)
            && (operation.hold().is_some()
                || operation.is_report_or_refund()
                || operation == Operation::Inspect)
            && self.replication.has_feature_level_10()
            && !is_replicas_refund();
        stored_limit.same_version_and_parameters(spec)
            || ((defers || spec.version < stored_limit.version) && !planted::is(Bug::RulesOutOfOrder))
    }
}

impl<'a> Evaluator<'a> {
    /// A demand that changes nothing must not convert its counter for the others, which can drop usage.
    fn demand(&mut self, demand: &Demand) -> Result<Decision, Refusal> {
        let earlier = self.touched.iter().position(|touched| touched.key == demand.key);
        // Older replicas convert it, and must reach the same state.
        let Some(i) = earlier.filter(|_| self.shard.replication.has_feature_level_10()) else {
            return self.decide_demand(demand);
        };
        if !self.touched[i].changed {
            self.touched.remove(i);
        } else if demand.ask.is_peek() {
            let before = self.touched[i].clone();
            let decision = self.decide_demand(demand);
            self.touched[i] = before;
            return decision;
        }
        self.decide_demand(demand)
    }

    fn decide_demand(&mut self, demand: &Demand) -> Result<Decision, Refusal> {
        let limit_index = usize::try_from(demand.limit).map_err(|_| Refusal::Malformed)?;
        let spec = self.limits.get(limit_index).ok_or(Refusal::Malformed)?;
        let operation = spec.limit.operation();
        // Settling or renewing a reservation: the decision only says whether it is still open.
        if operation.hold().is_some() {
            let is_open = self.shard.reserved_at(demand.key, spec, self.at).is_some();
            return Ok(Decision { granted: is_open.into(), ..Decision::NOT_EVALUATED });
        }
        // A usage query keeps a newer limit, also one that is not stored yet.
        if operation == Operation::Inspect
            && let Some(newer) = self.uncommitted.and_then(|layer| layer.newer_limit(demand.key, spec))
        {
            let spec = LimitSpec { limit: newer.limit.clone().with_operation(operation), ..*newer };
            let demand = Demand { limit: 0, ..*demand };
            return Ok(self
                .shard
                .evaluate(&[spec], &[demand], self.at, self.uncommitted)?
                .acquired
                .decisions[0]);
        }
        let i = match self.touched.iter().position(|touched| touched.key == demand.key) {
            Some(i) => {
                self.revisit(i, limit_index, spec);
                i
            }
            None => {
                let with_uncommitted = self.uncommitted.and_then(|uncommitted| {
                    uncommitted.load(self.shard, demand.key, limit_index, spec, self.at)
                });
                self.touched.push(
                    with_uncommitted
                        .unwrap_or_else(|| self.shard.load(demand.key, limit_index, spec, self.at)),
                );
                self.touched.len() - 1
            }
        };
        if operation == Operation::Inspect {
            return Ok(self.inspect(i, demand, spec));
        }
        let sees_lockouts = operation != Operation::Refund || self.shard.replication.has_feature_level_10();
        Ok(match spec.limit.block_for().filter(|_| sees_lockouts) {
            Some(block_for) => self.perform_with_lockout(i, demand, limit_index, block_for),
            None => self.perform(i, demand, operation),
        })
    }

    /// A usage query only reads. It reports the rest of a lockout as `next_unit_after`, and as `granted` the usage that
    /// takeovers have left in a key that was never used.
    fn inspect(&mut self, i: usize, demand: &Demand, spec: &LimitSpec) -> Decision {
        let (shard, at, usage) = (self.shard, self.at, self.perform(i, demand, Operation::Inspect));
        let locked_for = spec
            .limit
            .block_for()
            .and_then(|block_for| shard.locked_for(shard.locked_key(demand), block_for, at));
        let spec = self.spec(self.touched[i].limit_ref);
        let crash_charge = spec.limit.charged(&shard.unused_counter_state(demand.key, spec, at), at, 0);
        Decision {
            granted: crash_charge.min(usage.remaining),
            next_unit_after: locked_for.unwrap_or_default(),
            ..usage
        }
    }

    fn perform(&mut self, i: usize, demand: &Demand, operation: Operation) -> Decision {
        let mut decision = if operation == Operation::Check {
            self.check(i, demand)
        } else {
            self.change(i, demand, operation)
        };
        let touched = &self.touched[i];
        if !touched.changed {
            let Decision { retry_after, reset_after, next_unit_after, .. } = &mut decision;
            touched.end_at_expiry(retry_after, [reset_after, next_unit_after]);
        }
        decision
    }

    fn change(&mut self, i: usize, demand: &Demand, operation: Operation) -> Decision {
        let (limit, at) = (&self.spec(self.touched[i].limit_ref).limit, self.at);
        let out = self.shard.ledger.outstanding(demand.key, at);
        let merge = if self.shard.replication.has_feature_level_10() {
            DebtMerge::WithinSlot
        } else {
            DebtMerge::Oldest
        };
        let decision = limit.perform_with(merge, operation, self.owned_state(i), at, demand.ask, out);
        let touched = &mut self.touched[i];
        if operation.is_unconditional() {
            // No grant is noted: a counter without room must not keep the usage of the others from being recorded.
            touched.changed |= !demand.ask.is_peek() && (touched.stored || operation != Operation::Refund);
        } else {
            touched.note_grant(demand, &decision);
        }
        decision
    }

    /// Defers the charge, so that a wide state is not copied.
    fn check(&mut self, i: usize, demand: &Demand) -> Decision {
        let decision = self.decide(i, demand.ask);
        let touched = &mut self.touched[i];
        touched.deferred_charge = decision.granted;
        touched.note_grant(demand, &decision);
        decision
    }

    /// Prepares a counter for a second demand, which sees the first one's charge and may carry a newer limit.
    fn revisit(&mut self, i: usize, limit_index: usize, spec: &LimitSpec) {
        self.charge(i);
        let stored_limit = self.spec(self.touched[i].limit_ref);
        if self.shard.keeps_limit(stored_limit, spec) {
            return;
        }
        let (old, at) = (stored_limit.clone(), self.at);
        let out = self.shard.ledger.outstanding(self.touched[i].key, at);
        let (shard, old_carried) = (self.shard, self.touched[i].carried);
        let state = self.owned_state(i);
        if !old.limit.has_same_parameters(&spec.limit) {
            shard.convert(&old, spec, state, at, out);
            self.touched[i].carried =
                shard.carried_stamp((&old.limit, old_carried), (&spec.limit, None), state, at);
        }
        self.touched[i].limit_ref = LimitRef::InBatch(limit_index);
    }

    fn decide(&self, i: usize, ask: TokenRequest) -> Decision {
        let touched = &self.touched[i];
        let limit = &self.spec(touched.limit_ref).limit;
        match &touched.state {
            Some(state) => limit.decide_with_leases(
                state,
                self.at,
                ask,
                self.shard.ledger.outstanding(touched.key, self.at),
            ),
            None => limit.decide(self.stored(touched.key).get(), self.at, ask),
        }
    }

    /// Applies the deferred charge to a copy of the stored state.
    fn charge(&mut self, i: usize) {
        let deferred_charge = std::mem::take(&mut self.touched[i].deferred_charge);
        if deferred_charge > 0 {
            let (limit_ref, at) = (self.touched[i].limit_ref, self.at);
            let out = self.shard.ledger.outstanding(self.touched[i].key, at).units();
            self.owned_state(i);
            let limit = &self.spec(limit_ref).limit;
            if let Some(state) = &mut self.touched[i].state {
                limit.charge_with_leases(state, at, deferred_charge, out);
            }
        }
    }

    /// Charges every copied state. A wide state with a single demand is charged in place later.
    fn charge_all(&mut self) {
        for i in 0..self.touched.len() {
            if self.touched[i].state.is_some() {
                self.charge(i);
            }
        }
        self.touched.retain(|touched| touched.changed);
    }

    /// Refuses the acquire if a new counter would exceed the key limits. A shadow demand is skipped instead.
    fn fit_bounds(&mut self, demands: &[Demand], decisions: &mut [Decision]) -> Result<(), Refusal> {
        let mut new = PerCounter::<TenantId>::new();
        for has_non_shadow_grant in [true, false] {
            for i in 0..self.touched.len() {
                let touched = &self.touched[i];
                if touched.has_non_shadow_grant != has_non_shadow_grant || !touched.changed || touched.stored
                {
                    continue;
                }
                let tenant = self.spec(touched.limit_ref).tenant;
                if self.shard.has_room_for_key(tenant, &new) {
                    new.push(tenant);
                } else if has_non_shadow_grant {
                    return Err(Refusal::KeysFull(tenant));
                } else {
                    let key = touched.key;
                    self.touched[i].changed = false;
                    for (decision, _) in decisions.iter_mut().zip(demands).filter(|(_, d)| d.key == key) {
                        *decision = nothing_granted(*decision, *decision);
                    }
                }
            }
        }
        self.touched.retain(|touched| touched.changed);
        Ok(())
    }

    /// The request is refused: only unconditional demands apply. Another that would have fitted shows its counter as it
    /// stays.
    fn roll_back(&mut self, demands: &[Demand], decisions: &mut [Decision]) -> Result<(), Refusal> {
        let mut unconditional = Vec::new();
        for (demand, decision) in demands.iter().zip(decisions) {
            if demand.operation(self.limits).is_unconditional() && !is_pending(self.limits, demand, decision)
            {
                decision.granted = 0;
                unconditional.push(demand);
            } else if decision.granted > 0 {
                self.touched.clear();
                let untouched = self.demand(&Demand { ask: TokenRequest::PEEK, ..*demand })?;
                *decision = nothing_granted(*decision, untouched);
            }
        }
        self.touched.clear();
        // These are recorded again below. Older replicas record them twice, and must reach the same state.
        if self.shard.replication.has_feature_level_10() {
            let is_repeated = |refusal: &LockingRefusal| {
                unconditional.iter().any(|demand| {
                    demand.key == refusal.counter && usize::try_from(demand.limit) == Ok(refusal.limit_index)
                })
            };
            self.lockouts.retain(|refusal| !is_repeated(refusal));
        }
        for demand in unconditional {
            self.demand(demand)?;
        }
        self.fit_bounds(&[], &mut [])
    }

    fn owned_state(&mut self, i: usize) -> &mut State {
        let stored = match self.touched[i].state {
            Some(_) => None,
            None => Some(self.stored(self.touched[i].key).into_owned()),
        };
        self.touched[i].state.get_or_insert_with(|| stored.expect("it was read when there was none"))
    }

    fn stored(&self, key: Key) -> StateRef<'a> {
        self.shard.table.get(key).expect("a touched counter without a state of its own is stored").state
    }

    fn spec(&self, limit_ref: LimitRef) -> &'a LimitSpec {
        self.shard.spec_of(limit_ref, self.limits)
    }
}

/// `decision` without its grant, and with the counter's state taken from `untouched`.
fn nothing_granted(decision: Decision, untouched: Decision) -> Decision {
    Decision { allowed: decision.allowed, granted: 0, retry_after: None, wait: None, ..untouched }
}
