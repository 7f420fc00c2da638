//! An ordered map from uniform 128-bit keys to small entries, in little more memory than the entries.
//!
//! It is an order-preserving form of spiral hashing. The key space is a binary tree whose nodes are
//! numbered as in a heap, and with `n` buckets the nodes `n..2n` are the leaves: each a short
//! sorted vector. Growing splits leaf `n`, shrinking undoes that, so no single change moves
//! everything. Keys that aren't uniform are still found, but more slowly.
//!
//! Keys are skewed so that the leaf that splits next is the fullest. The mix of bucket sizes then stays the same while
//! the map grows. If all buckets grew in step, they would leave the allocator's pages of each size half empty behind
//! them.
//!
//! Invariant: walking the buckets is walking the keys in order. The layout is local and not replicated. A clone is
//! cheap: it shares the buckets, and a change copies the one that it touches.

mod bucket;

use std::cmp::Ordering;

use leasehold_model::Key;

use crate::pages::PagedArray;
use bucket::Bucket;

/// What the directory stores: 40 bytes, so that a million of them with all overhead stay within 48 each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) key: Key,
    /// The counter's packed state, which `extra_bytes` extends.
    pub(crate) state_words: [u64; 2],
    /// The id of its interned limit.
    pub(crate) limit: u32,
    pub(crate) extra_bytes: [u8; 3],
    /// `None` if the state is too large to pack and is stored separately.
    pub(crate) packed_as: Option<crate::pack::Shape>,
}

const _: () = assert!(size_of::<Entry>() == 40, "the memory goal counts on 40 bytes an entry");

/// Mean entries a bucket at which one is split: long enough that a bucket's header and slack weigh little, short enough
/// that an insertion moves at most a few cache lines.
const MEAN_MAX: usize = 48;
/// The mean bucket length at which two are merged. It is far below `MEAN_MAX`, so that splits and
/// merges do not alternate.
const MEAN_MIN: usize = 16;
/// Neighbours of the guessed place that are tried before falling back to binary search.
const WALK_MAX: usize = 8;

/// The ordered map.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    /// By node number.
    buckets: PagedArray<Bucket>,
    /// The number of leaves, which is also the node number of the first leaf.
    leaves: usize,
    len: usize,
}

/// Where a key belongs.
#[derive(Clone, Copy)]
struct Place {
    leaf: usize,
    /// How far into the leaf's range the key is, in parts of 2^64.
    fraction: u64,
}

impl Directory {
    pub(crate) fn new() -> Self {
        Self::for_entries(0)
    }

    /// An empty map with enough buckets to take `entries` without a split.
    pub(crate) fn for_entries(entries: usize) -> Self {
        let (leaves, mut buckets) = (entries.div_ceil(MEAN_MAX).max(1), PagedArray::default());
        (leaves..2 * leaves).for_each(|leaf| buckets[leaf] = Bucket::default());
        Self { buckets, leaves, len: 0 }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: Key) -> Option<&Entry> {
        let (leaf, found) = self.find(key);
        found.ok().map(|i| &self.buckets[leaf][i])
    }

    pub(crate) fn get_mut(&mut self, key: Key) -> Option<&mut Entry> {
        let (leaf, found) = self.find(key);
        found.ok().map(|i| &mut self.buckets[leaf].entries_mut()[i])
    }

    /// Puts `entry` in its place and returns the one that was there.
    pub(crate) fn insert(&mut self, entry: Entry) -> Option<Entry> {
        match self.find(entry.key) {
            (leaf, Ok(i)) => Some(std::mem::replace(&mut self.buckets[leaf].entries_mut()[i], entry)),
            (leaf, Err(i)) => {
                self.buckets[leaf].insert(i, entry);
                self.len += 1;
                if self.len > self.leaves * MEAN_MAX {
                    self.split();
                }
                None
            }
        }
    }

    pub(crate) fn remove(&mut self, key: Key) -> Option<Entry> {
        let (leaf, found) = self.find(key);
        let i = found.ok()?;
        let entry = self.buckets[leaf].remove(i);
        self.len -= 1;
        if self.len < self.leaves * MEAN_MIN && self.leaves > 1 {
            self.merge();
        }
        Some(entry)
    }

    /// The entries from `key` on, in key order, as far as they share a bucket. Empty only if there are none at all.
    pub(crate) fn run_from(&self, key: Key) -> &[Entry] {
        let (leaf, Ok(i) | Err(i)) = self.find(key);
        match &self.buckets[leaf][i..] {
            [] => self.buckets_from(leaf).skip(1).find(|bucket| !bucket.is_empty()).map_or(&[], |run| run),
            run => run,
        }
    }

    /// Changes the selected entries in place, in no particular order. A bucket without any stays shared with clones.
    pub(crate) fn update(
        &mut self,
        is_selected: impl Fn(&Entry) -> bool,
        mut change: impl FnMut(&mut Entry),
    ) {
        for leaf in self.leaves..2 * self.leaves {
            if let Some(first) = self.buckets[leaf].iter().position(&is_selected) {
                let entries = self.buckets[leaf].entries_mut()[first..].iter_mut();
                entries.filter(|entry| is_selected(entry)).for_each(&mut change);
            }
        }
    }

    /// All entries, in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.buckets_from(self.place(Key::MIN).leaf).flat_map(|bucket| bucket.iter())
    }

    /// The buckets from `leaf` on, in key order: those of the deeper level come first.
    fn buckets_from(&self, leaf: usize) -> impl Iterator<Item = &Bucket> {
        let deeper = 2 << self.leaves.ilog2();
        let (first, then) = if leaf >= deeper { (leaf..2 * self.leaves, self.leaves) } else { (0..0, leaf) };
        first.chain(then..deeper).map(|leaf| &self.buckets[leaf])
    }

    /// The key's leaf, and its position there or where it would go.
    fn find(&self, key: Key) -> (usize, Result<usize, usize>) {
        let Place { leaf, fraction } = self.place(key);
        (leaf, search(&self.buckets[leaf], fraction, key))
    }

    fn place(&self, key: Key) -> Place {
        // The root's number, followed by the path from it.
        let path = (1 << 64 | u128::from(skew(key.high))) << self.leaves.ilog2();
        let at = |path: u128| {
            let Key { high, low } = Key::from_u128(path);
            Place { leaf: usize::try_from(high).expect("leaves of that depth were allocated"), fraction: low }
        };
        if at(path).leaf < self.leaves { at(path << 1) } else { at(path) }
    }

    fn split(&mut self) {
        let parent = self.leaves;
        self.leaves += 1;
        let both = self.buckets.take(parent, self.leaves..2 * self.leaves);
        let (low, high) =
            both.split_at(both.partition_point(|entry| self.place(entry.key).leaf == 2 * parent));
        self.buckets[2 * parent] = Bucket::concat(low, &[]);
        self.buckets[2 * parent + 1] = Bucket::concat(&[], high);
    }

    fn merge(&mut self) {
        self.leaves -= 1;
        let parent = self.leaves;
        let high = self.buckets.take(2 * parent + 1, parent..2 * parent + 1);
        let low = self.buckets.take(2 * parent, parent..2 * parent);
        self.buckets[parent] = Bucket::concat(&low, &high);
    }
}

/// `(2x + x²) / 3` on fractions of 2^64. It keeps the order, and packs the lowest keys twice as densely as the highest.
fn skew(x: u64) -> u64 {
    let x = u128::from(x);
    let quarter = Key::from_u128((2 * x + ((x * x) >> 64)) >> 2).low;
    quarter / 3 * 4
}

/// Where `key` is in its bucket, or where it would go. Uniform keys lie close to where their `fraction` points.
fn search(bucket: &[Entry], fraction: u64, key: Key) -> Result<usize, usize> {
    let Some(last) = bucket.len().checked_sub(1) else { return Err(0) };
    let share = fraction >> 32;
    let guess = u64::try_from(bucket.len()).map_or(0, |len| (share * len.min(1 << 32)) >> 32);
    let guess = usize::try_from(guess).map_or(last, |guess| guess.min(last));
    match bucket[guess].key.cmp(&key) {
        Ordering::Equal => Ok(guess),
        Ordering::Less => search_up(bucket, guess + 1, key),
        Ordering::Greater => search_down(bucket, guess, key),
    }
}

/// As [`search`]; everything before `from` is smaller.
fn search_up(bucket: &[Entry], from: usize, key: Key) -> Result<usize, usize> {
    let near = bucket.len().min(from + WALK_MAX);
    for (i, entry) in bucket[from..near].iter().enumerate() {
        match entry.key.cmp(&key) {
            Ordering::Less => {}
            Ordering::Equal => return Ok(from + i),
            Ordering::Greater => return Err(from + i),
        }
    }
    search_all(&bucket[near..], key).map(|i| near + i).map_err(|i| near + i)
}

/// As [`search`]; everything from `to` on is larger.
fn search_down(bucket: &[Entry], to: usize, key: Key) -> Result<usize, usize> {
    let near = to.saturating_sub(WALK_MAX);
    for (i, entry) in bucket[near..to].iter().enumerate().rev() {
        match entry.key.cmp(&key) {
            Ordering::Greater => {}
            Ordering::Equal => return Ok(near + i),
            Ordering::Less => return Err(near + i + 1),
        }
    }
    search_all(&bucket[..near], key)
}

fn search_all(bucket: &[Entry], key: Key) -> Result<usize, usize> {
    bucket.binary_search_by(|entry| entry.key.cmp(&key))
}

#[cfg(test)]
mod tests;
