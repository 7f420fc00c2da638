//! Copy-on-write collections: a clone shares pages with the original, and a change copies only the page that it touches.
//!
//! Invariant: a clone never sees a later change to the original.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

/// Elements in a page. A clone costs one reference count per page, and the first change to a shared page copies this many.
const PAGE_LEN: usize = 64;

/// An array without an end. An element can be read once it, or another of its page, has been written.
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
pub(crate) struct PagedMap<V>(BTreeMap<u64, Arc<BTreeMap<u64, V>>>);

impl<V> Default for PagedMap<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V: Clone> PagedMap<V> {
    pub(crate) fn get(&self, key: u64) -> Option<&V> {
        self.0.get(&page_of(key))?.get(&key)
    }

    pub(crate) fn get_mut(&mut self, key: u64) -> Option<&mut V> {
        Arc::make_mut(self.0.get_mut(&page_of(key))?).get_mut(&key)
    }

    pub(crate) fn insert(&mut self, key: u64, value: V) {
        Arc::make_mut(self.0.entry(page_of(key)).or_default()).insert(key, value);
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<V> {
        let page = Arc::make_mut(self.0.get_mut(&page_of(key))?);
        let value = page.remove(&key);
        if page.is_empty() {
            self.0.remove(&page_of(key));
        }
        value
    }

    /// All values, in key order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.values().flat_map(|page| page.values())
    }
}

const fn page_of(key: u64) -> u64 {
    key / PAGE_LEN as u64
}
