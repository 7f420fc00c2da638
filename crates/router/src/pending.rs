//! The table of requests in progress, for a node's router and a sidecar's streams. One timer serves them all.

use std::collections::{BTreeMap, BTreeSet};

/// Requests by serial number, each due at a time of type `T`.
#[derive(Debug)]
pub struct Pending<T, V> {
    requests: BTreeMap<u64, (T, V)>,
    timers: BTreeSet<(T, u64)>,
}

impl<T, V> Default for Pending<T, V> {
    fn default() -> Self {
        Self { requests: BTreeMap::new(), timers: BTreeSet::new() }
    }
}

impl<T: Copy + Ord, V> Pending<T, V> {
    /// Adds a request, or replaces the one with this number.
    pub fn insert(&mut self, number: u64, due: T, request: V) {
        if let Some((earlier, _)) = self.requests.insert(number, (due, request)) {
            self.timers.remove(&(earlier, number));
        }
        self.timers.insert((due, number));
    }

    /// Removes a request with its timer.
    pub fn remove(&mut self, number: u64) -> Option<V> {
        let (due, request) = self.requests.remove(&number)?;
        self.timers.remove(&(due, number));
        Some(request)
    }

    /// The request with this number.
    #[must_use]
    pub fn get(&self, number: u64) -> Option<&V> {
        self.requests.get(&number).map(|(_, request)| request)
    }

    /// The same, for a change that keeps its time.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut V> {
        self.requests.get_mut(&number).map(|(_, request)| request)
    }

    /// The requests with a lower number.
    pub fn before(&self, number: u64) -> impl Iterator<Item = &V> {
        self.requests.range(..number).map(|(_, (_, request))| request)
    }

    /// The time and number of the request that is due first.
    #[must_use]
    pub fn first_due(&self) -> Option<(T, u64)> {
        self.timers.first().copied()
    }

    /// How many requests there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.requests.len()
    }
}
