//! A lock-free lookup table from keys to the cells of one wallet.
//!
//! Invariant: cells never move, and only the wallet reassigns them. The index is a hint, checked against the key in the
//! cell. A reader can miss a key only while the wallet's lock is held, and then falls back to the wallet.
//!
//! Cells are stored in segments of doubling size. A *slot* is the position of a cell, counted over all segments.
//! The index uses linear probing over four-byte entries, and is at most half full.
//! Keys are already keyed hashes, so their bits select the bucket and an attacker cannot force collisions.
//! The table never shrinks.

use std::array;
use std::sync::{Arc, OnceLock};

use leasehold_model::Key;

use crate::cell::{Cell, KeyCell};
use crate::sync::{AtomicU32, Ordering};

/// Cells in the first segment, as a power of two. Tests begin with two cells, so that the table grows early.
const FIRST_BITS: u32 = if cfg!(test) { 1 } else { 4 };
const FIRST_SEGMENT_CELLS: u32 = 1 << FIRST_BITS;
/// Bits of an index entry that hold the slot. The rest hold a tag from the key, which avoids loading most other keys'
/// cells.
const SLOT_BITS: u32 = 22;
const SLOT_MASK: u32 = (1 << SLOT_BITS) - 1;
/// Limits a wallet to about 4 million keys.
const SEGMENTS: usize = (SLOT_BITS - FIRST_BITS) as usize;
const SLOTS_MAX: u32 = FIRST_SEGMENT_CELLS * ((1 << SEGMENTS) - 1);

/// The read side of the table, shared by all threads.
#[derive(Debug)]
pub struct Cells {
    segments: [OnceLock<Arc<[Cell]>>; SEGMENTS],
    /// One index per table size. An entry is 0 if empty, or else a tag and the slot plus one.
    indexes: [OnceLock<Box<[AtomicU32]>>; SEGMENTS],
    /// Which index is in use.
    level: AtomicU32,
}

/// An owned reference to a key's cell, which avoids repeated lookups.
#[derive(Clone, Debug)]
pub struct CellHandle {
    segment: Arc<[Cell]>,
    offset: usize,
    slot: u32,
    key: Key,
}

/// The write side of the table, which allocates cells under the wallet's lock.
#[derive(Debug)]
pub(crate) struct CellAllocator {
    cells: Arc<Cells>,
    /// Vacated slots.
    free: Vec<u32>,
    /// The first slot that has never been used.
    unused: u32,
}

/// The former name of [`CellHandle`].
#[deprecated(note = "use `CellHandle`")]
pub type Held = CellHandle;

impl CellHandle {
    /// Borrows the cell.
    #[inline]
    #[must_use]
    pub fn cell(&self) -> KeyCell<'_> {
        KeyCell::new(&self.segment[self.offset], self.key, self.slot)
    }

    /// Whether both refer to the same key and cell. They must come from one wallet.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (self.slot, self.key) == (other.slot, other.key)
    }
}

impl Cells {
    fn new() -> Self {
        Self {
            segments: array::from_fn(|_| OnceLock::new()),
            indexes: array::from_fn(|_| OnceLock::new()),
            level: AtomicU32::new(0),
        }
    }

    /// A key's cell, if the wallet has the key.
    #[inline]
    #[must_use]
    pub fn find(&self, key: Key) -> Option<KeyCell<'_>> {
        let (cell, slot) = self.search(key)?;
        Some(KeyCell::new(cell, key, slot))
    }

    /// An owned version of [`Cells::find`]. It stops spending once the key leaves the wallet, and must then be looked
    /// up again.
    #[must_use]
    pub fn hold(&self, key: Key) -> Option<CellHandle> {
        let (_, slot) = self.search(key)?;
        self.handle_for(key, slot)
    }

    #[inline]
    fn search(&self, key: Key) -> Option<(&Cell, u32)> {
        let index = self.index()?;
        let (tag, bucket) = (tag(key), bucket(key, index.len()));
        for distance in 0..index.len() {
            let entry = index[(bucket + distance) & (index.len() - 1)].load(Ordering::Acquire);
            if entry == 0 {
                return None;
            }
            let slot = (entry & SLOT_MASK) - 1;
            if entry & !SLOT_MASK == tag
                && let Some(cell) = self.cell(slot)
                && cell.belongs_to(key)
            {
                return Some((cell, slot));
            }
        }
        None
    }

    #[inline]
    fn index(&self) -> Option<&[AtomicU32]> {
        self.indexes[to_usize(self.level.load(Ordering::Acquire))].get().map(AsRef::as_ref)
    }

    #[inline]
    fn cell(&self, slot: u32) -> Option<&Cell> {
        let (segment, offset) = locate(slot);
        self.segments[segment].get()?.get(offset)
    }

    fn handle_for(&self, key: Key, slot: u32) -> Option<CellHandle> {
        let (segment, offset) = locate(slot);
        Some(CellHandle { segment: Arc::clone(self.segments[segment].get()?), offset, slot, key })
    }
}

impl CellAllocator {
    pub(crate) fn new() -> Self {
        Self { cells: Arc::new(Cells::new()), free: Vec::new(), unused: 0 }
    }

    pub(crate) const fn cells(&self) -> &Arc<Cells> {
        &self.cells
    }

    /// Allocates a cell for a new key. `None` if the table is full.
    pub(crate) fn allocate(&mut self, key: Key) -> Option<CellHandle> {
        let slot = self.free.pop().or_else(|| self.next_slot())?;
        self.known_cell(slot).assign(key);
        let index = self.cells.index().expect("an index of every size that is in use");
        insert(index, key, slot);
        self.cells.handle_for(key, slot)
    }

    /// Frees a key's cell.
    pub(crate) fn release(&mut self, handle: &CellHandle) {
        let left = self.known_cell(handle.slot).vacate();
        debug_assert_eq!(left, 0, "what a cell holds is withdrawn before it is left");
        self.remove(handle.key, handle.slot);
        self.free.push(handle.slot);
    }

    fn next_slot(&mut self) -> Option<u32> {
        if self.unused == SLOTS_MAX {
            return None;
        }
        if self.cells.cell(self.unused).is_none() {
            self.grow();
        }
        self.unused += 1;
        Some(self.unused - 1)
    }

    /// Adds a segment and builds an index twice as large. No cell is free at this point, so all are indexed.
    fn grow(&self) {
        let (level, _) = locate(self.unused);
        let size = to_usize(FIRST_SEGMENT_CELLS) << level;
        let segment: Arc<[Cell]> = (0..size).map(|_| Cell::new()).collect();
        self.cells.segments[level].set(segment).expect("a segment is made once");
        let index: Box<[AtomicU32]> = (0..size * 4).map(|_| AtomicU32::new(0)).collect();
        for slot in 0..self.unused {
            insert(&index, self.known_cell(slot).key(), slot);
        }
        self.cells.indexes[level].set(index).expect("an index is made once");
        self.cells.level.store(u32::try_from(level).expect("a few segments"), Ordering::Release);
    }

    /// Backward-shift deletion, so that a search can stop at the first empty entry. A concurrent search may miss a key.
    fn remove(&self, key: Key, slot: u32) {
        let index = self.cells.index().expect("an index, if there is a key");
        let mask = index.len() - 1;
        let mut gap = bucket(key, index.len());
        while index[gap].load(Ordering::Relaxed) & SLOT_MASK != slot + 1 {
            gap = (gap + 1) & mask;
        }
        let mut next = gap;
        loop {
            next = (next + 1) & mask;
            let entry = index[next].load(Ordering::Relaxed);
            if entry == 0 {
                break;
            }
            let bucket = bucket(self.known_cell((entry & SLOT_MASK) - 1).key(), index.len());
            let from = |offset: usize| next.wrapping_sub(offset) & mask;
            if from(bucket) >= from(gap) {
                index[gap].store(entry, Ordering::Release);
                gap = next;
            }
        }
        index[gap].store(0, Ordering::Release);
    }

    fn known_cell(&self, slot: u32) -> &Cell {
        self.cells.cell(slot).expect("a slot that is in use")
    }
}

/// Linear probing. It terminates because the index is at most half full.
fn insert(index: &[AtomicU32], key: Key, slot: u32) {
    let mut at = bucket(key, index.len());
    while index[at].load(Ordering::Relaxed) != 0 {
        at = (at + 1) & (index.len() - 1);
    }
    index[at].store(tag(key) | (slot + 1), Ordering::Release);
}

/// The key's first bucket. The low bits of `key.high` select the wallet and those of `key.low` the shard, so higher
/// bits are mixed in to spread one shard's keys.
#[inline]
fn bucket(key: Key, buckets: usize) -> usize {
    let bits = (key.low ^ (key.low >> 32)) & (u64::from(u32::MAX) >> 1);
    usize::try_from(bits).expect("31 bits") & (buckets - 1)
}

/// Key bits that are independent of the bucket.
#[inline]
fn tag(key: Key) -> u32 {
    u32::try_from(key.high >> 32).expect("32 bits") & !SLOT_MASK
}

/// A slot's segment and offset.
#[inline]
fn locate(slot: u32) -> (usize, usize) {
    let number = slot + FIRST_SEGMENT_CELLS;
    let top = u32::BITS - 1 - number.leading_zeros();
    (to_usize(top - FIRST_BITS), to_usize(number - (1 << top)))
}

#[inline]
fn to_usize(number: u32) -> usize {
    usize::try_from(number).expect("32 bits or more")
}

/// A deep copy, for the model checker.
#[cfg(test)]
impl Clone for CellAllocator {
    fn clone(&self) -> Self {
        let copied = |number: &AtomicU32| AtomicU32::new(number.load(Ordering::Relaxed));
        let Cells { segments, indexes, level } = &*self.cells;
        let cells = Cells {
            segments: array::from_fn(|at| map(&segments[at], |cells| cells.iter().map(Cell::copy).collect())),
            indexes: array::from_fn(|at| map(&indexes[at], |index| index.iter().map(copied).collect())),
            level: copied(level),
        };
        Self { cells: Arc::new(cells), free: self.free.clone(), unused: self.unused }
    }
}

#[cfg(test)]
fn map<T>(once: &OnceLock<T>, with: impl FnOnce(&T) -> T) -> OnceLock<T> {
    once.get().map_or_else(OnceLock::new, |value| OnceLock::from(with(value)))
}
