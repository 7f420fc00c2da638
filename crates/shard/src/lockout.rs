//! Lockouts: after a limit with `block_for` refuses a request, its key is refused for that long.
//!
//! A lockout is an ordinary counter beside the locked one: a sliding log of one unit per `block_for`. It is therefore
//! snapshotted, hashed, bounded and swept like any other. Invariant: requests during a lockout do not extend it.

use leasehold_limit::{Algorithm, Decision, Limit, RetryAfter};
use leasehold_model::{Key, Nanos, Stamp};

use crate::{LimitSpec, Shard, Under};

/// Derives a lockout's key from its counter's. The low half selects the shard and stays.
const KEY_SALT: u64 = u64::from_be_bytes(*b"lockouts");

impl Shard {
    /// How long `key` stays locked out. Lowering `block_for` shortens running lockouts; raising it does not extend them.
    pub(crate) fn locked_for(&self, key: Key, block_for: Nanos, at: Stamp) -> Option<Nanos> {
        let counter = self.table.get(lockout_key(key))?;
        let limit = &self.limits.get(counter.limit).spec.limit;
        let shortened_by = Nanos(limit.period().0.saturating_sub(block_for.0));
        let end = limit.fresh_at(counter.state.get()).before(shortened_by);
        (at < end).then(|| end.since(at))
    }

    /// Starts a lockout. A tenant at its key bound gets none; the limit itself still holds.
    pub(crate) fn lock_out(&mut self, key: Key, spec: &LimitSpec, at: Stamp) {
        self.unlock(key);
        let limit =
            spec.limit.block_for().and_then(|length| Limit::new(Algorithm::SlidingLog, 1, length).ok());
        let Some(limit) = limit.filter(|_| self.has_room(spec.tenant, &[])) else { return };
        let limit = spec.limit.region_copy().into_iter().fold(limit, Limit::with_region_copy);
        let mut state = limit.fresh();
        limit.charge(&mut state, at, 1);
        let id = self.limits.take(&Under { spec: LimitSpec { limit, ..*spec }, carried: Stamp::ZERO });
        if let Some(before) = self.table.put(lockout_key(key), id, state) {
            self.limits.release(before);
        }
    }

    pub(crate) fn unlock(&mut self, key: Key) {
        let key = lockout_key(key);
        // A snapshot with a lease on a missing counter could not be restored.
        if !self.ledger.holds(key)
            && let Some(id) = self.table.remove(key)
        {
            self.limits.release(id);
        }
    }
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
