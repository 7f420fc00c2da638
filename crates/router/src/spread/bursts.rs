//! Counts a node's requests in flight by their set of counters. Those with the same set are one caller's *burst*.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use leasehold_model::Key;
use parking_lot::Mutex;

use crate::Time;

/// A burst that lasts longer is previewed again.
const PREVIEW_LIFETIME: Duration = Duration::from_millis(100);

/// The tokens that counters have left. Those that did not answer are missing.
pub(super) type Remaining = Arc<BTreeMap<Key, u64>>;
type Preview = BoxFuture<'static, Remaining>;

/// By a hash of the counters.
#[derive(Default)]
pub(crate) struct Bursts(Mutex<BTreeMap<u64, Burst>>);

#[derive(Default)]
struct Burst {
    /// The sum of its requests' weights.
    weight: u64,
    /// With the time of its expiry.
    preview: Option<(Time, Shared<Preview>)>,
}

/// Counts a request until it is dropped.
pub(super) struct BurstGuard<'a> {
    bursts: &'a Bursts,
    hash: u64,
    weight: u64,
    /// The weight of the requests that were in flight when it came.
    pub(super) weight_ahead: u64,
}

impl Bursts {
    /// `weight` must not be 0.
    pub(super) fn join(&self, keys: impl Iterator<Item = Key>, weight: u64) -> BurstGuard<'_> {
        let hash = keys.fold(0, |hash, key| key.high.wrapping_add(hash));
        let mut bursts = self.0.lock();
        let burst = bursts.entry(hash).or_default();
        burst.weight += weight;
        BurstGuard { bursts: self, hash, weight, weight_ahead: burst.weight - weight }
    }
}

impl BurstGuard<'_> {
    /// The preview that the burst's requests share. `start` is called if there is no recent one.
    pub(super) fn preview(&self, now: Time, start: impl FnOnce() -> Preview) -> Shared<Preview> {
        let mut bursts = self.bursts.0.lock();
        let preview = &mut bursts.get_mut(&self.hash).expect("a guard keeps its burst").preview;
        preview.take_if(|(expiry, _)| *expiry <= now);
        preview.get_or_insert_with(|| (now + PREVIEW_LIFETIME, start().shared())).1.clone()
    }
}

impl Drop for BurstGuard<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut burst) = self.bursts.0.lock().entry(self.hash) {
            burst.get_mut().weight -= self.weight;
            if burst.get().weight == 0 {
                burst.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(highs: [u64; 2]) -> impl Iterator<Item = Key> {
        highs.into_iter().map(|high| Key { high, low: 0 })
    }

    #[test]
    fn requests_with_the_same_counters_in_any_order_are_one_burst_until_they_end() {
        let bursts = Bursts::default();
        let guards = [[1, 2], [2, 1], [1, 7], [1, 2]].map(|highs| bursts.join(keys(highs), 3));
        assert_eq!(guards.each_ref().map(|guard| guard.weight_ahead), [0, 3, 0, 6]);
        drop(guards);
        assert!(bursts.0.lock().is_empty());
    }

    #[test]
    fn a_burst_shares_a_preview_until_that_expires() {
        let (bursts, mut started) = (Bursts::default(), Vec::new());
        let _first = bursts.join(keys([1, 2]), 1);
        for ms in [0, 99, 100, 150] {
            drop(bursts.join(keys([1, 2]), 1).preview(Time(0) + Duration::from_millis(ms), || {
                started.push(ms);
                Box::pin(std::future::pending())
            }));
        }
        assert_eq!(started, [0, 100]);
    }
}
