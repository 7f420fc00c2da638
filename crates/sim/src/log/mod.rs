//! A model of Raft, with terms, elections, leader leases and snapshots. As in the product, committed entries are durable and
//! ordered, and a proposer may never learn the outcome.
//!
//! Invariant: an entry of the leader's term is committed when a majority has it on disk. A leader serves reads only under
//! its lease.

mod durable;
mod election;
mod replica;
mod replicate;

use std::rc::Rc;

use leasehold_model::{BootTime, Nanos, Stamp};

pub(crate) use durable::DurableState;
pub(crate) use replica::{Effects, Replica};

use crate::clocks::Time;

/// How long after leader contact a replica refuses to vote. The leader assumes slightly less.
pub(crate) const LEADER_LEASE: Nanos = Nanos::from_millis(300);
pub(crate) const HEARTBEAT: Nanos = Nanos::from_millis(100);

/// A Raft log entry.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    /// In which term it was proposed.
    pub(crate) term: u64,
    /// The leader's timestamp.
    pub(crate) stamp: Stamp,
    /// The payload for the state machine.
    pub(crate) body: Body,
    pub(crate) proposed: Proposed,
}

/// When and by whom an entry was proposed. Only the invariant checker and latency measurements use it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposed {
    pub(crate) true_time: Time,
    pub(crate) node: usize,
    pub(crate) incarnation: u64,
}

/// An entry's payload.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    /// The no-op entry that starts a term.
    TermStart,
    /// A shard's commands.
    Shard(std::sync::Arc<leasehold_shard::Entry>),
    /// A command for the control group.
    Control(leasehold_control::Command),
    /// A change of refill leases, which the control leader proposes.
    Refill(leasehold_control::refill::Change),
}

/// A snapshot of a state machine.
#[derive(Clone, Debug)]
pub(crate) struct LogSnapshot {
    /// The index of the last entry that it covers.
    pub(crate) index: u64,
    /// Its term.
    pub(crate) term: u64,
    pub(crate) content: SnapshotContent,
}

/// The state in a snapshot.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotContent {
    /// A shard, with its leaders' standing lease and refill lease, and what it stores about other regions.
    Shard(leasehold_shard::Snapshot, leasehold_shard::LeaderPermissions, Box<leasehold_shard::Replication>),
    /// The control state and its refill leases.
    Control(leasehold_control::Snapshot, leasehold_control::refill::Refills),
}

/// A message between the replicas of a group.
#[derive(Clone, Debug)]
pub(crate) enum RaftMessage {
    /// Asks for a vote, or whether it would be given (`is_pre_vote`).
    RequestVote {
        /// The term that the vote is for.
        term: u64,
        /// Index and term of the candidate's last entry.
        last: (u64, u64),
        is_pre_vote: bool,
        /// Whether the leader requested this election.
        is_transfer: bool,
    },
    /// A granted vote.
    Vote {
        /// For which term.
        term: u64,
        is_pre_vote: bool,
    },
    /// Entries, or a heartbeat if there are none.
    Append {
        /// The leader's term.
        term: u64,
        /// Index and term of the entry before.
        previous: (u64, u64),
        /// The entries to append.
        entries: Vec<Rc<Entry>>,
        /// The leader's commit index.
        commit: u64,
        /// The send time, on the leader's clock.
        sent: BootTime,
    },
    /// The response to `Append`.
    AppendResponse {
        /// The follower's term.
        term: u64,
        /// Whether the previous entry matched. If not, `matched` is where to retry from.
        success: bool,
        /// The follower's durable match index.
        matched: u64,
        /// Echoed from the request.
        sent: BootTime,
    },
    /// A snapshot, for a follower that lags too far behind.
    InstallSnapshot {
        /// The leader's term.
        term: u64,
        /// The leader's snapshot.
        snapshot: Rc<LogSnapshot>,
        /// The send time, on the leader's clock.
        sent: BootTime,
    },
    /// A leadership transfer (Raft's `TimeoutNow`): the receiver starts an election at once.
    HandOver {
        /// The term of the leader that steps down.
        term: u64,
    },
    /// From a replica's own disk: the log is durable up to `index`, if that entry still has `term`.
    Synced {
        index: u64,
        /// Its term.
        term: u64,
    },
}
