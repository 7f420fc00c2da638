//! Simulated clients that retry each request until it is answered, and the checks on their responses.
//!
//! Invariant: a retry keeps its request id, and every first response is kept for comparison.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_limit::{Algorithm, Ask, Limit, Window};
use leasehold_model::{Key, Nanos, RequestId, RulesVersion, Stamp};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::bucket::{Admitted, Bucket, SECOND};
use crate::node::{Asked, Asker, GROUPS, Shared, Told, WITHIN, spec};
use crate::observed::Breach;

/// The limit of the counters that refill.
const BUCKET: Bucket = Bucket { burst: 20, rate: 5 };
/// The quota of the tally counters, which only count admissions: no run exhausts it, and the window outlasts the run.
const COUNTED: u64 = 1_000_000;
/// A request without a response is retried after this long.
const SILENCE: u64 = WITHIN.as_nanos() as u64 + SECOND / 2;

/// One request and its retries.
#[derive(Clone, Debug)]
struct Op {
    counter: usize,
    id: RequestId,
    invoked: u64,
    /// The node and send time of the attempt in flight.
    asked: Option<(u64, u64)>,
    again: u64,
    /// An earlier try may have been carried out.
    unknown: bool,
    done: Option<Done>,
}

#[derive(Clone, Copy, Debug)]
struct Done {
    admitted: bool,
    at: Stamp,
    returned: u64,
}

/// A tally counter, optionally checked together with a bucket that often denies.
#[derive(Clone, Debug)]
struct Counter {
    group: GroupId,
    key: Key,
    bucket: Option<Key>,
}

/// The limit of the tally counters.
fn counting() -> Limit {
    Limit::new(Algorithm::FixedWindow(Window::Epoch), COUNTED, Nanos(86_400 * SECOND)).expect("a sound limit")
}

impl Op {
    fn admitted(&self) -> Option<Admitted> {
        self.done
            .filter(|done| done.admitted)
            .map(|done| Admitted { returned: done.returned, invoked: self.invoked })
    }

    /// The rules version increases every second without changing the limits, so a late retry carries an old version.
    fn batch(&self, counter: &Counter) -> Batch {
        let version = RulesVersion(1 + self.invoked / SECOND);
        let limits = [counting(), BUCKET.limit()].map(|limit| LimitSpec { version, ..spec(limit) });
        let keys = [counter.key].into_iter().chain(counter.bucket);
        let demands =
            keys.zip(0..).map(|(key, limit)| Demand { key, limit, ask: Ask::exactly(1), shadow: false });
        let acquire = Acquire { id: Some(self.id), remember_denial: true, demands: demands.collect() };
        Batch { limits: limits.into(), commands: vec![Command::Acquire(acquire)], ..Batch::default() }
    }
}

/// All simulated clients.
#[derive(Debug)]
pub struct Clients {
    counters: Vec<Counter>,
    ops: Vec<Op>,
    open: Vec<usize>,
    /// The first responses of requests that are being replayed.
    echoes: BTreeMap<usize, Done>,
    breaches: Vec<Breach>,
}

impl Default for Clients {
    fn default() -> Self {
        let mut counters = Vec::new();
        for group in GROUPS {
            let key = |low| Key { high: u64::from(group.0) << 32, low };
            for (low, bucket) in [(1, Some(2)), (3, Some(4)), (5, None)] {
                counters.push(Counter { group, key: key(low), bucket: bucket.map(key) });
            }
        }
        Self { counters, ops: Vec::new(), open: Vec::new(), echoes: BTreeMap::new(), breaches: Vec::new() }
    }
}

impl Clients {
    /// Starts a request for a random counter.
    pub fn begin(&mut self, at: u64, chance: &mut SmallRng) {
        let number = self.ops.len();
        let id = RequestId { session: u128::MAX, seq: number as u64 };
        let counter = chance.random_range(0..self.counters.len());
        self.ops.push(Op { counter, id, invoked: at, asked: None, again: at, unknown: false, done: None });
        self.open.push(number);
    }

    /// Sends the attempts that are due.
    pub fn step(&mut self, at: u64, shared: &Shared, chance: &mut SmallRng) {
        for number in std::mem::take(&mut self.open) {
            self.ask(number, at, shared, chance);
            if self.ops[number].done.is_none() || self.echoes.contains_key(&number) {
                self.open.push(number);
            }
        }
    }

    /// The number of all requests, and of unanswered ones.
    pub fn counts(&self) -> (usize, usize) {
        (self.ops.len(), self.open.len())
    }

    /// Replays every request under its id. The responses must not change.
    pub fn echo(&mut self, at: u64) {
        for (number, op) in self.ops.iter_mut().enumerate() {
            if let Some(done) = op.done {
                (op.asked, op.again) = (None, at);
                self.echoes.insert(number, done);
                self.open.push(number);
            }
        }
    }

    /// Whether `node` has a request in flight.
    pub fn is_asked(&self, node: u64) -> bool {
        self.open.iter().any(|number| self.ops[*number].asked.is_some_and(|(asked, _)| asked == node))
    }

    /// Retries the requests that were in flight on a crashed node.
    pub fn died(&mut self, node: u64, at: u64) {
        for number in &self.open {
            let op = &mut self.ops[*number];
            if op.asked.is_some_and(|(asked, _)| asked == node) {
                (op.asked, op.again, op.unknown) = (None, at, true);
            }
        }
    }

    /// Makes nodes report the remaining quota of the tally counters.
    pub fn want_left(&self, shared: &mut Shared) {
        shared.left.clear();
        for counter in &self.counters {
            shared.wanted.insert(counter.key, (counter.group, spec(counting())));
        }
    }

    /// Checks all answers, once everything is over.
    pub fn judge(mut self, shared: &Shared, at: u64) -> Vec<Breach> {
        for (index, counter) in self.counters.iter().enumerate() {
            let mut breach = |invariant, what| {
                self.breaches.push(Breach { invariant, at, what: format!("counter {index}: {what}") });
            };
            let admitted: Vec<Admitted> =
                self.ops.iter().filter(|op| op.counter == index).filter_map(Op::admitted).collect();
            let (count, left) = (admitted.len() as u64, shared.left.get(&counter.key));
            if let Some(what) = counter.bucket.and_then(|_| BUCKET.overshoot(admitted)) {
                breach("bounded_overshoot", what);
            }
            // Each admitted request is charged exactly once, and one that its bucket denied not at all.
            if left != Some(&(COUNTED - count)) {
                let invariant = if counter.bucket.is_some() { "all_or_none" } else { "conservation" };
                breach(invariant, format!("{count} admitted of {COUNTED}, left {left:?}"));
            }
        }
        self.breaches
    }

    /// A node answered.
    pub fn hear(
        &mut self,
        number: usize,
        node: u64,
        told: Told,
        at: u64,
        shared: &mut Shared,
        chance: &mut SmallRng,
    ) {
        let op = &mut self.ops[number];
        let awaited = op.asked.is_some_and(|(asked, _)| asked == node);
        match told {
            Told::Decided { admitted, at: stamp, anew } => {
                shared.observed.fold(&[number as u64, u64::from(admitted), stamp.0]);
                let echo = self.echoes.remove(&number);
                let before = echo.or(op.done);
                if let Some(before) =
                    before.filter(|before| (before.admitted, before.at) != (admitted, stamp))
                {
                    let what = format!("ask {number}: first {before:?}, again {admitted} at {}", stamp.0);
                    self.breaches.push(Breach { invariant: "acked_survives", at, what });
                }
                if op.done.is_none() {
                    if op.unknown {
                        let reached = &mut shared.observed.reached;
                        let found =
                            if anew { &mut reached.unknown_absent } else { &mut reached.unknown_committed };
                        *found += 1;
                    }
                    op.done = Some(Done { admitted, at: stamp, returned: at });
                }
                op.asked = None;
            }
            Told::Elsewhere if awaited => {
                shared.observed.reached.deposed_asked +=
                    u64::from(shared.serving.values().any(|known| *known == node));
                (op.asked, op.again) = (None, at + chance.random_range(1..30) * 1_000_000);
            }
            Told::Unknown if awaited => {
                (op.asked, op.again, op.unknown) = (None, at + chance.random_range(1..30) * 1_000_000, true);
            }
            Told::Elsewhere | Told::Unknown | Told::Leased(_) => {}
        }
    }

    fn ask(&mut self, number: usize, at: u64, shared: &Shared, chance: &mut SmallRng) {
        let op = &mut self.ops[number];
        if op.asked.is_some_and(|(_, since)| since + SILENCE < at) {
            (op.asked, op.again, op.unknown) = (None, at, true);
        }
        if op.asked.is_some() || at < op.again || (op.done.is_some() && !self.echoes.contains_key(&number)) {
            return;
        }
        let counter = &self.counters[op.counter];
        let asked = Asked { by: Asker::Client(number), group: counter.group, batch: op.batch(counter) };
        match shared.send(asked, chance) {
            Some(node) => op.asked = Some((node, at)),
            None => op.again = at + chance.random_range(1..50) * 1_000_000,
        }
    }
}

/// How long the cluster may take to recover after the last fault.
pub const HEALED_WITHIN: Duration = Duration::from_secs(8);
