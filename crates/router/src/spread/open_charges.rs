//! Keeps refunds behind the charges that go on after their callers are answered: reports, and checks that fail open.
//!
//! Retries and rounds are not in order, and a refund that comes first finds nothing to credit.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use leasehold_limit::Operation;
use leasehold_limit::late::{FOLLOW_UP_MAX, WhenLate};
use leasehold_model::Key;
use leasehold_shard::{Acquire, Demand, LimitSpec};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::split::Part;
use crate::{Time, Timer};

/// The first and the longest pause before a refund looks again.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(25);

/// The charges under way at one node.
#[derive(Default)]
pub(crate) struct OpenCharges(Mutex<Charges>);

#[derive(Default)]
struct Charges {
    arrivals: u64,
    /// By counter and the request's number in the order of arrival: when a refund waits for it.
    awaited: BTreeMap<(Key, u64), Range<Time>>,
}

/// Keeps a request's charges open until it is dropped.
pub(super) struct ChargesGuard<'a> {
    open: &'a OpenCharges,
    keys: SmallVec<[Key; 4]>,
    number: u64,
}

impl OpenCharges {
    /// Makes later refunds wait for the reports among `acquires`. They wait for checks that fail open too, but only from
    /// `answered_from`, the earliest that one can pass uncharged.
    pub(super) fn open<'a>(
        &self,
        acquires: impl Iterator<Item = (&'a [LimitSpec], &'a Acquire)>,
        answered_from: Time,
    ) -> ChargesGuard<'_> {
        let mut keys = SmallVec::new();
        let Charges { arrivals, awaited } = &mut *self.0.lock();
        *arrivals += 1;
        for (limits, acquire) in acquires {
            for demand in acquire.demands.iter().filter(|demand| !demand.ask.is_peek()) {
                let times = match demand.operation(limits) {
                    Operation::Report => Time(0)..Time(u64::MAX),
                    Operation::Refund => continue,
                    _ if demand.when_late(limits) == WhenLate::Charge => {
                        answered_from..answered_from + FOLLOW_UP_MAX
                    }
                    _ => continue,
                };
                awaited.insert((demand.key, *arrivals), times);
                keys.push(demand.key);
            }
        }
        ChargesGuard { open: self, keys, number: *arrivals }
    }
}

impl ChargesGuard<'_> {
    /// Waits for the earlier charges of the counters that `part` refunds, unless it has hits too, which need a verdict in time.
    pub(super) async fn await_earlier(&self, part: &Part, timer: &impl Timer, deadline: Time) {
        if part.acquire.demands.iter().any(|demand| demand.operation(&part.limits) == Operation::Count) {
            return;
        }
        let arrived = timer.now();
        let follows_charge = |demand: &Demand| {
            let earlier = (demand.key, 0)..(demand.key, self.number);
            demand.operation(&part.limits) == Operation::Refund
                && self
                    .open
                    .0
                    .lock()
                    .awaited
                    .range(earlier)
                    .any(|(_, times)| times.start <= arrived && timer.now() < times.end)
        };
        let mut pause = POLL_MIN;
        while part.acquire.demands.iter().any(follows_charge) && timer.now() + pause < deadline {
            timer.sleep_until(timer.now() + pause).await;
            pause = (pause * 2).min(POLL_MAX);
        }
    }
}

impl Drop for ChargesGuard<'_> {
    fn drop(&mut self) {
        for &key in &self.keys {
            self.open.0.lock().awaited.remove(&(key, self.number));
        }
    }
}
