//! Counts how often a leader has recently refused each strict counter. It is a hint, and is not replicated.

use std::collections::BTreeMap;
use std::mem;

use leasehold_model::{Key, Nanos, Stamp};

const INTERVAL: Nanos = Nanos::from_secs(1);
/// Counters per interval. Further ones are not counted.
const KEYS_MAX: usize = 1 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct Refusals {
    /// The number of the current interval.
    interval: u64,
    current: BTreeMap<Key, u64>,
    previous: BTreeMap<Key, u64>,
}

impl Refusals {
    pub(super) fn add(&mut self, key: Key, at: Stamp) {
        self.advance(at);
        if self.current.len() < KEYS_MAX || self.current.contains_key(&key) {
            *self.current.entry(key).or_default() += 1;
        }
    }

    /// The refusals of this second or the last one, whichever has more.
    pub(super) fn per_second(&mut self, key: Key, at: Stamp) -> u64 {
        self.advance(at);
        self.current.get(&key).max(self.previous.get(&key)).copied().unwrap_or(0)
    }

    fn advance(&mut self, at: Stamp) {
        let interval = (at.0 / INTERVAL.0).max(self.interval);
        for _ in (self.interval..interval).take(2) {
            self.previous = mem::take(&mut self.current);
        }
        self.interval = interval;
    }
}
