//! Incremental eviction of counters that are fresh and have no outstanding tokens. Nothing else is ever evicted.
//!
//! Invariant: each command scans a bounded number of counters, and eviction changes no answer except for a tenant at
//! its key limit. The cursor is replicated, so replicas evict the same counters at the same command.

use leasehold_model::planted::{self, Bug};
use leasehold_model::{Key, Stamp};

use crate::table::Counter;
use crate::{Refusal, Reply, Shard};

/// Counters scanned per key in a command. Each key adds at most one counter, so the sweep outpaces any flood.
const SCAN_PER_KEY: usize = 2;
/// Extra counters scanned after a refusal at the key limit.
const SCAN_WHEN_FULL: usize = 64;
/// Counters scanned by an empty batch, so that an idle shard frees memory too.
const SCAN_PER_TICK: usize = 256;

impl Shard {
    pub(crate) fn sweep_after(&mut self, keys_in_command: usize, reply: &Reply, at: Stamp) {
        let items_max = usize::try_from(self.bounds.items_max).unwrap_or(usize::MAX);
        let full = matches!(reply, Reply::Refused(Refusal::KeysFull(_)));
        let count = SCAN_PER_KEY * keys_in_command.min(items_max) + if full { SCAN_WHEN_FULL } else { 0 };
        self.sweep(count, at);
    }

    pub(crate) fn sweep_after_charge(&mut self, at: Stamp) {
        self.sweep(SCAN_PER_KEY, at);
    }

    /// Handles an empty batch: drops some expired replies, expired leases and fresh counters.
    pub(crate) fn tick(&mut self, at: Stamp) {
        self.replies.expire(at, self.bounds.retry_window, SCAN_PER_TICK);
        self.expire_leases(at, SCAN_PER_TICK);
        self.sweep(SCAN_PER_TICK, at);
    }

    /// Scans up to `count` counters from the cursor. At the end of the key space it resets the cursor and stops.
    fn sweep(&mut self, mut count: usize, at: Stamp) {
        while count > 0 {
            let (mut last, mut is_fresh) = (None, false);
            for Counter { key, limit: id, state } in self.table.run_from(self.cursor).take(count) {
                let state = self.after_lease_expiry(key, &self.limits.get(id).spec.limit, state, at);
                is_fresh = self.is_fresh(key, id, state.get(), at)
                    || (planted::is(Bug::NonFreshEvicted) && !self.is_leased(key));
                (last, count) = (Some(key), count - 1);
                if is_fresh {
                    break;
                }
            }
            let Some(key) = last else {
                self.cursor = Key::MIN;
                return;
            };
            self.cursor = Key::from_u128(key.to_u128().wrapping_add(1));
            if is_fresh {
                self.drop_expired_leases(key, at);
                self.drop_counter(key);
            }
        }
    }
}
