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

pub(crate) use durable::Durable;
pub(crate) use replica::{Effects, Replica};

use crate::clocks::Time;

/// How long after leader contact a replica refuses to vote. The leader assumes slightly less.
pub(crate) const LEASE: Nanos = Nanos::from_millis(300);
pub(crate) const HEARTBEAT: Nanos = Nanos::from_millis(100);

/// One entry.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    /// In which term it was proposed.
    pub(crate) term: u64,
    /// The leader's timestamp.
    pub(crate) stamp: Stamp,
    /// What is applied.
    pub(crate) body: Body,
    /// The true time, node and incarnation of the proposal. Only the checker and latency measurements use it.
    pub(crate) proposed: (Time, usize, u64),
}

/// What an entry carries.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    /// The no-op entry that starts a term.
    Begin,
    /// For a shard.
    Shard(std::sync::Arc<leasehold_shard::Entry>),
    /// For the control group.
    Control(leasehold_control::Command),
    /// For the control group, from its leader.
    Refill(leasehold_control::refill::Change),
}

/// A machine's state after an entry.
#[derive(Clone, Debug)]
pub(crate) struct Snap {
    /// The entry.
    pub(crate) index: u64,
    /// Its term.
    pub(crate) term: u64,
    /// The state.
    pub(crate) content: Content,
}

/// A machine's state.
#[derive(Clone, Debug)]
pub(crate) enum Content {
    /// Of a shard.
    Shard(leasehold_shard::Snapshot, leasehold_shard::Standing),
    /// Of the control group.
    Control(leasehold_control::Snapshot, leasehold_control::refill::Refills),
}

/// A message between the replicas of a group.
#[derive(Clone, Debug)]
pub(crate) enum RaftMessage {
    /// Asks for a vote, or whether it would be given (`pre`).
    RequestVote {
        /// The term that the vote is for.
        term: u64,
        /// Index and term of the candidate's last entry.
        last: (u64, u64),
        /// Whether this is a pre-vote.
        pre: bool,
        /// Whether the leader requested this election.
        is_transfer: bool,
    },
    /// A vote given.
    Vote {
        /// For which term.
        term: u64,
        /// Whether this is a pre-vote.
        pre: bool,
    },
    /// Entries, or a heartbeat if there are none.
    Append {
        /// The leader's term.
        term: u64,
        /// Index and term of the entry before.
        before: (u64, u64),
        /// What follows.
        entries: Vec<Rc<Entry>>,
        /// What is committed.
        commit: u64,
        /// When it left, by the leader's clock.
        sent: BootTime,
    },
    /// The answer to that.
    Appended {
        /// The follower's term.
        term: u64,
        /// Whether the previous entry matched. If not, `matched` is where to retry from.
        success: bool,
        /// Up to where the follower has the leader's entries on disk.
        matched: u64,
        /// Echoed from the request.
        sent: BootTime,
    },
    /// A snapshot, for one that lags too far behind.
    Install {
        /// The leader's term.
        term: u64,
        /// What to start from.
        snap: Rc<Snap>,
        /// When it left, by the leader's clock.
        sent: BootTime,
    },
    /// Stand for election now: the leader of this term steps down.
    HandOver {
        /// That term.
        term: u64,
    },
    /// To oneself: entries up to an index are on disk, if the one there is of that term.
    Synced {
        /// The index.
        index: u64,
        /// Its term.
        term: u64,
    },
}
