//! Copy-on-write collections: a clone shares pages with the original, and a change copies only the page that it touches.
//!
//! Invariant: a clone never sees a later change to the original.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

/// Elements in a page. A clone costs one reference count per page, and the first change to a shared page copies this many.
const PAGE_LEN: usize = 64;

/// An unbounded array. An element can be read once it, or another of its page, has been written.
#[derive(Clone, Debug, Default)]
pub(crate) struct PagedArray<T>(Vec<Option<Arc<[T; PAGE_LEN]>>>);

impl<T: Clone + Default> PagedArray<T> {
    /// Takes an element out, and frees its page if that has none of the positions still in `used`.
    pub(crate) fn take(&mut self, at: usize, used: Range<usize>) -> T {
        let value = std::mem::take(&mut self[at]);
        let first = at - at % PAGE_LEN;
        if used.end <= first || first + PAGE_LEN <= used.start {
            self.0[at / PAGE_LEN] = None;
            while self.0.pop_if(|page| page.is_none()).is_some() {}
        }
        value
    }
}

impl<T> Index<usize> for PagedArray<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.0[at / PAGE_LEN].as_ref().expect("only what was written is read")[at % PAGE_LEN]
    }
}

impl<T: Clone + Default> IndexMut<usize> for PagedArray<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        let page = at / PAGE_LEN;
        if page >= self.0.len() {
            self.0.resize(page + 1, None);
        }
        let page = self.0[page].get_or_insert_with(|| Arc::new(std::array::from_fn(|_| T::default())));
        &mut Arc::make_mut(page)[at % PAGE_LEN]
    }
}

/// An ordered map for keys that count up. No page is empty.
#[derive(Clone, Debug)]
pub(crate) struct PagedMap<V>(BTreeMap<u64, Arc<Page<V>>>);

/// Sorted by key. Values are mostly removed from the front.
type Page<V> = VecDeque<(u64, V)>;

impl<V> Default for PagedMap<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V: Clone> PagedMap<V> {
    pub(crate) fn get(&self, key: u64) -> Option<&V> {
        let page = self.0.get(&page_of(key))?;
        Some(&page[find(page, key)?].1)
    }

    pub(crate) fn get_mut(&mut self, key: u64) -> Option<&mut V> {
        let page = Arc::make_mut(self.0.get_mut(&page_of(key))?);
        let at = find(page, key)?;
        Some(&mut page[at].1)
    }

    /// Adds a value under a key above all others.
    pub(crate) fn push(&mut self, key: u64, value: V) {
        // The page before will not grow any more.
        if let Some(mut last) = self.0.last_entry().filter(|last| *last.key() != page_of(key)) {
            trim(Arc::make_mut(last.get_mut()));
        }
        let new = || Arc::new(Page::with_capacity(PAGE_LEN));
        Arc::make_mut(self.0.entry(page_of(key)).or_insert_with(new)).push_back((key, value));
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<V> {
        let is_last = self.0.last_key_value().is_some_and(|(&last, _)| last == page_of(key));
        let page = Arc::make_mut(self.0.get_mut(&page_of(key))?);
        let (_, value) = page.remove(find(page, key)?)?;
        if page.is_empty() {
            self.0.remove(&page_of(key));
        } else if !is_last {
            trim(page);
        }
        Some(value)
    }

    /// All values, in key order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.values().flat_map(|page| page.iter().map(|(_, value)| value))
    }
}

/// A few long-lived values must not each keep a whole page.
fn trim<V>(page: &mut Page<V>) {
    if page.len() <= page.capacity() / 4 {
        page.shrink_to_fit();
    }
}

fn find<V>(page: &Page<V>, key: u64) -> Option<usize> {
    let is_first = page.front()?.0 == key;
    if is_first { Some(0) } else { page.binary_search_by_key(&key, |(key, _)| *key).ok() }
}

const fn page_of(key: u64) -> u64 {
    key / PAGE_LEN as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_outlives_its_neighbours_does_not_keep_their_memory() {
        // Removed at once, and long after their page was filled.
        for lag in [0, 200] {
            let mut map = PagedMap::default();
            for key in 0..1_000 + lag {
                map.push(key, key);
                if let Some(old) = key.checked_sub(lag).filter(|old| old % 64 != 5) {
                    assert_eq!(map.remove(old), Some(old));
                }
            }
            assert!(map.values().take(15).copied().eq((5..960).step_by(64)));
            assert!(map.0.values().take(15).all(|page| page.capacity() <= 4));
            assert_eq!((map.get(69), map.get(70)), (Some(&69), None));
        }
    }
}
