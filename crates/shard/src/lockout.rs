//! Lockouts: after a limit with `block_for` refuses a request, its key is refused for that long.
//!
//! A lockout is an ordinary counter beside the locked one: a sliding log of one unit per `block_for`. It is therefore
//! snapshotted, hashed, bounded and swept like any other. Invariant: requests during a lockout do not extend it.
//! Its entry holds the tokens that the refused request lacked. It ends early once that many are returned of the charges before it.
//!
//! After a takeover, a key may be refused only for the takeover's precautionary charge. One refusal
//! per token of that charge is therefore *excused*: it starts no lockout, and is counted in a
//! second such log.

use leasehold_limit::{Algorithm, Decision, Limit, RetryAfter, State};
use leasehold_model::{Key, Nanos, Stamp};

use crate::{Acquire, Demand, LimitSpec, Shard, StoredLimit};

/// Derives a lockout's key from its counter's. The low half selects the shard and stays.
const KEY_SALT: u64 = u64::from_be_bytes(*b"lockouts");
/// The same for the count of its excused refusals.
const EXCUSED_SALT: u64 = u64::from_be_bytes(*b"excusals");
/// The same for the key that a shadow rule locks.
const SHADOW_SALT: u64 = u64::from_be_bytes(*b"shadowed");

/// The latest takeovers that can excuse refusals.
const TAKEOVER_HISTORY_MAX: usize = 32;

/// A refusal under `block_for`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockingRefusal {
    pub(crate) counter: Key,
    pub(crate) locked_key: Key,
    pub(crate) limit_index: usize,
    /// The tokens that it lacked.
    pub(crate) shortfall: u64,
}

impl Shard {
    /// The key whose lockout applies to a demand. A shadow rule has its own, which refuses nobody once the rule is enforced.
    pub(crate) fn locked_key(&self, demand: &Demand) -> Key {
        if demand.shadow && self.replication.has_feature_level_10() {
            shadow_key(demand.key)
        } else {
            demand.key
        }
    }

    /// How long `key` stays locked out. Lowering `block_for` shortens running lockouts; raising it does not extend them.
    pub(crate) fn locked_for(&self, key: Key, block_for: Nanos, at: Stamp) -> Option<Nanos> {
        let counter = self.table.get(lockout_key(key))?;
        let limit = &self.limits.get(counter.limit).spec.limit;
        let shortened_by = Nanos(limit.period().0.saturating_sub(block_for.0));
        let end = limit.fresh_at(counter.state.get()).before(shortened_by);
        (at < end).then(|| end.since(at))
    }

    /// Whether a refusal of `key` now starts no lockout.
    pub(crate) fn is_refusal_excused(&self, key: Key, spec: &LimitSpec, at: Stamp) -> bool {
        self.excusing_takeover(key, spec, at).is_some()
    }

    /// The counters whose lockouts `acquire` would start, each with the tokens that it lacks there.
    #[must_use]
    pub fn lockout_shortfalls(&self, limits: &[LimitSpec], acquire: &Acquire, at: Stamp) -> Vec<(Key, u64)> {
        if limits.iter().all(|spec| spec.limit.block_for().is_none()) {
            return Vec::new();
        }
        let evaluation = self.evaluate(limits, &acquire.demands, self.time.read(at), None);
        let refusals = evaluation.into_iter().flat_map(|evaluation| evaluation.lockouts);
        refusals.map(|refusal| (refusal.counter, refusal.shortfall)).collect()
    }

    /// The oldest takeover whose charge may still count, and has excused fewer refusals of `key` than it has tokens.
    fn excusing_takeover(&self, key: Key, spec: &LimitSpec, at: Stamp) -> Option<Stamp> {
        let excused = self.table.get(excused_key(key)).map_or(0, |counter| {
            self.limits.get(counter.limit).spec.limit.charged(counter.state.get(), at, 0)
        });
        let used_up = usize::try_from(excused.checked_div(spec.limit.allowance())?).ok()?;
        let is_recent = |&takeover: &Stamp| at.since(takeover) < spec.limit.crash_charge_duration();
        // Even one that found this limit idle, because the counter may have had another then.
        self.replication.takeover_history.iter().copied().filter(is_recent).nth(used_up)
    }

    /// Remembers a takeover for the refusals that it excuses.
    pub(crate) fn excuse_takeover(&mut self, at: Stamp) {
        let history = &mut self.replication.takeover_history;
        history.push(at);
        history.drain(..history.len().saturating_sub(TAKEOVER_HISTORY_MAX));
    }

    /// Starts a lockout, or counts the refusal as excused.
    pub(crate) fn record_refusal(&mut self, refusal: LockingRefusal, limits: &[LimitSpec], at: Stamp) {
        let (key, spec) = (refusal.locked_key, &limits[refusal.limit_index]);
        if let Some(takeover) = self.excusing_takeover(key, spec, at) {
            // Dated at its takeover, it expires with that one, and uses up no later one's excuses.
            let excuses_max = spec.limit.allowance() * TAKEOVER_HISTORY_MAX as u64;
            self.charge_log(
                excused_key(key),
                spec,
                (excuses_max, spec.limit.crash_charge_duration()),
                1,
                takeover,
            );
        } else {
            // Older replicas store one token, and must reach the same state.
            let shortfall = if self.replication.has_feature_level_10() { refusal.shortfall } else { 1 };
            self.lock_out(key, spec, shortfall, at);
            self.export_lockout(key, spec, shortfall, at);
        }
    }

    /// Starts a lockout. A tenant at its key bound gets none; the limit itself still holds.
    pub(crate) fn lock_out(&mut self, key: Key, spec: &LimitSpec, shortfall: u64, at: Stamp) {
        self.unlock(key);
        if let Some(length) = spec.limit.block_for() {
            self.charge_log(lockout_key(key), spec, (1, length), shortfall, at);
        }
    }

    /// Adds units to the sliding log at `key`, which belongs to a counter under `spec`.
    fn charge_log(&mut self, key: Key, spec: &LimitSpec, (n, period): (u64, Nanos), units: u64, at: Stamp) {
        let limit = Limit::new(Algorithm::SlidingLog, n, period).ok();
        let Some(limit) = limit.filter(|_| self.has_room_for_key(spec.tenant, &[])) else { return };
        let limit = spec.limit.region_copy().into_iter().fold(limit, Limit::with_region_copy);
        let stored =
            self.table.get(key).filter(|_| !self.is_leased(key)).map(|counter| counter.state.into_owned());
        let mut state =
            stored.filter(|state| matches!(state, State::Log(_))).unwrap_or_else(|| limit.fresh());
        limit.charge(&mut state, at, units);
        let never_carried_over = Stamp::ZERO;
        self.put_counter(
            key,
            &StoredLimit { spec: LimitSpec { limit, ..*spec }, carried: never_carried_over },
            state,
        );
    }

    /// Corrects, here and at the peers, the shortfall of a lockout that began while a charge of `before` tokens counted, which are
    /// now `after`.
    pub(crate) fn correct_lockouts(
        &mut self,
        counter: Key,
        (before, after): (u64, u64),
        (limit, charged_at): (&Limit, Stamp),
        at: Stamp,
    ) {
        let counted = charged_at..limit.charge_expiry(before, charged_at);
        for key in lockable_keys(counter) {
            let Some(began) = self.lockout_start(key).filter(|began| counted.contains(began)) else {
                continue;
            };
            let [before, after] = [before, after].map(|units| limit.weighted(units, charged_at, began));
            if before != after && self.correct_lockout(key, (before, after), at) {
                self.export_lockout_correction(key, (before, after), at);
            }
        }
    }

    /// When the stored lockout of `key` began.
    pub(crate) fn lockout_start(&self, key: Key) -> Option<Stamp> {
        let lockout = self.table.get(lockout_key(key))?;
        Some(start_and_shortfall(lockout.state.get())?.0)
    }

    /// Returns whether the lockout goes on with another shortfall. If none is left, it ends here and at the peers.
    pub(crate) fn correct_lockout(&mut self, key: Key, (before, after): (u64, u64), at: Stamp) -> bool {
        let Some(lockout) = self.table.get(lockout_key(key)) else { return false };
        let (id, mut state) = (lockout.limit, lockout.state.into_owned());
        let Some((began, shortfall)) = start_and_shortfall(&state) else { return false };
        let limit = &self.limits.get(id).spec.limit;
        if after >= before {
            limit.record_past(&mut state, at, after - before, began, 0);
        } else if before - after < shortfall {
            limit.refund(&mut state, at, before - after, began);
        } else {
            if !self.is_own_lockout(key) {
                self.export_unlock(key, at);
            }
            self.end_lockout(key, at);
            return false;
        }
        self.table.put(lockout_key(key), id, state);
        true
    }

    pub(crate) fn unlock(&mut self, key: Key) {
        let key = lockout_key(key);
        // A snapshot with a lease on a missing counter could not be restored.
        if !self.is_leased(key)
            && let Some(id) = self.table.remove(key)
        {
            self.limits.release(id);
        }
    }
}

fn start_and_shortfall(lockout: &State) -> Option<(Stamp, u64)> {
    let State::Log(log) = lockout else { return None };
    log.entries().back().copied()
}

/// The decision of a counter that is locked out for `left` more.
pub(crate) fn locked(decision: Decision, left: Nanos) -> Decision {
    Decision {
        allowed: false,
        granted: 0,
        remaining: 0,
        retry_after: decision.retry_after.max(Some(RetryAfter::In(left))),
        reset_after: decision.reset_after.max(left),
        next_unit_after: decision.next_unit_after.max(left),
        wait: None,
    }
}

pub(crate) const fn lockout_key(key: Key) -> Key {
    Key { high: key.high ^ KEY_SALT, low: key.low }
}

/// The keys that a counter's enforced rule and its shadow rule lock.
pub(crate) const fn lockable_keys(counter: Key) -> [Key; 2] {
    [counter, shadow_key(counter)]
}

const fn shadow_key(key: Key) -> Key {
    Key { high: key.high ^ SHADOW_SALT, low: key.low }
}

pub(crate) const fn excused_key(key: Key) -> Key {
    Key { high: key.high ^ EXCUSED_SALT, low: key.low }
}
