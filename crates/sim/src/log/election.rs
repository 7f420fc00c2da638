//! Elections with pre-vote. A vote is durable before it is sent.
//!
//! Invariant: a replica votes once per term. It grants no vote within a leader lease of its last leader contact, its own
//! leadership or its start, unless the leader requested the transfer.

use std::collections::BTreeSet;

use leasehold_model::{BootTime, Nanos};

use super::replica::{Effects, LeaderState, Replica, Role};
use super::{HEARTBEAT, LEADER_LEASE, RaftMessage};
use crate::disk::Write;
use crate::rng::Rng;

/// The actual timeout is random, between this and twice this.
const ELECTION_TIMEOUT: Nanos = Nanos::from_millis(400);

impl Replica {
    /// Runs the heartbeat and election timers.
    pub(crate) fn tick(&mut self, now: BootTime, rng: &mut Rng) -> Effects {
        let mut out = Effects::default();
        if let Role::Leader(leading) = &mut self.role {
            if leading.heartbeat_at <= now {
                leading.heartbeat_at = BootTime(now.0 + HEARTBEAT.0);
                self.replicate(now, &mut out);
            }
        } else if self.election_at <= now {
            self.campaign(true, false, now, rng, &mut out);
        }
        out
    }

    /// Transfers leadership to `to`, if that replica has all entries.
    pub(crate) fn hand_over(&mut self, to: usize) -> Effects {
        let mut out = Effects::default();
        let Role::Leader(leading) = &self.role else { return out };
        if to != self.me && leading.matched.get(&to) == Some(&self.log.last_index()) {
            out.messages.push((to, RaftMessage::HandOver { term: self.log.term }));
            self.role = Role::Follower { leader: None };
        }
        out
    }

    pub(super) fn reset_election_timer(&mut self, now: BootTime, rng: &mut Rng) {
        self.election_at = BootTime(now.0 + rng.between(ELECTION_TIMEOUT.0, 2 * ELECTION_TIMEOUT.0));
    }

    pub(super) fn campaign(
        &mut self,
        is_pre_vote: bool,
        is_transfer: bool,
        now: BootTime,
        rng: &mut Rng,
        out: &mut Effects,
    ) {
        self.reset_election_timer(now, rng);
        let last = self.log.last_index_and_term();
        let term = self.log.term + 1;
        self.role = Role::Candidate { is_pre_vote, votes: BTreeSet::from([self.me]) };
        let requests = self.others().into_iter();
        let requests: Vec<_> = requests
            .map(|peer| (peer, RaftMessage::RequestVote { term, last, is_pre_vote, is_transfer }))
            .collect();
        if is_pre_vote {
            out.messages.extend(requests);
            return;
        }
        (self.log.term, self.log.voted_for) = (term, Some(self.me));
        Self::write(Write::Vote { term, voted_for: Some(self.me) }, requests, out);
    }

    pub(super) fn handle_vote_request(
        &mut self,
        from: usize,
        (term, is_pre_vote, is_transfer): (u64, bool, bool),
        last: (u64, u64),
        now: BootTime,
        rng: &mut Rng,
        out: &mut Effects,
    ) {
        let is_within_lease =
            self.last_contact.is_some_and(|last_contact| now.since(last_contact) < LEADER_LEASE)
                || now.since(self.started) < LEADER_LEASE
                || self.holds_lease(now);
        let (own_index, own_term) = self.log.last_index_and_term();
        let is_behind = (last.1, last.0) < (own_term, own_index);
        if (is_within_lease && !is_transfer) || term < self.log.term || (is_pre_vote && term == self.log.term)
        {
            return;
        }
        if is_pre_vote {
            if !is_behind {
                out.messages.push((from, RaftMessage::Vote { term, is_pre_vote }));
            }
            return;
        }
        if term > self.log.term {
            self.step_down(term, out);
        }
        if is_behind || self.log.voted_for.is_some_and(|voted_for| voted_for != from) || self.is_leader() {
            return;
        }
        self.log.voted_for = Some(from);
        self.reset_election_timer(now, rng);
        Self::write(
            Write::Vote { term, voted_for: Some(from) },
            vec![(from, RaftMessage::Vote { term, is_pre_vote })],
            out,
        );
    }

    pub(super) fn handle_vote(
        &mut self,
        from: usize,
        term: u64,
        is_pre_vote: bool,
        now: BootTime,
        out: &mut Effects,
    ) {
        let (majority, own) = (self.majority(), self.log.term);
        let Role::Candidate { is_pre_vote: is_pre_candidate, votes } = &mut self.role else { return };
        if *is_pre_candidate != is_pre_vote || term != own + u64::from(is_pre_vote) {
            return;
        }
        votes.insert(from);
        if votes.len() < majority {
            return;
        }
        if is_pre_vote {
            // The pre-vote succeeded.
            self.request_votes(now, out);
        } else {
            self.become_leader(now, out);
        }
    }

    fn request_votes(&mut self, now: BootTime, out: &mut Effects) {
        let (term, last) = (self.log.term + 1, self.log.last_index_and_term());
        self.election_at = BootTime(self.election_at.0.max(now.0 + ELECTION_TIMEOUT.0));
        self.role = Role::Candidate { is_pre_vote: false, votes: BTreeSet::from([self.me]) };
        (self.log.term, self.log.voted_for) = (term, Some(self.me));
        let requests = self.others().into_iter();
        let requests = requests.map(|peer| {
            (peer, RaftMessage::RequestVote { term, last, is_pre_vote: false, is_transfer: false })
        });
        Self::write(Write::Vote { term, voted_for: Some(self.me) }, requests.collect(), out);
    }

    fn become_leader(&mut self, now: BootTime, out: &mut Effects) {
        let next = self.log.last_index() + 1;
        let others = self.others();
        self.role = Role::Leader(LeaderState {
            term_start_index: next,
            next: others.iter().map(|&peer| (peer, next)).collect(),
            matched: others.iter().map(|&peer| (peer, 0)).collect(),
            last_contact: std::collections::BTreeMap::new(),
            snapshot_sent_at: std::collections::BTreeMap::new(),
            heartbeat_at: BootTime(now.0 + HEARTBEAT.0),
        });
        self.begin_term(now, out);
    }
}
