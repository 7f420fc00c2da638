//! `Clone` and `Hash` for wallets, so that the model checker can branch and deduplicate states.
//!
//! Only in tests: two copies of one wallet would spend the same tokens.
//!
//! `shared` is the state that all keys of a wallet have in common, and `replies` is a broker's reply cache.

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
            send_queue,
            in_flight_keys,
            replies,
            cell_allocator,
            refill_speed,
            limit_of,
        } = self;
        let cell_allocator = cell_allocator.clone();
        let copied = |(&key, entry): (&Key, &Entry<L>)| {
            let mut entry = entry.clone();
            // The entry must get a handle to the copy of its cell, or both wallets would spend from one.
            let copied_cell = cell_allocator.cells().hold(key).expect("every key has a cell");
            entry.leases.set_cell_handle(copied_cell);
            (key, entry)
        };
        Self {
            keys: keys.iter().map(copied).collect(),
            shared: shared.clone(),
            session: *session,
            next_seq: *next_seq,
            next_ticket: *next_ticket,
            timers: timers.clone(),
            send_queue: send_queue.clone(),
            in_flight_keys: in_flight_keys.clone(),
            replies: replies.clone(),
            cell_allocator,
            refill_speed: *refill_speed,
            limit_of: *limit_of,
        }
    }
}

impl Hash for Leases {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fields_without_cell().hash(hasher);
        self.cell().hash(hasher);
    }
}

/// Covers the state that affects behaviour, but not statistics or id counters.
impl<L: Hash> Hash for Wallet<L> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { shared, session, keys, send_queue, replies, .. } = self;
        (session, keys, send_queue, replies).hash(hasher);
        (shared.edge, shared.round_trip, shared.draining, shared.rules_changed_at).hash(hasher);
    }
}
