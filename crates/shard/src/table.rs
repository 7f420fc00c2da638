//! Stores counters by key. A *narrow* state is packed into its directory entry, and a *wide* one is stored separately.
//!
//! Invariant: a state is wide exactly when it does not pack, and each wide state belongs to one entry. Clones are
//! cheap, copy-on-write snapshots. The table neither interprets nor evicts states.
//!
//! The *directory* is an ordered map from keys to small entries of a fixed size.

use std::sync::Arc;

use leasehold_limit::State;
use leasehold_model::Key;

use crate::directory::{Directory, Entry};
use crate::intern::LimitIdSet;
use crate::pack::{Packed, pack, unpack};
use crate::pages::PagedArray;

/// Counters by key.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    directory: Directory,
    wide: Wide,
}

/// The states that don't pack. The first word of a wide entry is its slot here.
#[derive(Clone, Debug, Default)]
struct Wide {
    slots: PagedArray<Slot>,
    /// Slots from here on were never used.
    end: usize,
    /// The first of a chain of free slots.
    free: Option<usize>,
    len: usize,
}

#[derive(Clone, Debug)]
enum Slot {
    Used(Arc<State>),
    Free { next: Option<usize> },
}

impl Default for Slot {
    fn default() -> Self {
        Self::Free { next: None }
    }
}

/// One counter as it is stored.
#[derive(Clone, Debug)]
pub(crate) struct Counter<'a> {
    pub(crate) key: Key,
    /// The id of the limit that it was written under.
    pub(crate) limit: u32,
    pub(crate) state: StateRef<'a>,
}

/// A state by value where that is cheap.
#[derive(Clone, Debug)]
pub(crate) enum StateRef<'a> {
    /// A copy: unpacked, or changed since.
    Owned(State),
    /// A wide state, which is costly to copy.
    Borrowed(&'a State),
}

impl StateRef<'_> {
    pub(crate) fn get(&self) -> &State {
        match self {
            Self::Owned(state) => state,
            Self::Borrowed(state) => state,
        }
    }

    pub(crate) fn into_owned(self) -> State {
        match self {
            Self::Owned(state) => state,
            Self::Borrowed(state) => state.clone(),
        }
    }
}

impl Table {
    pub(crate) fn new() -> Self {
        Self::with_directory(Directory::new())
    }

    /// An empty table over an empty directory that has its size already.
    pub(crate) fn with_directory(directory: Directory) -> Self {
        Self { directory, wide: Wide::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.directory.len()
    }

    pub(crate) fn get(&self, key: Key) -> Option<Counter<'_>> {
        self.directory.get(key).map(|entry| self.read(entry))
    }

    /// Some of the next counters from `key` on, in key order. Empty only if there are none.
    pub(crate) fn run_from(&self, key: Key) -> impl Iterator<Item = Counter<'_>> {
        self.directory.run_from(key).iter().map(|entry| self.read(entry))
    }

    /// All counters, in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Counter<'_>> {
        self.directory.iter().map(|entry| self.read(entry))
    }

    /// Stores a counter and returns the limit that it was stored under before.
    pub(crate) fn put(&mut self, key: Key, limit: u32, state: State) -> Option<u32> {
        let before = self.directory.insert(self.wide.entry(key, limit, state))?;
        self.wide.release(&before);
        Some(before.limit)
    }

    /// Changes a wide state in place, which may make it narrow.
    pub(crate) fn change_in_place(&mut self, key: Key, change: impl FnOnce(&mut State)) {
        if let Some(entry) = self.directory.get_mut(key).filter(|entry| entry.packed_as.is_none()) {
            self.wide.change(entry, change);
        }
    }

    /// Changes every counter whose limit is selected, in no particular order. Of the others it reads only the limit's id.
    pub(crate) fn update(&mut self, limits: &LimitIdSet, mut change: impl FnMut(Key, u32, &mut State)) {
        if limits.is_empty() {
            return;
        }
        let change = |entry: &mut Entry| {
            let Entry { key, limit, state_words, extra_bytes, packed_as } = *entry;
            let Some(packed_as) = packed_as else {
                return self.wide.change(entry, |state| change(key, limit, state));
            };
            let mut state = unpack(Packed { state_words, extra_bytes, packed_as });
            change(key, limit, &mut state);
            *entry = self.wide.entry(key, limit, state);
        };
        self.directory.update(|entry| limits.contains(entry.limit), change);
    }

    /// Drops a counter and returns the limit that it was stored under.
    pub(crate) fn remove(&mut self, key: Key) -> Option<u32> {
        let entry = self.directory.remove(key)?;
        self.wide.release(&entry);
        Some(entry.limit)
    }

    fn read(&self, entry: &Entry) -> Counter<'_> {
        let state = match entry.packed_as {
            Some(packed_as) => StateRef::Owned(unpack(Packed {
                state_words: entry.state_words,
                extra_bytes: entry.extra_bytes,
                packed_as,
            })),
            None => StateRef::Borrowed(self.wide.get(entry)),
        };
        Counter { key: entry.key, limit: entry.limit, state }
    }
}

impl Wide {
    /// The entry for a state, which is stored here if it does not pack.
    fn entry(&mut self, key: Key, limit: u32, state: State) -> Entry {
        match pack(&state) {
            Some(Packed { state_words, extra_bytes, packed_as }) => {
                Entry { key, state_words, limit, extra_bytes, packed_as: Some(packed_as) }
            }
            None => {
                Entry { key, state_words: [self.add(state), 0], limit, extra_bytes: [0; 3], packed_as: None }
            }
        }
    }

    /// Changes the state of a wide entry, and packs it if it then fits.
    fn change(&mut self, entry: &mut Entry, change: impl FnOnce(&mut State)) {
        let state = self.get_mut(entry);
        change(state);
        if let Some(Packed { state_words, extra_bytes, packed_as }) = pack(state) {
            self.release(entry);
            *entry = Entry { state_words, extra_bytes, packed_as: Some(packed_as), ..*entry };
        }
    }

    /// Stores a state and returns its slot.
    fn add(&mut self, state: State) -> u64 {
        let at = self.free.unwrap_or_else(|| {
            self.end += 1;
            self.end - 1
        });
        match std::mem::replace(&mut self.slots[at], Slot::Used(Arc::new(state))) {
            Slot::Free { next } => self.free = next,
            Slot::Used(_) => unreachable!("the chain holds only free slots"),
        }
        self.len += 1;
        u64::try_from(at).expect("positions fit into 64 bits")
    }

    fn get(&self, entry: &Entry) -> &State {
        match &self.slots[slot_of(entry)] {
            Slot::Used(state) => state,
            Slot::Free { .. } => unreachable!("a wide entry has its state beside it"),
        }
    }

    fn get_mut(&mut self, entry: &Entry) -> &mut State {
        match &mut self.slots[slot_of(entry)] {
            Slot::Used(state) => Arc::make_mut(state),
            Slot::Free { .. } => unreachable!("a wide entry has its state beside it"),
        }
    }

    /// Frees the slot of an entry that was replaced or removed, if it had one.
    fn release(&mut self, entry: &Entry) {
        if entry.packed_as.is_some() {
            return;
        }
        let at = slot_of(entry);
        self.slots[at] = Slot::Free { next: self.free.replace(at) };
        self.len -= 1;
        if self.len == 0 {
            *self = Self::default();
        }
    }
}

fn slot_of(entry: &Entry) -> usize {
    usize::try_from(entry.state_words[0]).expect("a slot at that position was allocated")
}

#[cfg(test)]
mod tests {
    use leasehold_limit::BucketState;
    use leasehold_model::Stamp;

    use super::*;

    fn bucket(used: u128) -> State {
        State::Bucket(BucketState { used, at: Stamp(5) })
    }

    #[test]
    fn a_state_may_become_wide_and_narrow_again() {
        let mut table = Table::new();
        let key = Key { high: 1, low: 2 };
        for (used, before) in [(1, None), (1 << 90, Some(3)), (2 << 90, Some(3)), (7, Some(3))] {
            assert_eq!(table.put(key, 3, bucket(used)), before);
            assert_eq!(table.get(key).expect("stored").state.get(), &bucket(used));
            assert_eq!(table.wide.len, usize::from(used >= 1 << 88));
        }
        table.put(key, 3, bucket(1 << 90));
        table.change_in_place(key, |state| *state = bucket(9));
        assert_eq!(table.get(key).expect("stored").state.get(), &bucket(9));
        assert_eq!(table.wide.len, 0);
        table.put(key, 3, bucket(1 << 90));
        assert_eq!(table.remove(key), Some(3));
        assert!(table.wide.len == 0 && table.len() == 0 && table.get(key).is_none());
    }

    #[test]
    fn an_update_visits_each_selected_counter_once_and_leaves_clones_alone() {
        let key = |n: u32| Key { high: u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15), low: n.into() };
        // Each of the four pairs of narrow and wide, before and after.
        let used = |n: u32, bit: u32| bucket(u128::from(n) + (u128::from((n >> bit) & 1) << 90));
        let mut table = Table::new();
        for n in 0..1_000 {
            table.put(key(n), n % 3, used(n, 0));
        }
        let (clone, mut visits) = (table.clone(), 0);
        // Selects the limit with id 1.
        table.update(&[false, true, false].into_iter().collect(), |key, limit, state| {
            let n = u32::try_from(key.low).unwrap();
            assert_eq!((limit, &*state), (1, &used(n, 0)));
            *state = used(n, 1);
            visits += 1;
        });
        assert_eq!(visits, 333);
        for n in 0..1_000 {
            assert_eq!(table.get(key(n)).unwrap().state.get(), &used(n, u32::from(n % 3 == 1)));
            assert_eq!(clone.get(key(n)).unwrap().state.get(), &used(n, 0));
        }
        assert_eq!(table.wide.len, table.directory.iter().filter(|entry| entry.packed_as.is_none()).count());
    }

    #[test]
    fn a_clone_keeps_wide_states_whose_slots_are_changed_or_used_again() {
        let mut table = Table::new();
        let key = |low| Key { high: 1, low };
        let wide = |n: u64| bucket((1 << 90) + u128::from(n));
        let states = |table: &Table| table.iter().map(|c| c.state.into_owned()).collect::<Vec<_>>();
        for n in 0..3 {
            table.put(key(n), 0, wide(n));
        }
        let clone = table.clone();
        table.change_in_place(key(0), |state| *state = wide(10));
        table.remove(key(1));
        table.put(key(3), 0, wide(3));
        assert_eq!(states(&clone), [0, 1, 2].map(wide));
        assert_eq!(states(&table), [10, 2, 3].map(wide));
        assert_eq!(table.wide.end, 3);
    }
}
