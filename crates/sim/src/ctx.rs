//! The context that all simulated actors share: time, the event queue, the RNG, the network, the invariant checker and the
//! trace.
//!
//! Invariant: events run in time order, and in insertion order at equal times.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::time::Duration;

use leasehold_lease::recall::Notice;
use leasehold_lease::{LeaseReply, LeaseRequest};
use leasehold_model::{BootTime, Key, RequestId, RulesVersion, Stamp};
use leasehold_router::{MessageId, Request, Response};
use leasehold_shard::{LimitSpec, Settled, Transfer};

use crate::clocks::Time;
use crate::invariants::Checker;
use crate::log::RaftMessage;
use crate::net::{Endpoint, Net};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::traffic::Traffic;

/// A message on the simulated network.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// A Raft message between replicas.
    Raft {
        group: usize,
        raft_message: RaftMessage,
    },
    /// A router's request to a group's presumed leader.
    RouterRequest {
        /// The message id, and the sender's incarnation.
        call: (MessageId, u64),
        group: usize,
        request: Request,
        /// How long the sender waits.
        timeout: Duration,
    },
    RouterResponse {
        /// Echoed from the request.
        call: (MessageId, u64),
        response: Response,
    },
    /// A client's request, which charges all of its counters or none.
    Check {
        /// Without an id, no response is sent.
        id: Option<RequestId>,
        /// The cost per counter.
        costs: Rc<[(Key, u64)]>,
    },
    CheckResponse {
        id: RequestId,
        verdict: Verdict,
    },
    /// A sidecar's lease request.
    RequestLease {
        id: RequestId,
        ask: Rc<LeaseRequest>,
        spec: Rc<LimitSpec>,
        /// The requests that the sidecar will not retry.
        settled: Settled,
    },
    LeaseResponse {
        id: RequestId,
        /// `None`: the request was refused.
        leased: Option<LeaseReply>,
    },
    /// From a leader to every node, and from a node to a holder.
    Notice(Notice),
    /// A node renews its refill lease at the control leader.
    RenewRefill {
        /// The version of the refill state that the node has applied.
        version: u64,
        /// The sender's incarnation and boot time.
        sent: (u64, BootTime),
    },
    /// The response to `RenewRefill`.
    RefillRenewed {
        /// The version that the leader has applied.
        version: u64,
        /// Echoed from the request.
        sent: (u64, BootTime),
    },
    /// A sidecar requests the rules.
    RequestRules,
    /// The response to `RequestRules`.
    Rules(Rules),
}

/// The outcome of a client's check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Admitted, and charged to all its counters.
    Allowed,
    /// Denied, and charged to no counter.
    OverLimit,
    /// The outcome is unknown, and may include a charge.
    Unknown,
    /// Refused at a limit on stored keys or replies.
    ShardFull,
}

/// The active rules of one node or sidecar.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) version: RulesVersion,
    /// When they became active.
    pub(crate) since: Stamp,
    /// Which of the plan's alternative sets of limits applies.
    pub(crate) rule_set_index: usize,
}

/// A scheduled event. One with an `incarnation` is ignored if its process has restarted since.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A message arrives.
    Deliver { from: Endpoint, to: Endpoint, message: Message },
    /// A node's periodic timer fires.
    Tick { node: usize, incarnation: u64 },
    /// A disk sync completes.
    DiskSynced { node: usize, incarnation: u64 },
    /// A router's timer fires.
    RouterTimer { node: usize, incarnation: u64 },
    /// A router's message times out.
    RouterRequestTimeout { node: usize, incarnation: u64, id: MessageId },
    /// A leader has started a transfer to another region's share.
    Transfer { node: usize, incarnation: u64, group: usize, transfer: Box<Transfer> },
    /// A wallet's timer fires.
    WalletTimer { endpoint: Endpoint, incarnation: u64 },
    /// A request arrives at a sidecar.
    SidecarCheck {
        edge: usize,
        /// The counter's index in the plan.
        key: usize,
    },
    /// A sidecar asks for the rules.
    PollRules { edge: usize },
    /// A client sends a new request.
    NewRequest { client: usize },
    /// The caller without request ids sends a check.
    CheckWithoutId {
        /// The counter that the caller is currently checking.
        key: usize,
    },
    /// The next request for the probe counter, which measures throughput after recovery.
    ThroughputProbe,
    /// The caller that stays within its limit sends a request.
    WithinLimitRequest {
        /// The sidecar that gets the request.
        edge: usize,
        /// The caller's remaining requests, including this one.
        left: u64,
    },
    /// A client's attempt times out.
    AttemptTimeout { client: usize, id: RequestId, attempt: u32 },
    /// A fault happens.
    Fault,
    /// A fault ends, or takes its next step.
    Recovery(Recovery),
    /// All faults end.
    EndAllFaults,
    /// Creates the cluster, unless it exists.
    CreateCluster,
}

/// The end of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recovery {
    /// A node starts.
    StartNode(usize),
    /// A suspended machine resumes.
    Resume(Endpoint),
    /// A disk is no longer full or slow.
    RepairDisk(usize),
    /// Loss, duplication and reordering end.
    RepairNetwork,
    /// A sidecar starts.
    StartEdge(usize),
    /// Group, old and new leader, and attempts left. Leadership moves once the standing lease is closed.
    HandOver(usize, (usize, usize), u64),
    /// Group, old leader, and polls left. Waits for the old leader's successor, then isolates it and restarts its
    /// voter, to provoke a second vote in the same term.
    DisruptElection(usize, usize, u64),
}

#[derive(Debug)]
struct Queued {
    at: Time,
    sequence: u64,
    /// Boxed, because the binary heap moves its elements on every push and pop.
    event: Box<Event>,
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}

impl Eq for Queued {}

impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// The state that every event handler receives.
#[derive(Debug)]
pub(crate) struct Ctx {
    /// The simulator's own time, which no clock fault affects.
    pub(crate) now: Time,
    /// The parameters derived from the seed.
    pub(crate) plan: Rc<Plan>,
    pub(crate) rng: Rng,
    pub(crate) net: Net,
    pub(crate) checker: Checker,
    /// Counts of messages and decisions.
    pub(crate) traffic: Traffic,
    queue: BinaryHeap<Reverse<Queued>>,
    sequence: u64,
    hash: u64,
    trace_lines: Option<Vec<(Time, String)>>,
}

impl Ctx {
    /// With `trace_lines`, a readable trace is recorded.
    #[must_use]
    pub(crate) fn new(plan: Rc<Plan>, trace_lines: bool) -> Self {
        Self {
            now: 0,
            rng: Rng::new(plan.seed),
            net: Net::new(plan.regions, plan.region_latency),
            checker: Checker::new(Rc::clone(&plan)),
            traffic: Traffic::default(),
            plan,
            queue: BinaryHeap::new(),
            sequence: 0,
            hash: 0xcbf2_9ce4_8422_2325,
            trace_lines: trace_lines.then(Vec::new),
        }
    }

    pub(crate) fn schedule(&mut self, at: Time, event: Event) {
        self.sequence += 1;
        self.queue.push(Reverse(Queued {
            at: at.max(self.now),
            sequence: self.sequence,
            event: Box::new(event),
        }));
    }

    pub(crate) fn send(&mut self, from: Endpoint, to: Endpoint, message: Message) {
        self.traffic.count(&message, self.net.region(from) != self.net.region(to));
        let arrivals = self.net.arrivals(from, to, self.now, &mut self.rng);
        for at in arrivals.into_iter().flatten() {
            self.schedule(at, Event::Deliver { from, to, message: message.clone() });
        }
    }

    /// Pops the next event before `end`, and advances time to it.
    pub(crate) fn next(&mut self, end: Time) -> Option<Event> {
        let Reverse(first) = self.queue.peek()?;
        if first.at >= end {
            return None;
        }
        let Reverse(Queued { at, sequence, event }) = self.queue.pop()?;
        self.now = at;
        self.mix_into_hash(at ^ sequence.rotate_left(32));
        Some(*event)
    }

    /// Mixes a value into the hash of the run.
    pub(crate) fn mix_into_hash(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    }

    /// The hash of the run so far, which shows whether two runs were identical.
    #[must_use]
    pub(crate) const fn hash(&self) -> u64 {
        self.hash
    }

    /// How many events there were.
    #[must_use]
    pub(crate) const fn events(&self) -> u64 {
        self.sequence
    }

    /// Adds a line to the trace, if one is recorded.
    pub(crate) fn trace(&mut self, what: impl FnOnce() -> String) {
        if let Some(trace_lines) = &mut self.trace_lines {
            trace_lines.push((self.now, what()));
        }
    }

    pub(crate) fn take_trace(&mut self) -> Vec<(Time, String)> {
        self.trace_lines.take().unwrap_or_default()
    }

    /// Whether the faults and the recovery time are over, so that every request must be served.
    #[must_use]
    pub(crate) fn is_recovered(&self) -> bool {
        self.now >= self.plan.recovered_at
    }
}
