//! One replica in the simulator's model of Raft: its log, its role and its applied index.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use leasehold_model::BootTime;
use leasehold_model::planted::{self, Bug};

use super::{DurableState, Entry, LEADER_LEASE, LogSnapshot, RaftMessage};
use crate::disk::{AfterSync, Write};
use crate::rng::Rng;

/// The effects of one step. Messages keep their order.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// Messages to send at once.
    pub(crate) messages: Vec<(usize, RaftMessage)>,
    /// Writes, each with the messages to send once it is durable.
    pub(crate) writes: Vec<(Write, AfterSync)>,
    /// A received snapshot, from which to restore the state machine.
    pub(crate) restored: Option<Rc<LogSnapshot>>,
}

#[derive(Debug)]
pub(super) enum Role {
    Follower { leader: Option<usize> },
    Candidate { is_pre_vote: bool, votes: BTreeSet<usize> },
    Leader(LeaderState),
}

/// A leader's replication state for its followers.
#[derive(Debug)]
pub(super) struct LeaderState {
    /// The index of the no-op entry that began the term.
    pub(super) term_start_index: u64,
    pub(super) next: BTreeMap<usize, u64>,
    pub(super) matched: BTreeMap<usize, u64>,
    /// When the last acknowledged append was sent.
    pub(super) last_contact: BTreeMap<usize, BootTime>,
    /// When a snapshot was last sent.
    pub(super) snapshot_sent_at: BTreeMap<usize, BootTime>,
    pub(super) heartbeat_at: BootTime,
}

/// A Raft replica without I/O. Each step returns its [`Effects`].
#[derive(Debug)]
pub(crate) struct Replica {
    pub(super) me: usize,
    pub(super) peers: Vec<usize>,
    pub(super) log: DurableState,
    /// The last durable log index.
    pub(super) synced_index: u64,
    pub(super) commit: u64,
    pub(super) applied: u64,
    pub(super) role: Role,
    pub(super) last_contact: Option<BootTime>,
    pub(super) election_at: BootTime,
    pub(super) started: BootTime,
    pub(crate) is_disk_full: bool,
}

impl Replica {
    /// Starts from what is on disk. `peers` are all replicas, this one among them.
    #[must_use]
    pub(crate) fn new(me: usize, peers: Vec<usize>, log: DurableState, now: BootTime, rng: &mut Rng) -> Self {
        let start = log.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let mut replica = Self {
            me,
            peers,
            synced_index: log.last_index(),
            log,
            commit: start,
            applied: start,
            role: Role::Follower { leader: None },
            last_contact: None,
            election_at: now,
            started: now,
            is_disk_full: false,
        };
        replica.reset_election_timer(now, rng);
        replica
    }

    /// The current term.
    #[must_use]
    pub(crate) const fn term(&self) -> u64 {
        self.log.term
    }

    /// The index of the last applied entry.
    #[must_use]
    pub(crate) const fn applied(&self) -> u64 {
        self.applied
    }

    /// The number of entries in the log.
    #[must_use]
    pub(crate) fn entries(&self) -> usize {
        self.log.entries.len()
    }

    /// The leader, if it knows one.
    #[must_use]
    pub(crate) const fn leader(&self) -> Option<usize> {
        match self.role {
            Role::Follower { leader } => leader,
            Role::Candidate { .. } => None,
            Role::Leader(_) => Some(self.me),
        }
    }

    /// Whether the replica is in the leader role. It may have been deposed without knowing.
    #[must_use]
    pub(crate) const fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether the replica leads and has applied all entries of earlier terms.
    #[must_use]
    pub(crate) fn serves(&self) -> bool {
        matches!(&self.role, Role::Leader(leading) if self.applied >= leading.term_start_index)
    }

    /// Whether the replica holds the leader lease, and so may answer from its own state.
    #[must_use]
    pub(crate) fn holds_lease(&self, now: BootTime) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let mut last_contact: Vec<BootTime> = leading.last_contact.values().copied().chain([now]).collect();
        last_contact.sort_unstable();
        let Some(&since) = last_contact.iter().rev().nth(self.majority() - 1) else { return false };
        let lease_less_drift = LEADER_LEASE.0 - LEADER_LEASE.0 / 1_000 * 4;
        self.serves() && now.since(since).0 < lease_less_drift
    }

    /// The next entry to apply.
    pub(crate) fn next_to_apply(&mut self) -> Option<Rc<Entry>> {
        let entry = self.log.at(self.applied + 1).filter(|entry| entry.index <= self.commit)?;
        self.applied = entry.index;
        Some(Rc::clone(entry))
    }

    /// Stores a snapshot, and purges all but `kept` of the entries that it covers.
    pub(crate) fn compact(&mut self, snapshot: Rc<LogSnapshot>, kept: u64) -> Effects {
        let purged = snapshot.index.saturating_sub(kept);
        self.log.compact(&snapshot, purged);
        self.log.snapshot = Some(Rc::clone(&snapshot));
        let mut out = Effects::default();
        out.writes.push((Write::Snapshot { snapshot, purged }, Vec::new()));
        out
    }

    /// The term of the last applied entry.
    #[must_use]
    pub(crate) fn applied_term(&self) -> u64 {
        self.log.term_at(self.applied).unwrap_or(0)
    }

    /// Handles a message from any replica, including this one.
    pub(crate) fn handle(
        &mut self,
        from: usize,
        raft_message: RaftMessage,
        now: BootTime,
        rng: &mut Rng,
    ) -> Effects {
        let mut out = Effects::default();
        match raft_message {
            RaftMessage::RequestVote { term, last, is_pre_vote, is_transfer } => {
                self.handle_vote_request(from, (term, is_pre_vote, is_transfer), last, now, rng, &mut out);
            }
            RaftMessage::Vote { term, is_pre_vote } => {
                self.handle_vote(from, term, is_pre_vote, now, &mut out)
            }
            // The response echoes `sent`, the leader's send time, from which its lease is measured.
            RaftMessage::Append { term, previous, entries, commit, sent } => {
                if self.accept_leader(from, term, now, rng, &mut out) {
                    self.append(from, previous, entries, commit, sent, &mut out);
                } else {
                    let refusal =
                        RaftMessage::AppendResponse { term: self.log.term, success: false, matched: 0, sent };
                    out.messages.push((from, refusal));
                }
            }
            RaftMessage::AppendResponse { term, success, matched, sent } => {
                if term > self.log.term {
                    self.step_down(term, &mut out);
                } else if term == self.log.term {
                    self.handle_append_response(from, success, matched, sent, now, &mut out);
                }
            }
            RaftMessage::InstallSnapshot { term, snapshot, sent } => {
                if self.accept_leader(from, term, now, rng, &mut out) {
                    self.install_snapshot(from, snapshot, sent, &mut out);
                }
            }
            RaftMessage::HandOver { term } => {
                if term == self.log.term && !self.is_leader() {
                    let (is_pre_vote, is_transfer) = (false, true);
                    self.campaign(is_pre_vote, is_transfer, now, rng, &mut out);
                }
            }
            // This replica's own disk reports that the log is durable up to `index`.
            RaftMessage::Synced { index, term } => {
                if self.log.term_at(index) == Some(term) {
                    self.synced_index = self.synced_index.max(index);
                    self.advance_commit(&mut out, now);
                }
            }
        }
        out
    }

    pub(super) fn majority(&self) -> usize {
        self.peers.len() / 2 + 1
    }

    pub(super) fn others(&self) -> Vec<usize> {
        self.peers.iter().copied().filter(|&peer| peer != self.me).collect()
    }

    /// Queues a write, with the messages to send once it is durable.
    pub(super) fn write(write: Write, after_sync: AfterSync, out: &mut Effects) {
        let bug = match write {
            Write::Vote { .. } => Bug::VoteNotSynced,
            Write::Append(_) | Write::Snapshot { .. } => Bug::AckBeforeSync,
        };
        if planted::is(bug) {
            out.messages.extend(after_sync);
            out.writes.push((write, Vec::new()));
        } else {
            out.writes.push((write, after_sync));
        }
    }

    pub(super) fn step_down(&mut self, term: u64, out: &mut Effects) {
        self.role = Role::Follower { leader: None };
        if term > self.log.term {
            (self.log.term, self.log.voted_for) = (term, None);
            Self::write(Write::Vote { term, voted_for: None }, Vec::new(), out);
        }
    }
}
