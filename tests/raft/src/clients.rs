//! Simulated clients that retry each request until it is answered, and the checks on their responses.
//!
//! Invariant: a retry keeps its request id, and every first response is kept for comparison.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_limit::{Algorithm, Limit, TokenRequest, Window};
use leasehold_model::{Key, Nanos, RequestId, RulesVersion, Stamp};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::bucket::{Admitted, Bucket, SECOND};
use crate::node::{COMMIT_TIMEOUT, GROUPS, Request, Requester, Response, Shared, spec};
use crate::observed::Violation;

/// The limit of the counters that refill.
const BUCKET: Bucket = Bucket { burst: 20, rate: 5 };
/// The quota of the tally counters, which only count admissions: no run exhausts it, and the window outlasts the run.
const TALLY_QUOTA: u64 = 1_000_000;
/// A request without a response is retried after this long.
const RETRY_AFTER_NS: u64 = COMMIT_TIMEOUT.as_nanos() as u64 + SECOND / 2;

/// One request and its retries.
#[derive(Clone, Debug)]
struct Op {
    counter: usize,
    id: RequestId,
    invoked: u64,
    /// The node and send time of the attempt in flight.
    attempt: Option<(u64, u64)>,
    retry_at: u64,
    /// Whether an earlier attempt may have been applied.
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
fn tally_limit() -> Limit {
    Limit::new(Algorithm::FixedWindow(Window::Epoch), TALLY_QUOTA, Nanos(86_400 * SECOND))
        .expect("a valid limit")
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
        let limits = [tally_limit(), BUCKET.limit()].map(|limit| LimitSpec { version, ..spec(limit) });
        let keys = [counter.key].into_iter().chain(counter.bucket);
        let demands = keys.zip(0..).map(|(key, limit)| Demand {
            key,
            limit,
            ask: TokenRequest::exactly(1),
            shadow: false,
        });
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
    replayed: BTreeMap<usize, Done>,
    violations: Vec<Violation>,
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
        Self {
            counters,
            ops: Vec::new(),
            open: Vec::new(),
            replayed: BTreeMap::new(),
            violations: Vec::new(),
        }
    }
}

impl Clients {
    /// Starts a request for a random counter.
    pub fn begin(&mut self, at: u64, rng: &mut SmallRng) {
        let number = self.ops.len();
        let id = RequestId { session: u128::MAX, seq: number as u64 };
        let counter = rng.random_range(0..self.counters.len());
        self.ops.push(Op {
            counter,
            id,
            invoked: at,
            attempt: None,
            retry_at: at,
            unknown: false,
            done: None,
        });
        self.open.push(number);
    }

    /// Sends the attempts that are due.
    pub fn step(&mut self, at: u64, shared: &Shared, rng: &mut SmallRng) {
        for number in std::mem::take(&mut self.open) {
            self.send_if_due(number, at, shared, rng);
            if self.ops[number].done.is_none() || self.replayed.contains_key(&number) {
                self.open.push(number);
            }
        }
    }

    /// The number of all requests, and of unanswered ones.
    pub fn counts(&self) -> (usize, usize) {
        (self.ops.len(), self.open.len())
    }

    /// Replays every request under its id. The responses must not change.
    pub fn replay(&mut self, at: u64) {
        for (number, op) in self.ops.iter_mut().enumerate() {
            if let Some(done) = op.done {
                (op.attempt, op.retry_at) = (None, at);
                self.replayed.insert(number, done);
                self.open.push(number);
            }
        }
    }

    /// Whether `node` has a request in flight.
    pub fn has_request_at(&self, node: u64) -> bool {
        self.open.iter().any(|number| self.ops[*number].attempt.is_some_and(|(target, _)| target == node))
    }

    /// Retries the requests that were in flight on a crashed node.
    pub fn died(&mut self, node: u64, at: u64) {
        for number in &self.open {
            let op = &mut self.ops[*number];
            if op.attempt.is_some_and(|(target, _)| target == node) {
                (op.attempt, op.retry_at, op.unknown) = (None, at, true);
            }
        }
    }

    /// Makes nodes report the remaining quota of the tally counters.
    pub fn request_remaining(&self, shared: &mut Shared) {
        shared.left.clear();
        for counter in &self.counters {
            shared.wanted.insert(counter.key, (counter.group, spec(tally_limit())));
        }
    }

    /// Checks all responses at the end of a run.
    pub fn final_check(mut self, shared: &Shared, at: u64) -> Vec<Violation> {
        for (index, counter) in self.counters.iter().enumerate() {
            let mut violation = |invariant, what| {
                self.violations.push(Violation { invariant, at, what: format!("counter {index}: {what}") });
            };
            let admitted: Vec<Admitted> =
                self.ops.iter().filter(|op| op.counter == index).filter_map(Op::admitted).collect();
            let (count, left) = (admitted.len() as u64, shared.left.get(&counter.key));
            if let Some(what) = counter.bucket.and_then(|_| BUCKET.overshoot(admitted)) {
                violation("bounded_overshoot", what);
            }
            // Each admitted request is charged exactly once, and one that its bucket denied not at all.
            if left != Some(&(TALLY_QUOTA - count)) {
                let invariant = if counter.bucket.is_some() { "all_or_none" } else { "conservation" };
                violation(invariant, format!("{count} admitted of {TALLY_QUOTA}, left {left:?}"));
            }
        }
        self.violations
    }

    /// Handles a node's response.
    pub fn handle_response(
        &mut self,
        number: usize,
        node: u64,
        response: Response,
        at: u64,
        shared: &mut Shared,
        rng: &mut SmallRng,
    ) {
        let op = &mut self.ops[number];
        let awaited = op.attempt.is_some_and(|(target, _)| target == node);
        match response {
            Response::Decided { admitted, at: stamp, is_new } => {
                shared.observed.fold(&[number as u64, u64::from(admitted), stamp.0]);
                let replay = self.replayed.remove(&number);
                let before = replay.or(op.done);
                if let Some(before) =
                    before.filter(|before| (before.admitted, before.at) != (admitted, stamp))
                {
                    let what = format!("request {number}: first {before:?}, again {admitted} at {}", stamp.0);
                    self.violations.push(Violation { invariant: "acked_survives", at, what });
                }
                if op.done.is_none() {
                    if op.unknown {
                        let reached = &mut shared.observed.reached;
                        let found =
                            if is_new { &mut reached.unknown_absent } else { &mut reached.unknown_committed };
                        *found += 1;
                    }
                    op.done = Some(Done { admitted, at: stamp, returned: at });
                }
                op.attempt = None;
            }
            Response::Elsewhere if awaited => {
                shared.observed.reached.deposed_asked +=
                    u64::from(shared.serving.values().any(|known| *known == node));
                (op.attempt, op.retry_at) = (None, at + rng.random_range(1..30) * 1_000_000);
            }
            Response::Unknown if awaited => {
                (op.attempt, op.retry_at, op.unknown) =
                    (None, at + rng.random_range(1..30) * 1_000_000, true);
            }
            Response::Elsewhere | Response::Unknown | Response::Leased(_) => {}
        }
    }

    fn send_if_due(&mut self, number: usize, at: u64, shared: &Shared, rng: &mut SmallRng) {
        let op = &mut self.ops[number];
        if op.attempt.is_some_and(|(_, since)| since + RETRY_AFTER_NS < at) {
            (op.attempt, op.retry_at, op.unknown) = (None, at, true);
        }
        if op.attempt.is_some()
            || at < op.retry_at
            || (op.done.is_some() && !self.replayed.contains_key(&number))
        {
            return;
        }
        let counter = &self.counters[op.counter];
        let request =
            Request { by: Requester::Client(number), group: counter.group, batch: op.batch(counter) };
        match shared.send(request, rng) {
            Some(node) => op.attempt = Some((node, at)),
            None => op.retry_at = at + rng.random_range(1..50) * 1_000_000,
        }
    }
}

/// How long the cluster may take to recover after the last fault.
pub const HEALED_WITHIN: Duration = Duration::from_secs(8);
