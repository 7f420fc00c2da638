//! Runs a schedule of calls and deliveries, and records what each region knew when.
//!
//! A frame arrives only by a `Deliver` step, so any partition is a schedule. All streams are drained at its end.

use leasehold_shard::REFUND_SALT;

use super::*;

pub(super) const N: u64 = 10_000;
pub(super) const ALGORITHMS: [Algorithm; 4] = [
    Algorithm::FixedWindow(Window::Epoch),
    Algorithm::SlidingLog,
    Algorithm::SlidingCounter,
    Algorithm::TokenBucket { burst: N },
];

/// Requests are numbered, and their number gives their id and cost. A repeated check or refund is a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Check { request: usize, region: usize },
    Rollback { request: usize, region: usize },
    Refund { request: usize, region: usize },
    Reset { region: usize },
    Deliver { from: usize, to: usize },
    Wait { seconds: u64 },
}

#[derive(Clone, Debug)]
pub(super) struct Schedule {
    pub(super) regions: usize,
    pub(super) limit: Limit,
    pub(super) consistency: Consistency,
    pub(super) steps: Vec<Step>,
}

/// A call that a region applied itself, as opposed to repeating a cached reply.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) step: Step,
    pub(super) region: usize,
    pub(super) at: Stamp,
    /// For a refund, the usage of its region's copy just before.
    pub(super) found: u64,
    /// By region, when it was applied there.
    pub(super) heard_at: Vec<Option<Stamp>>,
}

pub(super) struct Run {
    pub(super) peers: Peers,
    pub(super) calls: Vec<Call>,
}

pub(super) const COSTS: [u64; 6] = [10, 30, 70, 150, 310, 630];

fn id(request: usize) -> RequestId {
    RequestId { seq: request as u64, ..ID }
}

impl Schedule {
    pub(super) fn run(&self) -> Run {
        let peers = Peers::new(self.regions, self.limit.clone(), self.consistency);
        let mut run = Run { peers, calls: Vec::new() };
        self.steps.iter().for_each(|&step| run.step(step));
        run.drain();
        run
    }
}

impl Run {
    fn step(&mut self, step: Step) {
        self.peers.pass(20);
        let found = if let Step::Refund { region, .. } = step { N - self.peers.check(region, 0) } else { 0 };
        let (region, is_applied) = match step {
            Step::Check { request, region } => (
                region,
                self.refunds(request).is_empty()
                    && self.acquire(id(request), region, Operation::Check, request),
            ),
            Step::Refund { request, region } => {
                let id = RequestId { session: ID.session ^ REFUND_SALT, ..id(request) };
                (region, self.is_admitted(request) && self.acquire(id, region, Operation::Refund, request))
            }
            Step::Rollback { request, region } => (region, self.roll_back(request, region)),
            Step::Reset { region } => {
                self.peers.reset(region);
                (region, true)
            }
            Step::Deliver { from, to } => return self.deliver(from, to),
            Step::Wait { seconds } => return self.peers.pass(1_000 * seconds),
        };
        if is_applied {
            let at = self.peers.at;
            let heard_at =
                (0..self.peers.shards.len()).map(|other| (other == region).then_some(at)).collect();
            self.calls.push(Call { step, region, at, found, heard_at });
        }
    }

    fn acquire(&mut self, id: RequestId, region: usize, operation: Operation, request: usize) -> bool {
        // Callers retry within the retry window.
        let earlier =
            if operation == Operation::Check { self.attempts(request) } else { self.refunds(request) };
        if earlier.iter().any(|call| self.peers.at.since(call.at) >= Bounds::default().retry_window) {
            return false;
        }
        let demands =
            vec![Demand { key: KEY, limit: 0, ask: TokenRequest::exactly(COSTS[request]), shadow: false }];
        let commands = vec![Command::Acquire(Acquire { id: Some(id), demands, remember_denial: true })];
        let batch = Batch { limits: vec![self.peers.spec(operation)], commands, ..Batch::default() };
        let replies = self.peers.commit(region, batch);
        matches!(&replies[..], [Reply::Acquired(reply)] if reply.admitted && reply.at == self.peers.at)
    }

    /// A router rolls back its own attempt, once and before its caller can refund it.
    fn roll_back(&mut self, request: usize, region: usize) -> bool {
        let Some(attempt) = self.find(Step::Check { request, region }) else { return false };
        let charged_at = attempt.at;
        if self.find(Step::Rollback { request, region }).is_some()
            || !self.refunds(request).is_empty()
            || self.peers.at.since(charged_at) > Nanos::from_secs(2)
        {
            return false;
        }
        let items = vec![RefundItem { key: KEY, cost: COSTS[request], charged_at }];
        let commands = vec![Command::Refund(Refund { id: Refund::rollback_id(id(request)), items })];
        self.peers.commit(region, Batch { commands, ..Batch::default() });
        true
    }

    /// A new leader sends everything that is unacknowledged at once.
    fn deliver(&mut self, from: usize, to: usize) {
        let link = from * self.peers.shards.len() + to;
        self.peers.links[link].clear();
        self.peers.shards[from].1 = Streams::default();
        self.peers.commit(from, Batch::default());
        self.peers.deliver(link);
        for call in self.calls.iter_mut().filter(|call| call.region == from) {
            call.heard_at[to].get_or_insert(self.peers.at);
        }
    }

    fn drain(&mut self) {
        let regions = self.peers.shards.len();
        for round in 0.. {
            if self.peers.shards.iter().all(|(shard, _)| shard.replication().backlog() == 0) {
                return;
            }
            assert!(round < 20, "the streams do not drain");
            for link in (0..regions * regions).filter(|link| link / regions != link % regions) {
                self.step(Step::Deliver { from: link / regions, to: link % regions });
            }
        }
    }

    pub(super) fn find(&self, step: Step) -> Option<&Call> {
        self.calls.iter().find(|call| call.step == step)
    }

    pub(super) fn attempts(&self, request: usize) -> Vec<&Call> {
        (0..self.peers.shards.len()).filter_map(|region| self.find(Step::Check { request, region })).collect()
    }

    pub(super) fn refunds(&self, request: usize) -> Vec<&Call> {
        (0..self.peers.shards.len())
            .filter_map(|region| self.find(Step::Refund { request, region }))
            .collect()
    }

    pub(super) fn is_admitted(&self, request: usize) -> bool {
        self.attempts(request)
            .iter()
            .any(|call| self.find(Step::Rollback { request, region: call.region }).is_none())
    }

    /// By region. A bucket's is rounded, because credits leave or add fractions of a token.
    pub(super) fn used(&mut self) -> Vec<u64> {
        let unit = if self.peers.limit.refill_in(Nanos::ZERO).is_some() { COSTS[0] } else { 1 };
        (0..self.peers.shards.len())
            .map(|region| (N - self.peers.check(region, 0) + unit / 2) / unit * unit)
            .collect()
    }
}
