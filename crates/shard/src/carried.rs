//! The stamp of a counter's last conversion to another limit, [`StoredLimit::carried`](crate::StoredLimit::carried).
//!
//! Invariant: it is a whole second, or one nanosecond later if the conversion may have *overcounted*: it kept usage that the
//! new limit would have forgotten by then. Such usage refuses requests, but starts no lockout.

use leasehold_limit::{Limit, State};
use leasehold_model::{Nanos, Stamp};

use crate::Shard;

const OVERCOUNTED: Nanos = Nanos(1);

impl Shard {
    /// The stamp of a counter that was converted from `old` to `new`, and is in `state` at `at`.
    pub(crate) fn carried_stamp(
        &self,
        (old, old_carried): (&Limit, Stamp),
        new: &Limit,
        state: &State,
        at: Stamp,
    ) -> Stamp {
        // Rounded up, so that the counters of one change of rules share a few interned limits.
        let second = Stamp::ZERO.after(Nanos::from_secs(at.since(Stamp::ZERO).secs_ceil()));
        // Older replicas store the whole second, and must reach the same state.
        let overcounts = self.replication.has_feature_level_10()
            && (new.may_overcount_usage_of(old, at) || is_overcounted(old, old_carried, at))
            && at < new.fresh_at(state);
        if overcounts { second.after(OVERCOUNTED) } else { second }
    }
}

/// Whether a counter under `limit` may still hold usage that its conversion overcounted.
pub(crate) fn is_overcounted(limit: &Limit, carried: Stamp, at: Stamp) -> bool {
    carried.0 % Nanos::from_secs(1).0 == OVERCOUNTED.0 && at < limit.charge_expiry(limit.cap(), carried)
}
