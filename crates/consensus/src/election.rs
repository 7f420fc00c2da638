//! The election timer and the tally of pre-votes. Pure: time and the random seed are arguments.
//!
//! Invariant: a replica starts an election only after a majority of every voter set reports that it has no live leader
//! and no newer log. A pre-vote changes no term, so a node that rejoins after a partition does not disrupt the leader.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_model::{Nanos, Stamp};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// Raft timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Nanos,
    /// The leader lease. A voter refuses other candidates for this long after contact with the leader. The leader
    /// serves for this long, less a margin, after a majority has acknowledged it.
    pub lease: Nanos,
    /// The minimum election timeout. At least `lease`, because voters would refuse an earlier pre-vote.
    pub election_min: Nanos,
    /// The maximum election timeout.
    pub election_max: Nanos,
}

impl Timing {
    /// Timeouts for round trips of up to 400 ms between voters, so that latency alone neither expires the lease nor
    /// triggers an election.
    #[must_use]
    pub fn cross_region() -> Self {
        Self {
            lease: Nanos::from_millis(600),
            election_min: Nanos::from_millis(600),
            election_max: Nanos::from_millis(1_000),
            ..Self::default()
        }
    }

    /// Validates the timeouts against each other.
    ///
    /// # Errors
    /// Names the invalid field and its constraint.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.heartbeat.0 == 0 || self.heartbeat.0.saturating_mul(2) > self.lease.0 {
            return Err("`lease` has to last two heartbeats or more: one may be late");
        }
        if self.election_min < self.lease {
            return Err("`election_min` has to be `lease` or more: no node votes before that");
        }
        if self.election_max.0 <= self.election_min.0.saturating_add(self.heartbeat.0) {
            return Err(
                "`election_max` has to be above `election_min` by more than a heartbeat: replicas have to differ",
            );
        }
        Ok(())
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Nanos::from_millis(100),
            lease: Nanos::from_millis(300),
            election_min: Nanos::from_millis(300),
            election_max: Nanos::from_millis(600),
        }
    }
}

/// The preferred replica's maximum delay between losing its connection to the leader and its pre-vote. It gives the
/// other followers time to notice the loss too.
const DISCONNECT_DELAY_PREFERRED: Nanos = Nanos::from_millis(5);
/// The range of that delay for other replicas: after the preferred one, and wide enough to avoid collisions.
const DISCONNECT_DELAY_OTHERS: (Nanos, Nanos) = (Nanos::from_millis(15), Nanos::from_millis(80));

/// One voter's reply to a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreVoteReply {
    /// The voter refuses all candidates for this long.
    pub leader_for: Nanos,
    /// The candidate's log is behind the voter's.
    pub behind: bool,
}

/// The outcome of a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A majority would vote for the candidate now.
    Elect,
    /// A majority would vote for it after this delay, unless a leader contacts them first.
    LeaderHeard(Nanos),
    /// Too many have longer logs: another replica has to lead.
    Behind,
    /// No majority answered.
    NoMajority,
}

/// Tallies pre-vote replies. Include the candidate's own, because a leader's lease binds it too. During a membership
/// change there are two `voter_sets`, and both must agree.
#[must_use]
pub fn tally(voter_sets: &[BTreeSet<u64>], replies: &BTreeMap<u64, PreVoteReply>) -> Verdict {
    let mut wait = Nanos::ZERO;
    let mut verdict = Verdict::Elect;
    for voters in voter_sets {
        let answered: Vec<&PreVoteReply> = voters.iter().filter_map(|voter| replies.get(voter)).collect();
        let mut waits: Vec<Nanos> =
            answered.iter().filter(|reply| !reply.behind).map(|reply| reply.leader_for).collect();
        waits.sort_unstable();
        let majority = voters.len() / 2 + 1;
        match waits.get(majority - 1) {
            Some(longest) => wait = wait.max(*longest),
            None if answered.len() >= majority => verdict = Verdict::Behind,
            None => return Verdict::NoMajority,
        }
    }
    if verdict == Verdict::Elect && wait > Nanos::ZERO { Verdict::LeaderHeard(wait) } else { verdict }
}

/// The election timer of one replica. It decides when to start a pre-vote.
#[derive(Debug)]
pub struct Election {
    timing: Timing,
    rng: SmallRng,
    preferred: bool,
    last_contact: Stamp,
    due: Stamp,
    in_pre_vote: bool,
}

impl Election {
    /// A timer that has had no contact with a leader. For the preferred replica it is due immediately.
    #[must_use]
    pub fn new(timing: Timing, seed: u64, preferred: bool, now: Stamp) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        let mut election =
            Self { timing, rng, preferred, last_contact: Stamp::ZERO, due: now, in_pre_vote: false };
        if !preferred {
            election.due = now.after(election.random_timeout());
        }
        election
    }

    /// Sets whether this replica is the preferred leader, which has a shorter timeout, and none before the first
    /// leader.
    pub fn prefer(&mut self, preferred: bool, now: Stamp) {
        self.preferred = preferred;
        if preferred && self.last_contact == Stamp::ZERO {
            self.due = self.due.min(now);
        }
    }

    /// Restarts the timer if this contact with a leader is the latest.
    pub fn record_leader_contact(&mut self, at: Stamp) {
        if at > self.last_contact {
            self.last_contact = at;
            self.due = at.after(self.random_timeout());
        }
    }

    /// Postpones the timer after a vote, to give that candidate time to win.
    pub fn voted(&mut self, now: Stamp) {
        self.due = self.due.max(now.after(self.random_timeout()));
    }

    /// Shortens the timeout because the connection to the leader broke, as it does when the leader is killed.
    pub fn leader_lost(&mut self, now: Stamp) {
        let pause = if self.preferred {
            self.between(Nanos::ZERO, DISCONNECT_DELAY_PREFERRED)
        } else {
            self.between(DISCONNECT_DELAY_OTHERS.0, DISCONNECT_DELAY_OTHERS.1)
        };
        self.due = self.due.min(now.after(pause));
    }

    /// Whether a pre-vote is in progress.
    #[must_use]
    pub const fn in_pre_vote(&self) -> bool {
        self.in_pre_vote
    }

    /// When the next pre-vote is due; `None` while one is in progress.
    #[must_use]
    pub fn due(&self) -> Option<Stamp> {
        (!self.in_pre_vote).then_some(self.due)
    }

    /// Starts a pre-vote if one is due, and returns whether it did.
    #[must_use]
    pub fn start_pre_vote(&mut self, now: Stamp) -> bool {
        let starts = !self.in_pre_vote && now >= self.due;
        self.in_pre_vote |= starts;
        starts
    }

    /// Ends the pre-vote and schedules the next.
    pub fn finish_pre_vote(&mut self, now: Stamp, verdict: Verdict) {
        self.in_pre_vote = false;
        let pause = match verdict {
            Verdict::LeaderHeard(wait) => {
                let max = if self.preferred { DISCONNECT_DELAY_PREFERRED } else { DISCONNECT_DELAY_OTHERS.1 };
                Nanos(wait.0.saturating_add(self.between(Nanos::from_millis(1), max).0))
            }
            Verdict::Behind => self.timing.election_max,
            Verdict::Elect | Verdict::NoMajority => self.random_timeout(),
        };
        self.due = now.after(pause);
    }

    /// A random election timeout. The preferred replica's is always the shortest.
    fn random_timeout(&mut self) -> Nanos {
        let (min, max) = (self.timing.election_min.0, self.timing.election_max.0);
        let third = max.saturating_sub(min) / 3;
        if self.preferred {
            self.between(Nanos(min), Nanos(min.saturating_add(third / 2)))
        } else {
            self.between(Nanos(min.saturating_add(third)), Nanos(max))
        }
    }

    fn between(&mut self, min: Nanos, max: Nanos) -> Nanos {
        Nanos(self.rng.random_range(min.0..=max.0.max(min.0)))
    }
}

/// The former name of [`PreVoteReply`].
#[deprecated(note = "use `PreVoteReply`")]
pub type Opinion = PreVoteReply;

impl Election {
    /// The former name of [`Self::in_pre_vote`].
    #[deprecated(note = "use `in_pre_vote`")]
    #[must_use]
    pub const fn is_asking(&self) -> bool {
        self.in_pre_vote()
    }

    /// The former name of [`Self::start_pre_vote`].
    #[deprecated(note = "use `start_pre_vote`")]
    pub fn ask(&mut self, now: Stamp) -> bool {
        self.start_pre_vote(now)
    }

    /// The former name of [`Self::finish_pre_vote`].
    #[deprecated(note = "use `finish_pre_vote`")]
    pub fn answered(&mut self, now: Stamp, verdict: Verdict) {
        self.finish_pre_vote(now, verdict);
    }
}

#[cfg(test)]
mod tests;
