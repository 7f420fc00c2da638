//! `Clone` and `Hash` for wallets, so that the model checker can branch and deduplicate states.
//!
//! Only in tests: two copies of one wallet would spend the same tokens.

use std::hash::{Hash, Hasher};

use leasehold_model::Key;

use super::Wallet;
use super::entry::Entry;
use super::leases::Leases;

impl<L: Clone> Clone for Wallet<L> {
    fn clone(&self) -> Self {
        let Self {
            shared,
            session,
            next_seq,
            next_ticket,
            keys,
            timers,
            ready,
            in_flight_keys,
            replies,
            slab,
            refill_speed,
        } = self;
        let slab = slab.clone();
        let copied = |(&key, entry): (&Key, &Entry<L>)| {
            let mut entry = entry.clone();
            entry.leases.rebind(slab.cells().hold(key).expect("every key has a cell"));
            (key, entry)
        };
        Self {
            keys: keys.iter().map(copied).collect(),
            shared: shared.clone(),
            session: *session,
            next_seq: *next_seq,
            next_ticket: *next_ticket,
            timers: timers.clone(),
            ready: ready.clone(),
            in_flight_keys: in_flight_keys.clone(),
            replies: replies.clone(),
            slab,
            refill_speed: *refill_speed,
        }
    }
}

impl Hash for Leases {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.parts().hash(hasher);
        self.cell().hash(hasher);
    }
}

/// Covers the state that affects behaviour, but not statistics or id counters.
impl<L: Hash> Hash for Wallet<L> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { shared, session, keys, ready, replies, .. } = self;
        (session, keys, ready, replies).hash(hasher);
        (shared.edge, shared.round_trip, shared.draining).hash(hasher);
    }
}
