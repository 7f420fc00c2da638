//! A short vector of entries in one allocation, shared with its clones until one of them changes.

use std::iter::repeat_n;
use std::ops::Deref;
use std::sync::Arc;

use leasehold_model::Key;

use super::Entry;

/// The reference counts in front of an `Arc`'s content.
const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();
/// Allocators round a request up to one of about this many sizes between two powers of two.
const SIZE_CLASSES_PER_DOUBLING: usize = 4;
/// The smallest capacity, so that a new bucket is not copied for each of its first entries.
const CAPACITY_MIN: usize = 4;

/// Fills the spare capacity. Its fields, a counter's key, limit and packed state, are never read.
const UNUSED: Entry =
    Entry { key: Key::MIN, state_words: [0; 2], limit: 0, extra_bytes: [0; 3], packed_as: None };

#[derive(Clone, Debug, Default)]
pub(super) struct Bucket {
    /// The first `len` are in use.
    slots: Option<Arc<[Entry]>>,
    len: usize,
}

impl Deref for Bucket {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        self.slots.as_ref().map_or(&[], |slots| &slots[..self.len])
    }
}

impl Bucket {
    /// The entries of both slices, in that order.
    pub(super) fn concat(low: &[Entry], high: &[Entry]) -> Self {
        Self::with_spare(low, high, 0)
    }

    pub(super) fn entries_mut(&mut self) -> &mut [Entry] {
        match &mut self.slots {
            Some(slots) => &mut Arc::make_mut(slots)[..self.len],
            None => &mut [],
        }
    }

    pub(super) fn insert(&mut self, at: usize, entry: Entry) {
        if self.len == self.capacity() {
            *self = Self::with_spare(self, &[], 1);
        }
        let end = self.len;
        self.len += 1;
        let entries = self.entries_mut();
        entries.copy_within(at..end, at + 1);
        entries[at] = entry;
    }

    pub(super) fn remove(&mut self, at: usize) -> Entry {
        let entry = self[at];
        self.entries_mut().copy_within(at + 1.., at);
        self.len -= 1;
        // The margin keeps a bucket at the edge of a size class from being copied back and forth.
        let margin = self.len / 8;
        if capacity_for(self.len + margin) < self.capacity() {
            *self = Self::with_spare(self, &[], margin);
        }
        entry
    }

    fn capacity(&self) -> usize {
        self.slots.as_ref().map_or(0, |slots| slots.len())
    }

    fn with_spare(low: &[Entry], high: &[Entry], spare: usize) -> Self {
        let len = low.len() + high.len();
        let capacity = capacity_for(len + spare);
        let slots = low.iter().chain(high).copied().chain(repeat_n(UNUSED, capacity - len));
        Self { slots: (capacity > 0).then(|| slots.collect()), len }
    }
}

/// As many entries as fit into the block that the allocator would use for `len` of them.
fn capacity_for(len: usize) -> usize {
    if len == 0 {
        return 0;
    }
    let bytes = ARC_HEADER_BYTES + len.max(CAPACITY_MIN) * size_of::<Entry>();
    let step = (1 << bytes.ilog2()) / SIZE_CLASSES_PER_DOUBLING;
    (bytes.next_multiple_of(step) - ARC_HEADER_BYTES) / size_of::<Entry>()
}
