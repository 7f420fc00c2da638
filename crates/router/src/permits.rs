//! A bound on work in progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Requests over several shards, rollbacks, and so on, that may be in progress at once: this many of each kind.
const PERMITS_MAX: usize = 4 << 10;

/// Counts the permits that are taken.
#[derive(Debug, Default)]
pub(crate) struct Permits(Arc<AtomicUsize>);

/// Returned when it is dropped.
#[derive(Debug)]
pub(crate) struct Permit(Arc<AtomicUsize>);

impl Permits {
    pub(crate) fn taken(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn try_acquire(&self) -> Option<Permit> {
        self.try_acquire_below(PERMITS_MAX)
    }

    /// Leaves the other half to others.
    pub(crate) fn try_acquire_from_half(&self) -> Option<Permit> {
        self.try_acquire_below(PERMITS_MAX / 2)
    }

    fn try_acquire_below(&self, bound: usize) -> Option<Permit> {
        let taken = self.0.fetch_update(Relaxed, Relaxed, |taken| (taken < bound).then_some(taken + 1));
        taken.is_ok().then(|| Permit(Arc::clone(&self.0)))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
