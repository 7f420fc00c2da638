//! Keeps requests that share a counter in order while they wait for different shards.

use std::collections::BTreeMap;

use futures_channel::oneshot;
use leasehold_model::Key;
use parking_lot::Mutex;

/// For each counter, a channel that its latest request closes when it goes on.
#[derive(Default)]
pub(crate) struct ArrivalOrder(Mutex<BTreeMap<Key, oneshot::Receiver<()>>>);

/// A request's place in the order. Dropping it lets the next ones go on.
pub(super) struct Ticket<'a> {
    order: &'a ArrivalOrder,
    previous: Vec<oneshot::Receiver<()>>,
    next: BTreeMap<Key, oneshot::Sender<()>>,
}

impl ArrivalOrder {
    /// Lets `lanes` requests for a counter go on at once: returns a key that none of them holds, or else the counter's own.
    pub(super) fn free_lane(&self, key: Key, lanes: u64) -> Key {
        let latest = self.0.lock();
        let mut lanes = (0..lanes).map(|lane| Key { low: key.low ^ lane, ..key });
        lanes.find(|lane| !latest.contains_key(lane)).unwrap_or(key)
    }

    pub(super) fn enqueue(&self, keys: impl Iterator<Item = Key>) -> Ticket<'_> {
        let (mut latest, mut previous, mut next) = (self.0.lock(), Vec::new(), BTreeMap::new());
        for key in keys {
            next.entry(key).or_insert_with(|| {
                let (open, closed) = oneshot::channel();
                previous.extend(latest.insert(key, closed));
                open
            });
        }
        Ticket { order: self, previous, next }
    }
}

impl Ticket<'_> {
    pub(super) const fn has_to_wait(&self) -> bool {
        !self.previous.is_empty()
    }

    /// Completes once the previous requests have gone on or were cancelled.
    pub(super) async fn turn(&mut self) {
        while let Some(previous) = self.previous.pop() {
            let _ = previous.await;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut latest = self.order.0.lock();
        for (key, open) in &self.next {
            if latest.get(key).is_some_and(|closed| open.is_connected_to(closed)) {
                latest.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_request_waits_only_if_every_lane_is_taken() {
        let order = ArrivalOrder::default();
        let enqueue = || order.enqueue([order.free_lane(Key::from_u128(7), 3)].into_iter());
        let mut tickets: Vec<_> = (0..4).map(|_| enqueue()).collect();
        assert_eq!(tickets.iter().map(Ticket::has_to_wait).collect::<Vec<_>>(), [false, false, false, true]);
        tickets.remove(1);
        assert!(!enqueue().has_to_wait());
    }

    #[test]
    fn a_request_waits_only_for_its_own_counters_and_leaves_nothing_behind() {
        let order = ArrivalOrder::default();
        {
            let [first, mut second, mut other] =
                [[1, 2], [2, 3], [4, 4]].map(|keys| order.enqueue(keys.into_iter().map(Key::from_u128)));
            let mut turn = pin!(second.turn());

            assert_eq!((turn.as_mut().now_or_never(), other.turn().now_or_never()), (None, Some(())));
            drop(first);
            assert_eq!(turn.now_or_never(), Some(()));
        }
        assert!(order.0.lock().is_empty());
    }
}
