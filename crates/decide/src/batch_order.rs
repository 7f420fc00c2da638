//! Gives the concurrent checks of a batch the verdicts that they would get one after the other.
//!
//! Invariant: checks use a counter at the same time only if their order cannot change a verdict: all of them fit, none does,
//! or all only read. Each check queues for all its counters at once and waits only for earlier ones, so there is no deadlock.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use leasehold_limit::check::Answer;
use leasehold_limit::{Decision, Limit};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// The order of one batch's checks. See [`CheckOptions::in_order`](crate::CheckOptions::in_order).
#[derive(Debug, Default)]
pub struct BatchOrder {
    counters: Mutex<BTreeMap<u64, Counter>>,
    /// When all checks stop waiting, if they share a deadline.
    pub(crate) waits_end: OnceLock<Instant>,
}

/// What a check asks of one counter.
#[derive(Debug)]
pub(crate) struct CounterUse {
    /// The half of its key that its copies in all regions share.
    pub(crate) key_high: u64,
    /// Callers can send another with each check.
    pub(crate) limit: Arc<Limit>,
    /// 0 for a peek.
    pub(crate) cost: u64,
    /// The indices of the descriptor and of its match in the answer.
    pub(crate) position: (usize, usize),
}

/// What the batch's earlier answers say about a check of a counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Forecast {
    Reads,
    Fits,
    Exceeds,
    /// It has to use the counter alone.
    #[default]
    Unknown,
}

#[derive(Debug, Default)]
struct Counter {
    /// The limit that `room` and `refused` hold for.
    limit: Option<Arc<Limit>>,
    /// What it had left at the last answer, less the costs that were let in since.
    room: u64,
    /// The cost that it last refused.
    refused: Option<u64>,
    /// How many checks use it.
    users: usize,
    /// The one that they share.
    forecast: Forecast,
    /// Each waiting check's cost and limit, and the sender that lets it in.
    waiting: VecDeque<(u64, Arc<Limit>, oneshot::Sender<()>)>,
}

/// A check's place in the queues of its counters.
pub(crate) struct Turn<'a> {
    order: &'a BatchOrder,
    counters: Vec<(CounterUse, oneshot::Receiver<()>)>,
}

impl BatchOrder {
    pub(crate) fn enqueue(&self, uses: impl Iterator<Item = CounterUse>) -> Turn<'_> {
        let mut merged = BTreeMap::<u64, CounterUse>::new();
        for next in uses {
            let earlier = merged.get(&next.key_high).map_or(0, |earlier| earlier.cost);
            merged.insert(next.key_high, CounterUse { cost: next.cost.saturating_add(earlier), ..next });
        }
        let mut counters = self.lock();
        let enqueue = |wanted: CounterUse| {
            let (counter, (sender, receiver)) =
                (counters.entry(wanted.key_high).or_default(), oneshot::channel());
            counter.waiting.push_back((wanted.cost, Arc::clone(&wanted.limit), sender));
            counter.let_in();
            (wanted, receiver)
        };
        Turn { order: self, counters: merged.into_values().map(enqueue).collect() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Counter>> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counter {
    fn let_in(&mut self) {
        while let Some(&(cost, ref limit, _)) = self.waiting.front() {
            let forecast = match cost {
                0 => Forecast::Reads,
                _ if self.limit.as_ref() != Some(limit) => Forecast::Unknown,
                _ if cost <= self.room => Forecast::Fits,
                _ if self.refused.is_some_and(|refused| cost >= refused) => Forecast::Exceeds,
                _ => Forecast::Unknown,
            };
            if self.users > 0 && (forecast != self.forecast || forecast == Forecast::Unknown) {
                return;
            }
            if self.waiting.pop_front().is_some_and(|(.., sender)| sender.send(()).is_ok()) {
                (self.users, self.forecast) = (self.users + 1, forecast);
                // One that exceeds it leaves no room, because a refusal can start a lockout.
                self.room = self.room.saturating_sub(cost);
            }
        }
    }

    fn leave(&mut self, CounterUse { cost, limit, .. }: CounterUse, decision: Option<&Decision>) {
        self.users -= 1;
        if let Some(decision) = decision
            && self.forecast == Forecast::Unknown
        {
            let refused_before = self.refused.filter(|_| self.limit.as_ref() == Some(&limit));
            (self.room, self.refused) =
                if decision.allowed { (decision.remaining, refused_before) } else { (0, Some(cost)) };
            self.limit = Some(limit);
        }
        self.let_in();
    }
}

impl Turn<'_> {
    pub(crate) async fn wait(&mut self) {
        for (_, receiver) in &mut self.counters {
            // Tokio would wake the checks beyond a task's budget in reverse, and a shaper gives its turns as they arrive.
            let _ = unconstrained(receiver).await;
        }
    }

    /// Lets the next checks in. A turn that is only dropped holds them up until they stop waiting.
    pub(crate) fn end(self, answer: Option<&Answer>) {
        let mut counters = self.order.lock();
        for (used, mut receiver) in self.counters {
            let (descriptor, index) = used.position;
            let decision = || answer?.descriptors.get(descriptor)?.matched.get(index)?.decision();
            let was_let_in = receiver.try_recv() != Err(TryRecvError::Empty);
            if let Some(counter) = counters.get_mut(&used.key_high).filter(|_| was_let_in) {
                counter.leave(used, decision());
            }
        }
    }
}
