//! Heavy hitters of one stream in bounded memory: the Space-Saving sketch (Metwally, Agrawal and El Abbadi, "Efficient
//! computation of frequent and top-k elements in data streams", 2005).
//!
//! Invariant: an entry's count is never below its key's true count, and above it by its `error` at most; a key that isn't
//! held has a true count of [`Sketch::unlisted_max`] at most, which is at most 1/[`ENTRIES_MAX`] of the total. Pure.

use leasehold_model::Key;

/// Tracked keys: few enough for a linear scan. When full, a new key replaces the one with the smallest count, and inherits
/// that count as its error.
pub const ENTRIES_MAX: usize = 128;

/// Counts of the keys that were seen most often.
#[derive(Clone, Debug)]
pub struct Sketch<V> {
    entries: Vec<Entry<V>>,
    total: u64,
}

/// One tracked key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<V> {
    /// The key.
    pub key: Key,
    /// An upper bound on its occurrences.
    pub count: u64,
    /// The most by which `count` is too high.
    pub error: u64,
    /// Denials since the key has been tracked.
    pub refused: u64,
    /// The caller's data for this key.
    pub value: V,
}

impl<V> Default for Sketch<V> {
    fn default() -> Self {
        Self { entries: Vec::new(), total: 0 }
    }
}

impl<V> Sketch<V> {
    /// Records one occurrence. `value` is called if the key is not tracked yet.
    pub fn record(&mut self, key: Key, refused: bool, value: impl FnOnce() -> V) {
        self.record_many(key, 1, refused.into(), value);
    }

    /// Records `seen` occurrences, of which `refused` were denials.
    pub fn record_many(&mut self, key: Key, seen: u64, refused: u64, value: impl FnOnce() -> V) {
        self.total = self.total.saturating_add(seen);
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.key == key) {
            entry.count = entry.count.saturating_add(seen);
            entry.refused = entry.refused.saturating_add(refused);
            return;
        }
        let new = |error: u64, value| Entry { key, count: error.saturating_add(seen), error, refused, value };
        if self.entries.len() < ENTRIES_MAX {
            self.entries.push(new(0, value()));
        } else if let Some(least) = self.entries.iter_mut().min_by_key(|entry| entry.count) {
            *least = new(least.count, value());
        }
    }

    /// The caller's data for a key, if it is tracked.
    pub(crate) fn value_mut(&mut self, key: Key) -> Option<&mut V> {
        self.entries.iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.value)
    }

    /// The tracked keys, unordered.
    #[must_use]
    pub fn entries(&self) -> &[Entry<V>] {
        &self.entries
    }

    /// The occurrences of all keys.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.total
    }

    /// An upper bound on the occurrences of any untracked key.
    #[must_use]
    pub fn unlisted_max(&self) -> u64 {
        if self.entries.len() < ENTRIES_MAX {
            return 0;
        }
        self.entries.iter().map(|entry| entry.count).min().unwrap_or_default()
    }
}

impl<V: Clone> Sketch<V> {
    /// Merges two sketches into up to twice as many entries, with the same error bounds.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Vec<Entry<V>> {
        let mut both: Vec<_> = self.entries.iter().map(other.adder()).collect();
        let ours = |entry: &&Entry<V>| self.entries.iter().any(|held| held.key == entry.key);
        both.extend(other.entries.iter().filter(|entry| !ours(entry)).map(self.adder()));
        both
    }

    /// A function that adds this sketch's estimate for the same key to another's entry.
    fn adder(&self) -> impl Fn(&Entry<V>) -> Entry<V> {
        let unlisted = self.unlisted_max();
        move |entry| {
            let (count, error, refused) = match self.entries.iter().find(|held| held.key == entry.key) {
                Some(held) => (held.count, held.error, held.refused),
                None => (unlisted, unlisted, 0),
            };
            Entry {
                count: entry.count + count,
                error: entry.error + error,
                refused: entry.refused + refused,
                ..entry.clone()
            }
        }
    }
}

#[cfg(test)]
mod tests;
