//! An exhaustive model of the standing lease: every order of a few steps, on the product's leader and shard.
//!
//! The steps are checks, leases, commits, time, and takeovers that lose or keep the entry in flight. The deposed leader
//! goes on answering as if its Raft lease never ended. After each sequence the counter is drained, and a meter that shares
//! no code with the limiter judges everything that was admitted.

use std::sync::Arc;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_lease::{EdgeId, FallbackSlotRequest, LeaseRequest, MilliRate};
use leasehold_limit::{Algorithm, CommitMode, Limit, TokenRequest, Window};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp, TenantId};
use leasehold_router::{Leader, Next, Replica, Submitted};
use leasehold_shard::{
    Acquire, Batch, Bounds, Command, Demand, Entry, LeaseCommand, LimitSpec, Reply, Shard,
};

pub use crate::renamed::in_standing_model::*;

/// The limit is this many tokens per second, of which [`ALLOWANCE`] may be uncommitted.
const CAPACITY: u64 = 20;
const ALLOWANCE: u64 = 2;
const SECOND: u64 = 1_000_000_000;
/// The length of a `Step::Wait`. One crosses the end of the first window, and two outlast a standing lease.
const WAIT: Nanos = Nanos::from_millis(170);
const START: Stamp = Stamp(100 * SECOND - 100_000_000);
const KEY: Key = Key { high: 1, low: 0 };
/// Checks of another counter keep the standing lease open.
const OTHER_KEY: Key = Key { high: 2, low: 0 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A check of as many tokens as may be uncommitted.
    Check,
    /// The same at the deposed leader.
    CheckDeposed,
    /// Takes all remaining tokens.
    Drain,
    /// Leases half of the capacity, and spends it at once.
    Lease,
    Propose,
    Commit,
    Wait,
    /// Another leader takes over. The entry in flight is lost.
    Crash,
    /// The same, but the entry in flight was committed.
    CrashCommitted,
}

const STEPS: [Step; 9] = [
    Step::Check,
    Step::CheckDeposed,
    Step::Drain,
    Step::Lease,
    Step::Propose,
    Step::Commit,
    Step::Wait,
    Step::Crash,
    Step::CrashCommitted,
];

/// The result of an exhaustive search.
#[derive(Debug, Default)]
pub struct SearchResults {
    /// Sequences that were run.
    pub sequences: u64,
    /// The first sequence that over-admitted.
    pub counterexample: Option<String>,
}

/// Runs every sequence of up to `depth` steps under each algorithm.
#[must_use]
pub fn explore(depth: usize) -> SearchResults {
    let algorithms = [
        Algorithm::TokenBucket { burst: CAPACITY },
        Algorithm::FixedWindow(Window::Epoch),
        Algorithm::SlidingLog,
        Algorithm::SlidingCounter,
    ];
    let mut results = SearchResults::default();
    for algorithm in algorithms {
        let limit = Limit::new(algorithm, CAPACITY, Nanos(SECOND)).expect("a valid limit");
        let limit = limit.with_commit_mode(CommitMode::WriteBehind);
        let spec = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
        search(&spec, &mut Vec::new(), depth, &mut results);
    }
    results
}

fn search(spec: &LimitSpec, steps: &mut Vec<Step>, depth: usize, results: &mut SearchResults) {
    let mut world = World::new(spec);
    if results.counterexample.is_some() || !steps.iter().all(|&step| world.step(step)) {
        return;
    }
    results.sequences += 1;
    world.drain_and_commit();
    if exceeds(spec.limit.algorithm(), &mut world.admitted) {
        results.counterexample =
            Some(format!("{}: {steps:?} admits {:?}", spec.limit.algorithm().name(), world.admitted));
    }
    for step in STEPS.into_iter().filter(|_| depth > 0) {
        steps.push(step);
        search(spec, steps, depth - 1, results);
        steps.pop();
    }
}

struct Node {
    leader: Leader<Key>,
    shard: Shard,
    term: u64,
}

struct World<'a> {
    spec: &'a LimitSpec,
    now: Stamp,
    current: Node,
    deposed: Option<Node>,
    in_flight: Option<Arc<Entry>>,
    /// The time and token count of each admission of [`KEY`].
    admitted: Vec<(u64, u64)>,
}

impl Node {
    fn new(shard: Shard, term: u64) -> Self {
        Self { leader: Leader::new(Bounds::default(), term << 32, Arc::default()), shard, term }
    }

    fn with_leader<R>(&mut self, at: Stamp, work: impl FnOnce(&mut Leader<Key>, Replica<'_>) -> R) -> R {
        let level = FeatureLevels::SUPPORTED.max;
        work(
            &mut self.leader,
            Replica { shard: &self.shard, term: self.term, at, level, spans_regions: false },
        )
    }
}

impl<'a> World<'a> {
    /// The leader has a standing lease, and the counter has no state.
    fn new(spec: &'a LimitSpec) -> Self {
        let current = Node::new(Shard::standalone(Bounds::default()), 1);
        let mut world =
            Self { spec, now: START, current, deposed: None, in_flight: None, admitted: Vec::new() };
        world.step(Step::Propose);
        world.step(Step::Commit);
        world
    }

    /// Returns whether the step is possible.
    fn step(&mut self, step: Step) -> bool {
        match step {
            Step::Check => self.submit(KEY, acquire(KEY, TokenRequest::exactly(ALLOWANCE))),
            Step::Drain => self.submit(KEY, acquire(KEY, TokenRequest { min: 1, max: CAPACITY })),
            Step::Lease => self.submit(KEY, lease()),
            Step::CheckDeposed => {
                let Some(deposed) = &mut self.deposed else { return false };
                let (limits, command) =
                    (std::slice::from_ref(self.spec), acquire(KEY, TokenRequest::exactly(ALLOWANCE)));
                let Some(reply) =
                    deposed.with_leader(self.now, |leader, replica| leader.answer(replica, limits, &command))
                else {
                    return false;
                };
                self.record_admissions(KEY, &[reply]);
            }
            Step::Propose if self.in_flight.is_some() => return false,
            Step::Propose => self.propose(),
            Step::Commit => {
                let Some(entry) = self.in_flight.take() else { return false };
                let Node { leader, shard, .. } = &mut self.current;
                let replies = shard.apply_entry(&entry);
                leader.applied(shard, FeatureLevels::SUPPORTED.max, replies, Nanos::ZERO);
                self.record_finished();
            }
            Step::Wait => self.now = self.now.after(WAIT),
            Step::CrashCommitted if self.in_flight.is_none() => return false,
            Step::Crash | Step::CrashCommitted => {
                let old = &self.current.shard;
                let shard = Shard::restore(old.snapshot(), Bounds::default())
                    .expect("a shard restores what it wrote");
                // A snapshot omits the standing lease and what the shard stores about other regions.
                let mut successor = Node::new(
                    shard.with_standing(old.standing().clone()).with_replication(old.replication().clone()),
                    self.current.term + 1,
                );
                if let Some(entry) = self.in_flight.take().filter(|_| step == Step::CrashCommitted) {
                    successor.shard.apply_entry(&entry);
                }
                self.deposed = Some(std::mem::replace(&mut self.current, successor));
            }
        }
        true
    }

    /// Proposes an entry that renews the standing lease, as soon as the leader may.
    fn propose(&mut self) {
        loop {
            for _ in 0..2 {
                self.submit(OTHER_KEY, acquire(OTHER_KEY, TokenRequest::exactly(1)));
            }
            // Asks for an entry even if no command waits.
            self.current.leader.tick();
            let next = self.current.with_leader(self.now, Leader::poll);
            self.record_finished();
            match next {
                Next::Propose(entry) => return self.in_flight = Some(entry),
                Next::At(due) => self.now = due,
                Next::Idle => unreachable!("a tick is due"),
            }
        }
    }

    fn drain_and_commit(&mut self) {
        for step in [Step::Commit, Step::Drain, Step::Propose, Step::Commit, Step::CheckDeposed] {
            self.step(step);
        }
    }

    fn submit(&mut self, key: Key, command: Command) {
        let batch =
            Arc::new(Batch { limits: vec![self.spec.clone()], commands: vec![command], ..Batch::default() });
        let submitted = self
            .current
            .with_leader(self.now, |leader, replica| leader.submit(replica, batch, Duration::MAX, || key));
        if let Submitted::Done(Ok(replies)) = submitted {
            self.record_admissions(key, &replies);
        }
    }

    fn record_finished(&mut self) {
        for (key, replies) in self.current.leader.take_finished() {
            self.record_admissions(key, &replies.unwrap_or_default());
        }
    }

    fn record_admissions(&mut self, key: Key, replies: &[Reply]) {
        match replies {
            [Reply::Acquired(acquired)] if key == KEY => {
                self.admitted.push((acquired.at.0, acquired.decisions[0].granted))
            }
            // `sync` is the tokens that were charged at once instead of being leased.
            [Reply::Leased(leased)] => self.admitted.push((leased.at.0, leased.granted + leased.sync)),
            _ => {}
        }
    }
}

fn acquire(key: Key, ask: TokenRequest) -> Command {
    Command::Acquire(Acquire {
        demands: vec![Demand { key, limit: 0, ask, shadow: false }],
        ..Acquire::default()
    })
}

/// Asks to lease `want` tokens. `need` is 0, because no request is waiting.
fn lease() -> Command {
    let (edge, rate, lifetime) = (EdgeId(1), MilliRate(1_000), Nanos::from_millis(250));
    let ask = LeaseRequest {
        edge,
        key: KEY,
        need: 0,
        want: CAPACITY / 2,
        rate,
        lifetime,
        usage: Vec::new(),
        slot: FallbackSlotRequest::ANY,
    };
    Command::Lease(LeaseCommand { id: None, limit: 0, ask })
}

/// Whether the admissions break the limit, by the algorithm's definition.
fn exceeds(algorithm: &Algorithm, admitted: &mut Vec<(u64, u64)>) -> bool {
    admitted.retain(|&(_, units)| units > 0);
    admitted.sort_unstable();
    let sum = |from: u64, to: u64| -> u64 {
        admitted.iter().filter(|(at, _)| (from..=to).contains(at)).map(|(_, units)| units).sum()
    };
    admitted.iter().any(|&(at, _)| {
        let window = at - at % SECOND;
        match algorithm {
            Algorithm::FixedWindow(_) => sum(window, at) > CAPACITY,
            Algorithm::SlidingLog => sum(at - SECOND + 1, at) > CAPACITY,
            Algorithm::SlidingCounter => {
                sum(window - SECOND, window - 1) * (window + SECOND - at) / SECOND + sum(window, at)
                    > CAPACITY
            }
            Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
                let mut earlier = admitted.iter().filter(|&&(from, _)| from <= at);
                earlier.any(|&(from, _)| sum(from, at) * SECOND > CAPACITY * (SECOND + at - from))
            }
        }
    })
}
