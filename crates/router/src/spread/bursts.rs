//! Counts a node's multi-shard requests in flight for each counter, and lets them share a preview of it.

use std::collections::hash_map::Entry;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use leasehold_model::Key;
use leasehold_model::hash::PrehashedMap;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::Time;

/// A counter that stays busy for longer is previewed again.
const PREVIEW_LIFETIME: Duration = Duration::from_millis(100);

/// The tokens that a counter has left, if its owner answers.
pub(super) type Preview = BoxFuture<'static, Option<u64>>;

#[derive(Default)]
pub(crate) struct Bursts(Mutex<PrehashedMap<Key, Burst>>);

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
    counted: SmallVec<[Counted; 4]>,
}

struct Counted {
    key: Key,
    weight: u64,
    weight_ahead: u64,
}

impl Bursts {
    /// Adds a request's weight, which must not be 0, to each of its counters.
    pub(super) fn join(&self, weights: impl Iterator<Item = (Key, u64)>) -> BurstGuard<'_> {
        let mut bursts = self.0.lock();
        let counted = weights.map(|(key, weight)| {
            let burst = bursts.entry(key).or_default();
            burst.weight += weight;
            Counted { key, weight, weight_ahead: burst.weight - weight }
        });
        BurstGuard { bursts: self, counted: counted.collect() }
    }
}

impl BurstGuard<'_> {
    /// The weight of the counter's requests that were in flight when this one came.
    pub(super) fn weight_ahead(&self, key: Key) -> u64 {
        self.counted.iter().find(|counted| counted.key == key).map_or(0, |counted| counted.weight_ahead)
    }

    /// The preview of one of its counters. `start` is called if there is no recent one.
    pub(super) fn preview(&self, key: Key, now: Time, start: impl FnOnce() -> Preview) -> Shared<Preview> {
        let mut bursts = self.bursts.0.lock();
        let preview = &mut bursts.get_mut(&key).expect("a guard keeps its counters").preview;
        preview.take_if(|(expiry, _)| *expiry <= now);
        preview.get_or_insert_with(|| (now + PREVIEW_LIFETIME, start().shared())).1.clone()
    }
}

impl Drop for BurstGuard<'_> {
    fn drop(&mut self) {
        let mut bursts = self.bursts.0.lock();
        for &Counted { key, weight, .. } in &self.counted {
            if let Entry::Occupied(mut burst) = bursts.entry(key) {
                burst.get_mut().weight -= weight;
                if burst.get().weight == 0 {
                    burst.remove();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(bursts: &Bursts, keys: [u128; 2]) -> BurstGuard<'_> {
        bursts.join(keys.into_iter().map(|key| (Key::from_u128(key), 3)))
    }

    #[test]
    fn a_request_counts_for_each_of_its_counters_until_it_ends() {
        let bursts = Bursts::default();
        let guards = [[1, 1], [2, 1], [2, 7], [1, 2]].map(|keys| join(&bursts, keys));
        assert_eq!(guards.each_ref().map(|guard| guard.weight_ahead(Key::from_u128(1))), [0, 6, 0, 9]);
        drop(guards);
        assert!(bursts.0.lock().is_empty());
    }

    #[test]
    fn requests_share_a_preview_until_it_expires() {
        let (bursts, mut started) = (Bursts::default(), Vec::new());
        let _first = join(&bursts, [1, 2]);
        for ms in [0, 99, 100, 150] {
            drop(join(&bursts, [1, 3]).preview(
                Key::from_u128(1),
                Time(0) + Duration::from_millis(ms),
                || {
                    started.push(ms);
                    Box::pin(std::future::pending())
                },
            ));
        }
        assert_eq!(started, [0, 100]);
    }
}
