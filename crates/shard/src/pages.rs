//! Copy-on-write collections: a clone shares pages with the original, and a change copies only the page that it touches.
//!
//! Invariant: a clone never sees a later change to the original.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// Elements in a page. A clone costs one reference count per page, and the first change to a shared page copies this many.
const PAGE_LEN: usize = 64;

/// A vector that only grows.
#[derive(Clone, Debug, Default)]
pub(crate) struct PagedVec<T> {
    pages: Vec<Arc<[T; PAGE_LEN]>>,
    len: usize,
}

impl<T: Clone + Default> PagedVec<T> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, value: T) {
        let at = self.len;
        if at.is_multiple_of(PAGE_LEN) {
            self.pages.push(Arc::new(std::array::from_fn(|_| T::default())));
        }
        self.len += 1;
        self[at] = value;
    }

    /// The elements from position `start` on.
    pub(crate) fn iter_from(&self, start: usize) -> impl Iterator<Item = &T> {
        (start..self.len).map(|at| &self[at])
    }
}

impl<T> Index<usize> for PagedVec<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.pages[at / PAGE_LEN][at % PAGE_LEN]
    }
}

impl<T: Clone> IndexMut<usize> for PagedVec<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut Arc::make_mut(&mut self.pages[at / PAGE_LEN])[at % PAGE_LEN]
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
