//! Applies [guards](super::guard) to a shard's commands. A guard tests how much of a strict counter
//! this region may admit without waiting for the others.
//!
//! Invariant: a request that fits the counter but not its guard is *pending*. It is refused without a charge or a lockout.

use std::borrow::Cow;
use std::sync::Arc;

use leasehold_lease::{LeaseReply, LeaseRequest};
use leasehold_limit::{Decision, Operation, RetryAfter};
use leasehold_model::{Key, Nanos, Stamp};

use super::event::{Change, ClaimRequest, Event};
use super::guard::{Admissible, Guard, GuardContext};
use crate::{Demand, LimitSpec, Shard};

/// The retry time of a pending request. Within it a claim becomes *stable*: known to be applied in every region.
pub(super) const PENDING_RETRY: RetryAfter = RetryAfter::In(Nanos::from_millis(500));

/// A lease ends this long before its claim, and is not granted for less.
const LEASE_MARGIN: Nanos = Nanos::from_millis(500);

/// Guards of refused callers have no counters, so the bound on keys does not cover them. Beyond this many, their claims are not extended.
const GUARDS_WITHOUT_COUNTER_MAX: usize = 1 << 10;

/// The retry time for the caller of a strict limit, in place of one that only says that the denial is provisional.
#[must_use]
pub fn pending_retry(retry: RetryAfter) -> RetryAfter {
    if retry == leasehold_lease::recall::PROVISIONAL { PENDING_RETRY } else { retry }
}

/// Whether a denial has the retry time of one that a recall or a claim may overturn.
#[must_use]
pub fn may_pass_after_wait(decision: &Decision) -> bool {
    decision.retry_after.map(pending_retry) == Some(PENDING_RETRY)
}

/// How many of the `units` of an operation have to fit the limit.
/// A post-paid check may overdraw it, and needs at most `post_paid_max`.
pub(crate) fn units_that_must_fit(operation: Operation, units: u64, post_paid_max: u64) -> u64 {
    if matches!(operation, Operation::Check | Operation::Count) {
        units
    } else if operation == Operation::Overdraw {
        units.min(post_paid_max)
    } else {
        0
    }
}

/// The decision of a pending request, from a peek at its counter.
pub(crate) const fn pending(peek: Decision) -> Decision {
    Decision { allowed: false, granted: 0, retry_after: Some(PENDING_RETRY), wait: None, ..peek }
}

/// Whether a demand was refused although its counter has enough left, because it has to wait for other regions.
#[must_use]
pub fn is_pending(limits: &[LimitSpec], demand: &Demand, decision: &Decision) -> bool {
    !decision.allowed
        && demand.spec(limits).is_some_and(|spec| spec.limit.is_strict())
        && (1..=decision.remaining).contains(&units_that_must_fit(
            demand.operation(limits),
            demand.ask.max,
            1,
        ))
}

impl Shard {
    /// The most units of a strict counter that may be admitted now, and a peek at it.
    pub(crate) fn admissible_without_waiting(
        &self,
        key: Key,
        spec: &LimitSpec,
        at: Stamp,
    ) -> (u64, Decision) {
        let (context, peek) = self.guard_context(key, spec, at);
        (self.admissible(key, spec, context).total, peek)
    }

    /// Whether a strict bucket may still hold usage that arrived late, and that a single node would have refilled.
    pub(crate) fn has_delayed_usage(&self, key: Key, at: Stamp) -> bool {
        self.replication.guards.get(&key).is_some_and(|guard| at < guard.overcounted_until)
    }

    /// A lease request, reduced to what a strict counter may give.
    pub(crate) fn restrict_strict_lease<'a>(
        &self,
        spec: &LimitSpec,
        ask: &'a LeaseRequest,
        at: Stamp,
    ) -> Cow<'a, LeaseRequest> {
        if !spec.limit.is_strict() {
            return Cow::Borrowed(ask);
        }
        let (context, _) = self.guard_context(ask.key, spec, at);
        let room = self.admissible(ask.key, spec, context);
        let guard = self.replication.guards.get(&ask.key);
        let lasts = guard.map_or(Nanos::ZERO, |guard| guard.claim_valid_for(context));
        // Waiting requests poll, so a prefetch could take each claim ahead of them.
        let yields = ask.need == 0 && guard.is_some_and(|guard| guard.own_claim.has_waiters(at));
        let lifetime = Nanos(lasts.0.saturating_sub(LEASE_MARGIN.0));
        let need = ask.need.min(room.total);
        let want =
            if yields || lifetime < LEASE_MARGIN { need } else { ask.want.min(room.claimed).max(need) };
        Cow::Owned(LeaseRequest { need, want, lifetime: ask.lifetime.min(lifetime), ..ask.clone() })
    }

    /// Gives a [restricted](Self::restrict_strict_lease) request the retry time of the units that it was not allowed to ask for.
    pub(crate) fn with_strict_retry_time(
        &self,
        spec: &LimitSpec,
        ask: &LeaseRequest,
        mut leased: LeaseReply,
    ) -> LeaseReply {
        // `sync` is the part of `need` that was granted.
        if leased.sync < ask.need && leased.retry_after.is_none() {
            leased.retry_after =
                self.guard_context(ask.key, spec, leased.at).1.retry_after.or(Some(PENDING_RETRY));
        }
        leased
    }

    /// Moves leased units out of this region's claim, and claims more for the next lease.
    pub(crate) fn claim_for_lease(&mut self, spec: &LimitSpec, ask: &LeaseRequest, leased: &LeaseReply) {
        if spec.limit.is_strict() {
            self.with_guard(ask.key, &Arc::new(spec.clone()), leased.at, |guard, _| {
                // A lease stands for many requests, so its size must not pass for the cost of one.
                guard.own_claim.assume_cost_of_one();
                if ask.want > ask.need {
                    guard.own_claim.lease(ask.want, leased.granted, leased.at);
                }
            });
        }
    }

    /// Whether a lease request has to be committed even if it gets nothing, because it would start a claim.
    pub(crate) fn starts_claim(&self, spec: &LimitSpec, ask: &LeaseRequest, at: Stamp) -> bool {
        spec.limit.is_strict()
            && ask.want > ask.need
            && !self.replication.guards.get(&ask.key).is_some_and(|guard| guard.own_claim.is_active(at))
    }

    /// Records that a pending request waits for a claim, or no longer does.
    pub(super) fn note_claim_request(&mut self, key: Key, request: &ClaimRequest, at: Stamp) {
        self.with_guard(key, &request.spec, at, |guard, _| match request.units {
            0 => guard.own_claim.end_wait(),
            units => guard.own_claim.wait_for(units, at),
        });
    }

    /// How many of the units that were just admitted no claim covers.
    pub(super) fn spend_claim(&mut self, key: Key, spec: &Arc<LimitSpec>, units: u64, at: Stamp) -> u64 {
        if units == 0 || !spec.limit.is_strict() {
            return 0;
        }
        self.with_guard(key, spec, at, |guard, context| guard.spend(units, context)).unwrap_or(units)
    }

    /// Records an event in its counter's guard.
    pub(super) fn record_in_guard(&mut self, origin: usize, event: &Event) {
        // `Reply` and `Revoke` only cache a reply and withdraw it.
        let is_usage = !matches!(
            event.change,
            Change::Lockout { .. }
                | Change::LockoutCorrection { .. }
                | Change::LockoutEnd
                | Change::Reply { .. }
                | Change::Revoke { .. }
        );
        let is_guarded = event.spec.limit.is_strict() || self.replication.guards.contains_key(&event.key);
        if is_usage && is_guarded {
            self.with_guard(event.key, &event.spec, self.last(), |guard, context| {
                guard.record_event((origin, context.own_region), event, context.at)
            });
        }
    }

    /// Brings a guard up to date, announces its claim, and drops it if it is empty.
    pub(super) fn update_guard(&mut self, key: Key, at: Stamp) {
        // Expired leases are exported first, so that the claim never shrinks ahead of their charge.
        self.expire_leases_of(key, at);
        self.replication.guards_to_update.remove(&key);
        self.replication.waiting_guards.remove(&key);
        let Some(mut guard) = self.replication.guards.remove(&key) else { return };
        let spec = Arc::clone(&guard.spec);
        let (context, peek) = self.guard_context(key, &spec, at);
        guard.apply_acks_and_timeouts(context, || {
            let is_in_use = self.tenant_if_in_use(key, at).is_some();
            let is_current = |stored: &Arc<LimitSpec>| is_in_use && stored.version >= spec.version;
            let stored = self.stored_spec(key).filter(is_current).unwrap_or_else(|| Arc::clone(&spec));
            let (_, counter) = self.read_counter(key, &stored, at);
            (stored, counter)
        });
        let has_room = self.replication.guards.len() < self.keys() + GUARDS_WITHOUT_COUNTER_MAX;
        if let Some(change) = guard.resize_claim(context, peek.reset_after, has_room) {
            let spec = Arc::clone(&spec);
            let event = Event { key, spec, version: self.replication.next_version(), at, change };
            guard.record_event((context.own_region, context.own_region), &event, at);
            self.replication.staged_events.push(event);
        }
        let expects_retry = guard.own_claim.expects_retry(at);
        if !guard.unstable_events.is_empty() || guard.own_claim.is_active(at) || expects_retry {
            self.replication.waiting_guards.insert(key);
        }
        if !guard.is_empty() || expects_retry {
            self.replication.guards.insert(key, guard);
        }
    }

    pub(super) fn guard_context<'a>(
        &'a self,
        key: Key,
        spec: &'a LimitSpec,
        at: Stamp,
    ) -> (GuardContext<'a>, Decision) {
        let (spec, peek) = self.peek_with(None, key, spec, at).expect("a counter without a copy is stored");
        let (links, own_region, leased) = (
            &self.replication.links,
            self.replication.own_region(),
            self.ledger.outstanding(key, at).units(),
        );
        (GuardContext { links, own_region, at, spec, left: peek.remaining, leased }, peek)
    }

    fn admissible(&self, key: Key, spec: &LimitSpec, context: GuardContext<'_>) -> Admissible {
        let regions = spec.limit.region_copy().map_or(1, |copy| u64::from(copy.regions()));
        let unguarded = Admissible { total: context.left / regions, claimed: 0 };
        self.replication.guards.get(&key).map_or(unguarded, |guard| guard.admissible(context))
    }

    /// `None` if the counter is not among those that this shard replicates to other regions.
    fn with_guard<R>(
        &mut self,
        key: Key,
        spec: &Arc<LimitSpec>,
        at: Stamp,
        change: impl FnOnce(&mut Guard, GuardContext<'_>) -> R,
    ) -> Option<R> {
        if !self.replication.replicates(key) {
            return None;
        }
        let regions = self.replication.links.len();
        let mut guard =
            self.replication.guards.remove(&key).unwrap_or_else(|| Guard::new(Arc::clone(spec), regions));
        if spec.limit.is_strict() {
            guard.set_spec(spec, at);
        }
        let result = change(&mut guard, self.guard_context(key, spec, at).0);
        self.replication.guards.insert(key, guard);
        self.replication.guards_to_update.insert(key);
        Some(result)
    }
}
