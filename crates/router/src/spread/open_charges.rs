//! Keeps refunds and resets behind the charges that go on after their callers are answered: reports, and checks that fail open.
//!
//! Retries and rounds are not in order, and a refund that comes first finds nothing to credit.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leasehold_limit::Operation;
use leasehold_limit::late::{FOLLOW_UP_MAX, WhenLate};
use leasehold_model::Key;
use leasehold_shard::{Acquire, LimitSpec};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::{Time, Timer};

/// The first and the longest pause before a refund looks again.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(25);

/// The charges under way at one node.
#[derive(Default)]
pub(crate) struct OpenCharges {
    arrivals: AtomicU64,
    /// By counter and the request's number in the order of arrival: when a refund waits for it.
    awaited: Mutex<BTreeMap<(Key, u64), Range<Time>>>,
}

/// Keeps a request's charges open until it is dropped.
pub(super) struct ChargesGuard<'a> {
    open: &'a OpenCharges,
    keys: SmallVec<[Key; 4]>,
    number: u64,
}

impl OpenCharges {
    /// The place of a request that charges nothing.
    pub(super) fn arrive(&self) -> ChargesGuard<'_> {
        ChargesGuard { open: self, keys: SmallVec::new(), number: self.arrivals.fetch_add(1, Relaxed) }
    }

    /// Makes later refunds wait for the reports among `acquires`. They wait for checks that fail open too, but only from
    /// `answered_from`, the earliest that one can pass uncharged.
    pub(super) fn open<'a>(
        &self,
        acquires: impl Iterator<Item = (&'a [LimitSpec], &'a Acquire)>,
        answered_from: Time,
    ) -> ChargesGuard<'_> {
        let mut guard = self.arrive();
        for (limits, acquire) in acquires {
            for demand in acquire.demands.iter().filter(|demand| !demand.ask.is_peek()) {
                let operation = demand.operation(limits);
                let times = if operation == Operation::Report {
                    Time(0)..Time(u64::MAX)
                } else if operation != Operation::Refund && demand.when_late(limits) == WhenLate::Charge {
                    answered_from..answered_from + FOLLOW_UP_MAX
                } else {
                    continue;
                };
                self.awaited.lock().insert((demand.key, guard.number), times);
                guard.keys.push(demand.key);
            }
        }
        guard
    }
}

impl ChargesGuard<'_> {
    /// Waits for the earlier charges of these counters, until `deadline` at most.
    pub(super) async fn await_earlier(&self, keys: &[Key], timer: &impl Timer, deadline: Time) {
        let arrived = timer.now();
        let has_earlier = |&key: &Key| {
            let is_awaited = |times: &Range<Time>| times.start <= arrived && timer.now() < times.end;
            self.open.awaited.lock().range((key, 0)..(key, self.number)).any(|(_, times)| is_awaited(times))
        };
        let mut pause = POLL_MIN;
        while keys.iter().any(has_earlier) && timer.now() + pause < deadline {
            timer.sleep_until(timer.now() + pause).await;
            pause = (pause * 2).min(POLL_MAX);
        }
    }
}

impl Drop for ChargesGuard<'_> {
    fn drop(&mut self) {
        for &key in &self.keys {
            self.open.awaited.lock().remove(&(key, self.number));
        }
    }
}
