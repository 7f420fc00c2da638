//! What a leader has admitted from memory and not yet committed: a layer of counters over its applied shard.
//!
//! Invariant: a counter here equals what every replica will have once the usage is applied, and is at most
//! [`Limit::allowance`] admitted units ahead of the log. One entry is in flight at a time, and it carries all usage before its
//! commands. Counters that those commands name are not decided from memory until it is applied.

mod projection;
mod replies;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use leasehold_lease::recall::Recalls;
use leasehold_limit::{Algorithm, CommitMode, Decision, Limit, Operation, State};
use leasehold_model::hash::PrehashedMap;
use leasehold_model::planted::write_behind::{self as planted, Bug};
use leasehold_model::{Key, Nanos, RequestId, Stamp};

pub use self::projection::QueuedCommand;
use self::replies::{Handled, RecentReplies};
use crate::apply::{EvaluatedAcquire, unless_tenant_full};
use crate::evaluate::{Evaluation, TouchedCounter};
use crate::{Acquire, Batch, Charge, Command, Demand, LimitSpec, Refusal, Reply, Shard, Usage, limit_index};

/// Charges that wait for an entry. At the bound, checks commit first.
const CHARGES_MAX: usize = 8 << 10;
/// The table of counters shrinks once it has room for this many times those of one entry.
const CAPACITY_SLACK: usize = 8;
/// A smaller entry counts as one of this many counters.
const CAPACITY_KEPT: usize = 64;

/// The usage that a leader has admitted from memory but not yet committed.
#[derive(Clone, Debug, Default)]
pub struct Uncommitted {
    counters: PrehashedMap<Key, Counter>,
    /// What the next entry will carry.
    usage: Usage,
    /// The counters that the commands in flight name.
    in_flight: BTreeSet<Key>,
    /// The timestamp of their entry, if the shard's time shows when that is applied.
    entry_at: Option<Stamp>,
    /// The units that checks from memory must leave for [queued ones](Self::reserve).
    reserved: BTreeMap<Key, u64>,
    replies: RecentReplies,
}

#[derive(Clone, Debug)]
struct Counter {
    spec: LimitSpec,
    state: State,
    carried: Stamp,
    /// Units in `usage`.
    queued: u64,
    /// Units in the entry in flight.
    in_flight: u64,
    /// When its next lease expires, which `state` does not account for.
    lease_ends: Option<Stamp>,
}

impl Counter {
    /// How far it would be ahead of the log after `units` more.
    const fn ahead_with(&self, units: u64) -> u64 {
        self.queued.saturating_add(self.in_flight).saturating_add(units)
    }
}

impl Acquire {
    /// Whether a leader may answer this before it commits it. A caller's own id has to outlive a crash, so it rules that out.
    #[must_use]
    pub fn fits_allowances(&self, limits: &[LimitSpec]) -> bool {
        let fits = |demand: &Demand| {
            demand.spec(limits).is_some_and(|spec| spec.limit.fits_allowance(demand.ask.max))
        };
        self.id == self.session_id()
            && self.demands.iter().all(|demand| only_reads(limits, demand) || fits(demand))
            && self.demands.iter().any(fits)
    }

    /// Whether it [fits the allowances](Self::fits_allowances), or would need none if it were refused.
    #[must_use]
    pub fn may_use_standing_lease(&self, limits: &[LimitSpec]) -> bool {
        self.fits_allowances(limits)
            || self
                .demands
                .iter()
                .filter_map(|demand| demand.spec(limits))
                .any(|spec| counts_refusals(&spec.limit))
    }

    /// The request id, if a node or a sidecar generated it. A caller's own id comes with `remember_denial`.
    fn session_id(&self) -> Option<RequestId> {
        self.id.filter(|_| !self.remember_denial)
    }

    /// Whether it [fits the allowances](Self::fits_allowances) and [goes without an id](Limit::writes_behind).
    #[must_use]
    pub fn writes_behind(&self, limits: &[LimitSpec]) -> bool {
        let allowed = |demand: &Demand| {
            demand.spec(limits).is_some_and(|spec| spec.limit.writes_behind(demand.ask.max))
        };
        self.id.is_none() && !self.demands.is_empty() && self.demands.iter().all(allowed)
    }
}

impl Uncommitted {
    /// Charges that no entry carries yet.
    #[must_use]
    pub fn queued(&self) -> &[Charge] {
        &self.usage.charges
    }

    /// Whether one more such charge to its counter would have to wait for a commit.
    #[must_use]
    pub fn has_used_allowance(&self, charge: &Charge) -> bool {
        self.counters
            .get(&charge.key)
            .is_some_and(|counter| counter.ahead_with(charge.units) > counter.spec.limit.allowance())
    }

    /// The reply to a command that needs no commit first, because it changes nothing or because `holder` has a standing
    /// lease that covers it. `holder` is the random number that identifies this leader in that lease.
    pub fn answer(
        &mut self,
        shard: &Shard,
        holder: Option<u64>,
        limits: &[LimitSpec],
        command: &Command,
        at: Stamp,
    ) -> Option<Reply> {
        let at = shard.time.read(at);
        let acquire = match command {
            Command::Acquire(acquire) => acquire,
            Command::Lease(lease) => return shard.settled_lease(limits, lease, at),
            Command::Refund(_) | Command::Reset(_) => return None,
        };
        let handled = acquire.session_id().and_then(|id| self.replies.get(id));
        if let Some(Handled::Answered(reply)) = handled {
            return Some(reply.clone());
        }
        let evaluated = match shard.evaluate_acquire(limits, acquire, at, Some(self)) {
            // A refusal at the domain's key bound goes through the log, which makes the sweep look for room.
            Err(reply) => return unless_tenant_full(reply),
            Ok(evaluated) if evaluated.changes_nothing() => return Some(evaluated.into_reply()),
            // Like any denial, it is remembered only under a caller's id.
            Ok(evaluated)
                if !acquire.remember_denial
                    && evaluated.evaluation.acquired.is_shadow_refusal()
                    && evaluated.changes_no_counter() =>
            {
                return Some(evaluated.into_reply());
            }
            Ok(evaluated) => evaluated,
        };
        let is_covered = shard.leader_permissions.lease.is_some_and(|lease| {
            Some(lease.holder) == holder && (at < lease.until || planted::is(Bug::StandingLeaseOverrun))
        });
        let Evaluation { acquired, touched, lockouts } = &evaluated.evaluation;
        let may_charge = |(demand, decision): (&Demand, &Decision)| {
            let Some(spec) = demand.spec(limits) else { return false };
            let is_charged = touched.iter().any(|touched| touched.key == demand.key);
            (only_reads(limits, demand) || replays_exactly(&spec.limit, demand, decision))
                && (!is_charged || self.may_charge(shard, spec, acquire, (demand, decision), at))
        };
        let may_answer = is_covered
            && (shard.replication.has_feature_level_10() || acquire.writes_behind(limits))
            && acquire.id == acquire.session_id()
            && acquire.demands.len() == acquired.decisions.len()
            && handled.is_none()
            && lockouts.is_empty()
            && self.queued().len() < CHARGES_MAX
            && acquire.demands.iter().zip(&acquired.decisions).all(may_charge);
        let reply = may_answer.then(|| self.charge(shard, limits, acquire, evaluated, at))?;
        if let Some(id) = acquire.id {
            self.replies.insert(id, Handled::Answered(reply.clone()), at);
        }
        Some(reply)
    }

    /// Notes that `acquire` is to go into an entry. Returns its reply instead if it was answered from memory before.
    pub fn enqueue(&mut self, limits: &[LimitSpec], acquire: &Acquire, at: Stamp) -> Option<Reply> {
        let id = acquire.session_id().filter(|_| acquire.may_use_standing_lease(limits))?;
        if let Some(Handled::Answered(reply)) = self.replies.get(id) {
            return Some(reply.clone());
        }
        self.replies.insert(id, Handled::Queued, at);
        None
    }

    /// Keeps later checks from taking the tokens of a queued one, which passes even if it is then refused. This lasts until the
    /// next entry is applied.
    pub fn reserve(&mut self, acquire: &Acquire) {
        for demand in &acquire.demands {
            let units = self.reserved.entry(demand.key).or_default();
            *units = units.saturating_add(demand.ask.max);
        }
    }

    /// Undoes [`Self::enqueue`]. No entry may be in flight, since it could carry a copy of `acquire`.
    pub fn dequeue(&mut self, acquire: &Acquire) {
        if let Some(id) = self.queued_id(acquire) {
            self.replies.remove(id);
        }
    }

    /// As [`Self::dequeue`], for a check whose caller has given up. Its retries are refused, and charge nothing.
    pub fn abandon(&mut self, acquire: &Acquire, at: Stamp) {
        if let Some(id) = self.queued_id(acquire) {
            self.replies.insert(id, Handled::Answered(Reply::Refused(Refusal::RequestIdReused)), at);
        }
    }

    /// What `acquire` would be answered at `at`.
    #[must_use]
    pub fn preview(&self, shard: &Shard, limits: &[LimitSpec], acquire: &Acquire, at: Stamp) -> Reply {
        shard
            .evaluate_acquire(limits, acquire, shard.time.read(at), Some(self))
            .map_or_else(|reply| reply, EvaluatedAcquire::into_reply)
    }

    /// [`Shard::review_reply`] for a reply of [`Self::answer`] or [`Self::preview`].
    pub fn review(
        &self,
        shard: &Shard,
        recalls: &mut Recalls,
        limits: &[LimitSpec],
        acquire: &Acquire,
        reply: &mut Reply,
        at: Stamp,
    ) {
        shard.review_acquire(recalls, limits, acquire, reply, at, Some(self));
    }

    /// The usage for the entry that carries `batch`. Call [`Self::applied`] before the next, or drop `self` if the entry's
    /// fate is unknown.
    pub fn start_entry(&mut self, batch: &Batch) -> Usage {
        self.in_flight = batch.commands.iter().flat_map(Command::keys).collect();
        #[expect(clippy::iter_over_hash_type, reason = "each counter is changed by itself")]
        for counter in self.counters.values_mut() {
            counter.in_flight = mem::take(&mut counter.queued);
        }
        mem::take(&mut self.usage)
    }

    /// Notes the timestamp of the entry in flight, and the counters that it changes without a command.
    pub fn complete_entry(&mut self, shard: &Shard, at: Stamp, keys: impl Iterator<Item = Key>) {
        self.entry_at = (shard.last() < at).then_some(at);
        self.in_flight.extend(keys);
    }

    /// The entry in flight has been applied to the shard.
    pub fn applied(&mut self) {
        self.in_flight.clear();
        self.reserved.clear();
        let used = self.counters.len();
        self.counters.retain(|_, counter| {
            counter.in_flight = 0;
            counter.queued > 0
        });
        // Steady load keeps its table, and a burst's is freed.
        if self.counters.capacity() > CAPACITY_SLACK * used.max(CAPACITY_KEPT) {
            self.counters.shrink_to(used);
        }
    }

    /// The counter as of `at`, if it is ahead of the log. One that is converted to `spec` must not be charged from memory.
    pub(crate) fn load(
        &self,
        shard: &Shard,
        key: Key,
        limit_index: usize,
        spec: &LimitSpec,
        at: Stamp,
    ) -> Option<TouchedCounter> {
        let counter = self.counters.get(&key)?;
        // The shard has an entry a moment before its leader is told. Only the shard has the effect of its commands.
        if self.entry_at.is_some_and(|entry| shard.last() >= entry) && self.in_flight.contains(&key) {
            return None;
        }
        let own = &counter.spec;
        let is_converted = !own.limit.has_same_parameters(&spec.limit);
        if is_converted && (spec.version < own.version || own.limit.fresh_at(&counter.state) <= at) {
            return None;
        }
        let mut state = counter.state.clone();
        if let Some(end) = counter.lease_ends.filter(|&end| end <= at) {
            let unexpired = shard.ledger.outstanding(key, end.before(Nanos(1)));
            let mut out = unexpired.units();
            for ended in unexpired.due().iter().take_while(|expiry| expiry.at <= at) {
                own.limit.spent(&mut state, ended.at, ended.units, out);
                out = out.saturating_sub(ended.units);
            }
        }
        let mut touched = TouchedCounter::new(key, limit_index, spec.limit.fresh(), true);
        touched.carried = counter.carried;
        Some(shard.carry_over(touched, (own, state), spec, at))
    }

    /// The limit under which a counter is ahead of the log, if that is newer than `spec`.
    pub(crate) fn newer_limit(&self, key: Key, spec: &LimitSpec) -> Option<&LimitSpec> {
        Some(&self.counters.get(&key)?.spec).filter(|own| own.version > spec.version)
    }

    fn queued_id(&self, acquire: &Acquire) -> Option<RequestId> {
        acquire.session_id().filter(|&id| matches!(self.replies.get(id), Some(Handled::Queued)))
    }

    /// Whether a takeover would charge the counter at least what it is then ahead by.
    fn may_charge(
        &self,
        shard: &Shard,
        spec: &LimitSpec,
        acquire: &Acquire,
        (&Demand { key, ask, .. }, decision): (&Demand, &Decision),
        at: Stamp,
    ) -> bool {
        // Losing the count of a refused request over-admits nothing.
        let is_covered = |spec| !decision.allowed || shard.standing_lease_covers(spec, at);
        let is_leased = shard.is_leased(key);
        if acquire.demands.iter().filter(|demand| demand.key == key).count() > 1
            || !is_covered(spec)
            || self.reserved.get(&key).is_some_and(|&units| decision.allowed && decision.remaining < units)
            || (is_leased
                && !(shard.replication.has_feature_level_10()
                    && matches!(spec.limit.operation(), Operation::Check | Operation::Count)))
            || (self.in_flight.contains(&key) && !planted::is(Bug::InFlightIgnored))
        {
            return false;
        }
        let stored = shard.table.get(key).map(|stored| (&shard.limits.get(stored.limit).spec, stored.state));
        let stored = stored.filter(|(stored, state)| is_leased || stored.limit.fresh_at(state.get()) > at);
        if stored
            .as_ref()
            .is_some_and(|&(stored, _)| !stored.limit.has_same_parameters(&spec.limit) || !is_covered(stored))
        {
            return false;
        }
        if let Some(counter) = self.counters.get(&key) {
            let fits = !decision.allowed
                || counter.ahead_with(ask.max) <= spec.limit.allowance()
                || planted::is(Bug::UncommittedUnbounded);
            return fits
                && counter.lease_ends.is_none_or(|end| at < end)
                && counter.spec.limit.has_same_parameters(&spec.limit);
        }
        // Replicas may have swept a fresh counter by the time they replay this, so it needs room like a new one.
        let unlogged = self.counters.len() + self.in_flight.len() + acquire.demands.len();
        stored.is_some() || shard.has_room_for_key_after(spec.tenant, unlogged, unlogged)
    }

    fn charge(
        &mut self,
        shard: &Shard,
        limits: &[LimitSpec],
        acquire: &Acquire,
        evaluated: EvaluatedAcquire,
        at: Stamp,
    ) -> Reply {
        let (mut touched, acquired) = (evaluated.evaluation.touched, evaluated.evaluation.acquired);
        for (demand, decision) in acquire.demands.iter().zip(&acquired.decisions) {
            let touched = touched.iter_mut().find(|touched| touched.key == demand.key);
            let Some((touched, spec)) = touched.zip(demand.spec(limits)) else { continue };
            let state = touched.state.take().unwrap_or_else(|| {
                let stored = shard.table.get(demand.key).expect("a counter without a copy is stored");
                let mut state = stored.state.into_owned();
                spec.limit.charge(&mut state, at, touched.deferred_charge);
                state
            });
            let (queued, in_flight) =
                self.counters.get(&demand.key).map_or((0, 0), |counter| (counter.queued, counter.in_flight));
            let units =
                if spec.limit.operation().is_unconditional() { demand.ask.max } else { decision.granted };
            let queued = queued.saturating_add(units);
            let lease_ends = shard.ledger.outstanding(demand.key, at).due().first().map(|expiry| expiry.at);
            self.counters.insert(
                demand.key,
                Counter {
                    spec: spec.clone(),
                    state,
                    carried: touched.carried,
                    queued,
                    in_flight,
                    lease_ends,
                },
            );
            let limit = limit_index(&mut self.usage.limits, spec);
            self.usage.charges.push(Charge { key: demand.key, limit, units, at });
        }
        Reply::Acquired(acquired)
    }
}

/// Whether it is a peek, as a check under a concurrency rule is. That needs no allowance.
fn only_reads(limits: &[LimitSpec], demand: &Demand) -> bool {
    demand.ask.is_peek() && demand.operation(limits) == Operation::Check
}

/// Whether a replica that charges the demand's units reaches the state that `decision` describes.
fn replays_exactly(limit: &Limit, demand: &Demand, decision: &Decision) -> bool {
    if limit.operation() == Operation::Count && !decision.allowed {
        return counts_refusals(limit);
    }
    let may_be_debt =
        limit.operation() == Operation::Overdraw && decision.granted > 1 && decision.remaining == 0;
    limit.fits_allowance(demand.ask.max) && !may_be_debt
}

/// Whether refused requests count, as under a ratelimit file, and may be counted from memory.
fn counts_refusals(limit: &Limit) -> bool {
    limit.operation() == Operation::Count
        && limit.commit_mode() == CommitMode::WriteBehind
        && matches!(limit.algorithm(), Algorithm::FixedWindow(_))
        && !limit.is_strict()
}
