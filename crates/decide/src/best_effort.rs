//! The counters of `on_unavailable: best_effort`: what this process admitted, enforced while the owner is unreachable.
//!
//! Invariant: a counter holds only usage that this process saw, which is a part of the true usage, so it refuses no caller
//! that is within its limit. Memory is bounded by forgetting the least recently used counters. Time is an argument.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use leasehold_limit::{
    Algorithm, ConversionCause, Decision, Limit, Operation, Outstanding, RetryAfter, State, TokenRequest,
};
use leasehold_model::hash::PrehashedMap;
use leasehold_model::{Key, Nanos, RequestId, Stamp};
use parking_lot::{Mutex, MutexGuard};

use crate::RetryWindow;
use crate::retry_table::{RetryTable, remember};

/// Locks that the counters are spread over. It also keeps a generation small enough to drop within a request.
const STRIPES: u8 = 64;
/// Bytes of one generation of one stripe: 64 MiB in all. When it is full, the generation before it is forgotten.
const GENERATION_BYTES_MAX: usize = 512 << 10;
/// A counter with its share of the map.
const COUNTER_BYTES: usize = 256;

/// A charge against a local counter.
#[derive(Clone, Debug)]
pub(crate) struct BestEffortDemand {
    pub(crate) key: Key,
    pub(crate) limit: Arc<Limit>,
    /// When the limit took effect.
    pub(crate) since: Stamp,
    pub(crate) operation: Operation,
    pub(crate) cost: u64,
    pub(crate) shadow: bool,
    /// The request's id, and the index of the descriptor.
    pub(crate) id: Option<(RequestId, usize)>,
}

/// What a demand has in common with its retries.
type RetryKey = ((RequestId, usize), Key, Operation, u64);

impl BestEffortDemand {
    fn retry_key(&self) -> Option<RetryKey> {
        Some((self.id?, self.key, self.operation, self.cost))
    }
}

/// This process's `best_effort` counters, in a lock-striped table.
#[derive(Debug)]
pub(crate) struct BestEffortCounters {
    stripes: Vec<Mutex<Stripe>>,
    /// Makes a decision over several stripes atomic. Taken only while an owner is unreachable.
    deciding: Mutex<()>,
    /// A recent and an older generation, by the half of the key that all regions' copies share, and by hold.
    reservations: Mutex<[BTreeMap<(u64, u64), Estimate>; 2]>,
    /// The demands with an id that were charged, and whether they were allowed. A hit or a report is charged either way.
    charged_ids: RetryTable<RetryKey, bool>,
    /// Whether a check under this id was refused, and nothing was charged to the counter under it since.
    refused_ids: RetryTable<(RequestId, Key), bool>,
}

/// What an open reservation charged to a local counter.
#[derive(Debug)]
struct Estimate {
    demand: BestEffortDemand,
    charged_at: Stamp,
    is_unreported: bool,
}

/// What a settlement credited to a local counter, as the demand that charges it again.
#[derive(Debug)]
pub(crate) struct Credit(BestEffortDemand);

/// Two generations approximate least-recently-used order: using a counter moves it to `recent`.
#[derive(Debug, Default)]
struct Stripe {
    recent: PrehashedMap<Key, Counter>,
    older: PrehashedMap<Key, Counter>,
    recent_bytes: usize,
}

#[derive(Clone, Debug)]
struct Counter {
    limit: Arc<Limit>,
    state: State,
    charged_at: Stamp,
    /// Units admitted without the owner since the counter was last fresh. No answer of the owner clears them, or each
    /// short outage would grant the limit again.
    unreported: u64,
}

impl BestEffortCounters {
    pub(crate) fn new(retry_window: RetryWindow) -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
            deciding: Mutex::new(()),
            reservations: Mutex::default(),
            charged_ids: RetryTable::new(retry_window.clone()),
            refused_ids: RetryTable::new(retry_window),
        }
    }

    /// The first enforced demand that does not fit beside the given cost, which other requests may charge first. Charges nothing.
    pub(crate) fn first_refusal(
        &self,
        demands: &[(&BestEffortDemand, u64)],
        now: Stamp,
    ) -> Option<(Key, Decision)> {
        // A preview copies its counters, and a busy sliding log is long. So it gets only those that are nearly used up.
        let if_tight = |&(demand, pending): &(&BestEffortDemand, u64)| {
            let on_counter = demands.iter().filter(|(other, _)| other.key == demand.key);
            let total = on_counter.fold(pending, |sum, (other, _)| sum.saturating_add(other.cost));
            let has_room = self.with_counter(demand, now, |counter| counter.has_room(total, now));
            (!has_room)
                .then(|| BestEffortDemand { cost: demand.cost.saturating_add(pending), ..demand.clone() })
        };
        let tight: Vec<_> = demands.iter().filter_map(if_tight).collect();
        let tight: Vec<_> = tight.iter().collect();
        let mut decided = tight.iter().zip(self.preview(&tight, now));
        decided
            .find(|(demand, decision)| !decision.allowed && !demand.shadow)
            .map(|(demand, decision)| (demand.key, decision))
    }

    /// One decision for each demand. All are charged if the request's other limits have `admitted` it and these do too.
    pub(crate) fn decide(&self, demands: &[&BestEffortDemand], admitted: bool, now: Stamp) -> Vec<Decision> {
        let _deciding = self.deciding.lock();
        let mut decisions = self.preview(demands, now);
        let admitted = admitted && all_admit(demands, &decisions);
        for (demand, decision) in demands.iter().zip(&mut decisions) {
            let charge = admitted || demand.operation.is_unconditional();
            if self.first_verdict(demand, now).is_some() {
                continue;
            }
            if charge || decision.allowed {
                let cost = if charge { self.effective_cost(demand, now) } else { 0 };
                *decision = self.with_counter(demand, now, |counter| {
                    let decision = counter.perform(demand.operation, cost, now);
                    if demand.operation != Operation::Refund {
                        let charged =
                            if demand.operation.is_unconditional() { cost } else { decision.granted };
                        counter.unreported = counter.unreported.saturating_add(charged);
                    }
                    decision
                });
            }
            let is_charged = charge && (decision.allowed || demand.operation.is_unconditional());
            self.remember_id(demand, is_charged, decision.allowed, now);
        }
        decisions
    }

    /// Decides on copies, where a second demand on a counter sees the charge of the first.
    fn preview(&self, demands: &[&BestEffortDemand], now: Stamp) -> Vec<Decision> {
        let mut copies = BTreeMap::new();
        let decide = |demand: &&BestEffortDemand| {
            let copy = copies
                .entry(demand.key)
                .or_insert_with(|| self.with_counter(demand, now, |counter| counter.clone()));
            let Some(allowed) = self.first_verdict(demand, now) else {
                return copy.perform(demand.operation, demand.cost, now);
            };
            let unchanged = copy.perform(Operation::Check, 0, now);
            let wait = unchanged.retry_after.unwrap_or(RetryAfter::In(unchanged.reset_after));
            let (granted, retry_after) = if allowed { (demand.cost, None) } else { (0, Some(wait)) };
            Decision { allowed, granted, retry_after, ..unchanged }
        };
        demands.iter().map(decide).collect()
    }

    /// Whether it was allowed, if its counter has its charge already.
    fn first_verdict(&self, demand: &BestEffortDemand, now: Stamp) -> Option<bool> {
        self.charged_ids.get(&demand.retry_key()?, now)
    }

    fn remember_id(&self, demand: &BestEffortDemand, is_charged: bool, allowed: bool, now: Stamp) {
        let Some(key @ ((id, _), ..)) = demand.retry_key().filter(|_| demand.cost > 0) else { return };
        if is_charged {
            self.charged_ids.insert(key, allowed, now);
        }
        if demand.operation != Operation::Refund && is_charged == self.was_refused(demand, now) {
            self.refused_ids.insert((id, demand.key), !is_charged, now);
        }
    }

    fn was_refused(&self, demand: &BestEffortDemand, now: Stamp) -> bool {
        demand.id.and_then(|(id, _)| self.refused_ids.get(&(id, demand.key), now)) == Some(true)
    }

    /// As at an owner, a refund under the id of a refused check credits nothing.
    fn effective_cost(&self, demand: &BestEffortDemand, now: Stamp) -> u64 {
        if demand.operation == Operation::Refund && self.was_refused(demand, now) { 0 } else { demand.cost }
    }

    /// Records what an owner or a lease charged to a request that began at `started`.
    pub(crate) fn record(&self, demand: &BestEffortDemand, decided: &Decision, started: Stamp, now: Stamp) {
        let BestEffortDemand { limit, operation, .. } = demand;
        // `Report` charges without a limit check, because the request is already decided.
        let (operation, cost) = if operation.is_unconditional() {
            (*operation, self.effective_cost(demand, now))
        } else {
            (Operation::Report, decided.granted)
        };
        if self.first_verdict(demand, now).is_some() {
            return;
        }
        self.remember_id(demand, cost > 0, decided.allowed, now);
        self.with_counter(demand, now, |counter| {
            let is_latest = counter.charged_at <= started;
            let left = decided.remaining.saturating_sub(counter.unreported);
            if counter.perform(operation, cost, now).remaining >= left || !is_latest {
                return;
            }
            // The owner has more left: the counter was reset or refunded elsewhere, or this request was a retry.
            if matches!(limit.algorithm(), Algorithm::SlidingLog | Algorithm::SlidingCounter) {
                // Rebuilding would date old charges now, and refuse for too long. This request's cost goes first, because
                // `remaining` does not show a debt.
                let remaining = counter.perform(Operation::Refund, cost, now).remaining;
                counter.perform(Operation::Refund, left.saturating_sub(remaining), now);
            } else {
                counter.state = limit.fresh();
                counter.perform(Operation::Report, limit.cap().saturating_sub(left), now);
            }
        });
    }

    /// Remembers that `demand` was charged as the estimate of a reservation.
    pub(crate) fn reserved(&self, demand: BestEffortDemand, hold: u64, is_unreported: bool, now: Stamp) {
        let key = (demand.key.high, hold);
        remember(&self.reservations, key, Estimate { demand, charged_at: now, is_unreported });
    }

    /// Replaces an estimate by the real cost, once, if this process made the reservation. Returns the credit, if the owner had the
    /// estimate too.
    pub(crate) fn settle(&self, key: Key, hold: u64, cost: u64, now: Stamp) -> Option<Credit> {
        let open = self.reservations.lock().iter_mut().find_map(|open| open.remove(&(key.high, hold)));
        let Estimate { demand, charged_at, is_unreported } = open?;
        let credited = self.with_counter(&demand, now, |counter| {
            // A bucket's own count of its refund is rounded down.
            let (unused, used) = (demand.cost.saturating_sub(cost), counter.usage(now));
            counter.limit.refund(&mut counter.state, now, unused, charged_at);
            let credited = used.saturating_sub(counter.usage(now));
            let excess = cost.saturating_sub(demand.cost);
            counter.perform(Operation::Report, excess, now);
            if is_unreported {
                counter.unreported = counter.unreported.saturating_add(excess).saturating_sub(credited);
            }
            credited
        });
        let operation = Operation::Import(charged_at);
        (!is_unreported).then_some(Credit(BestEffortDemand { operation, cost: credited, ..demand }))
    }

    /// Undoes the credit for a reservation that its owner found closed, as after a settlement elsewhere.
    pub(crate) fn revoke(&self, Credit(demand): &Credit, now: Stamp) {
        self.with_counter(demand, now, |counter| counter.perform(demand.operation, demand.cost, now));
    }

    /// Resets a counter. Its open reservations then count as too old for a credit.
    pub(crate) fn forget(&self, key: Key) {
        self.stripe(key).remove(key);
        for open in self.reservations.lock().iter_mut() {
            let of_counter = open.range_mut((key.high, 0)..=(key.high, u64::MAX));
            of_counter.for_each(|(_, estimate)| estimate.charged_at = Stamp::ZERO);
        }
    }

    fn with_counter<T>(
        &self,
        demand: &BestEffortDemand,
        now: Stamp,
        action: impl FnOnce(&mut Counter) -> T,
    ) -> T {
        let mut stripe = self.stripe(demand.key);
        // A log changes its size, which only `insert` accounts for.
        if !matches!(demand.limit.algorithm(), Algorithm::SlidingLog)
            && let Some(counter) =
                stripe.recent.get_mut(&demand.key).filter(|counter| counter.limit == demand.limit)
        {
            counter.refresh(demand, now);
            return action(counter);
        }
        let mut counter = stripe.remove(demand.key).unwrap_or_else(|| Counter {
            limit: Arc::clone(&demand.limit),
            state: demand.limit.fresh(),
            charged_at: Stamp::ZERO,
            unreported: 0,
        });
        counter.refresh(demand, now);
        let result = action(&mut counter);
        // Refused requests under new keys must not displace counters that hold usage.
        if counter.charged_at != Stamp::ZERO {
            stripe.insert(demand.key, counter);
        }
        result
    }

    fn stripe(&self, key: Key) -> MutexGuard<'_, Stripe> {
        self.stripes[usize::from(key.high.to_le_bytes()[0] % STRIPES)].lock()
    }
}

fn all_admit(demands: &[&BestEffortDemand], decisions: &[Decision]) -> bool {
    demands.iter().zip(decisions).all(|(demand, decision)| decision.allowed || demand.shadow)
}

impl Stripe {
    fn remove(&mut self, key: Key) -> Option<Counter> {
        let recent = self.recent.remove(&key).inspect(|counter| self.recent_bytes -= counter.bytes());
        recent.or_else(|| self.older.remove(&key))
    }

    fn insert(&mut self, key: Key, counter: Counter) {
        if self.recent_bytes + counter.bytes() > GENERATION_BYTES_MAX {
            self.older = mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        self.recent_bytes += counter.bytes();
        self.recent.insert(key, counter);
    }
}

impl Counter {
    /// Carries the counter over to the demand's limit, and forgets unreported usage that has expired.
    fn refresh(&mut self, BestEffortDemand { limit, since, .. }: &BestEffortDemand, now: Stamp) {
        if self.limit != *limit {
            let cause =
                if *since > self.charged_at { ConversionCause::Rules } else { ConversionCause::Caller };
            let at = self.charged_at.max(*since).min(now);
            limit.convert(&self.limit, cause, &mut self.state, at, Outstanding::NONE);
            self.limit = Arc::clone(limit);
        }
        if self.unreported > 0 && self.limit.fresh_at(&self.state) <= now {
            self.unreported = 0;
        }
    }

    fn perform(&mut self, operation: Operation, cost: u64, now: Stamp) -> Decision {
        if cost > 0 {
            self.charged_at = self.charged_at.max(now);
        }
        self.limit.perform(operation, &mut self.state, now, TokenRequest::exactly(cost), Outstanding::NONE)
    }

    fn usage(&mut self, now: Stamp) -> u64 {
        self.perform(Operation::Inspect, 0, now).remaining
    }

    /// Whether it admits `cost` units under any operation, and without a wait.
    fn has_room(&self, cost: u64, now: Stamp) -> bool {
        let decision = self.limit.decide(&self.state, now, TokenRequest::exactly(cost.max(1)));
        decision.allowed && decision.wait.is_none_or(|wait| wait == Nanos::ZERO)
    }

    /// A very long log counts as a quarter of a generation, so that using it does not flush its neighbours.
    fn bytes(&self) -> usize {
        let State::Log(log) = &self.state else { return COUNTER_BYTES };
        (COUNTER_BYTES + log.entries().capacity() * size_of::<(Stamp, u64)>()).min(GENERATION_BYTES_MAX / 4)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_model::Nanos;

    use super::*;

    #[test]
    fn a_new_limit_applies_from_when_it_took_effect() {
        let counters = BestEffortCounters::new(RetryWindow::default());
        let day = |days: u64| Stamp::ZERO.after(Nanos::from_secs(days * 86_400));
        let admits = |(n, days): (u64, u64), since, cost, now| {
            let limit = Limit::new(Algorithm::SlidingCounter, n, Nanos::from_secs(days * 86_400)).unwrap();
            let (key, limit, operation) = (Key { high: 0, low: 1 }, Arc::new(limit), Operation::Check);
            let demand = BestEffortDemand { key, limit, since, operation, cost, shadow: false, id: None };
            counters.decide(&[&demand], true, now)[0].allowed
        };
        assert!(admits((10_000, 30), day(0), 3_000, day(1)));
        assert!(admits((500, 1), day(10), 500, day(15)));
    }

    #[test]
    fn a_change_of_rules_keeps_no_more_usage_than_it_does_at_the_owner() {
        let limit =
            |algorithm, seconds| Arc::new(Limit::new(algorithm, 100, Nanos::from_secs(seconds)).unwrap());
        let bucket = |burst| limit(Algorithm::TokenBucket { burst }, 100);
        let second = |seconds| Stamp::ZERO.after(Nanos::from_secs(seconds));
        let logs = (limit(Algorithm::SlidingLog, 10), limit(Algorithm::SlidingLog, 100));
        for ((old, new), remaining) in [(logs, 79), ((bucket(100), bucket(10)), 9)] {
            let counters = BestEffortCounters::new(RetryWindow::default());
            let perform = |limit: &Arc<Limit>, since, operation, cost, now| {
                let (key, limit, since) = (Key::MIN, Arc::clone(limit), second(since));
                let demand = BestEffortDemand { key, limit, since, operation, cost, shadow: false, id: None };
                counters.decide(&[&demand], true, second(now))[0].remaining
            };
            perform(&old, 0, Operation::Report, 99, 1);
            perform(&old, 0, Operation::Report, 20, 9);
            assert_eq!(perform(&new, 12, Operation::Check, 1, 40), remaining, "{new:?}");
        }
    }

    #[test]
    fn a_flood_of_keys_is_bounded_and_frees_no_active_caller() {
        let limit =
            Arc::new(Limit::new(Algorithm::TokenBucket { burst: 1 }, 1, Nanos::from_secs(60)).unwrap());
        let counters = BestEffortCounters::new(RetryWindow::default());
        let admits = |low| {
            let demand = BestEffortDemand {
                key: Key { high: 0, low },
                limit: Arc::clone(&limit),
                since: Stamp::ZERO,
                operation: Operation::Check,
                cost: 1,
                shadow: false,
                id: None,
            };
            counters.decide(&[&demand], true, Stamp(1))[0].allowed
        };
        assert!(admits(0));
        for low in 1..10_000 {
            assert!(admits(low), "a new caller is never refused");
            assert!(low % 1_000 != 0 || !admits(0));
        }
        let stripe = counters.stripes[0].lock();
        assert!((stripe.recent.len() + stripe.older.len()) * COUNTER_BYTES <= 2 * GENERATION_BYTES_MAX);
    }
}
