//! What this process did for requests with an id while their owners were unreachable, so that it does not do it again.
//!
//! Invariant: an entry counts for the retry window. Memory is bounded by forgetting the older of two generations.

use std::collections::BTreeMap;
use std::mem;

use leasehold_model::{Nanos, Stamp};
use parking_lot::Mutex;

use crate::RetryWindow;

/// Open reservations, or charges under request ids, in one generation. The estimate of a forgotten reservation stays charged,
/// and the retry of a forgotten charge counts again.
const REMEMBERED_MAX: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct RetryTable<K, V> {
    generations: Mutex<[BTreeMap<K, (Stamp, V)>; 2]>,
    window: RetryWindow,
}

impl<K: Ord, V: Clone> RetryTable<K, V> {
    pub(crate) fn new(window: RetryWindow) -> Self {
        Self { generations: Mutex::default(), window }
    }

    pub(crate) fn get(&self, key: &K, now: Stamp) -> Option<V> {
        let (at, value) =
            self.generations.lock().iter().find_map(|generation| generation.get(key).cloned())?;
        (now.since(at) < Nanos::from(self.window.get())).then_some(value)
    }

    pub(crate) fn insert(&self, key: K, value: V, now: Stamp) {
        remember(&self.generations, key, (now, value));
    }
}

/// Inserts into the recent one of two generations. When that is full, the older one is forgotten.
pub(crate) fn remember<K: Ord, V>(generations: &Mutex<[BTreeMap<K, V>; 2]>, key: K, value: V) {
    let [recent, older] = &mut *generations.lock();
    if recent.len() >= REMEMBERED_MAX {
        *older = mem::take(recent);
    }
    recent.insert(key, value);
}
