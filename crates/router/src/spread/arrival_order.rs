//! Keeps requests on the same counters in order while they wait for different shards to register their ids.

use std::collections::BTreeMap;

use futures_channel::oneshot;
use leasehold_model::Key;
use parking_lot::Mutex;

/// For each set of counters, by its hash: a channel that the latest request closes when it goes on.
#[derive(Default)]
pub(crate) struct ArrivalOrder(Mutex<BTreeMap<u64, oneshot::Receiver<()>>>);

/// A request's place in the order. Dropping it lets the next one go on.
pub(super) struct Ticket<'a> {
    order: &'a ArrivalOrder,
    counters: u64,
    previous: Option<oneshot::Receiver<()>>,
    next: oneshot::Sender<()>,
}

impl ArrivalOrder {
    pub(super) fn enqueue(&self, keys: impl Iterator<Item = Key>) -> Ticket<'_> {
        let counters = keys.fold(0, |sum: u64, key| sum.wrapping_add(key.high));
        let (next, closed) = oneshot::channel();
        Ticket { order: self, counters, previous: self.0.lock().insert(counters, closed), next }
    }
}

impl Ticket<'_> {
    /// Completes once the previous request has gone on or was cancelled.
    pub(super) async fn turn(&mut self) {
        if let Some(previous) = self.previous.take() {
            let _ = previous.await;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut latest = self.order.0.lock();
        if latest.get(&self.counters).is_some_and(|closed| self.next.is_connected_to(closed)) {
            latest.remove(&self.counters);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_request_waits_only_for_its_own_counters_and_leaves_nothing_behind() {
        let order = ArrivalOrder::default();
        {
            let [first, mut second, mut other] =
                [1, 1, 2].map(|high| order.enqueue([Key { high, low: 0 }].into_iter()));
            let mut turn = pin!(second.turn());

            assert_eq!((turn.as_mut().now_or_never(), other.turn().now_or_never()), (None, Some(())));
            drop(first);
            assert_eq!(turn.now_or_never(), Some(()));
        }
        assert!(order.0.lock().is_empty());
    }
}
