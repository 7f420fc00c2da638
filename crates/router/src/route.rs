//! Chooses the node to call, and the timeout, for a group that this node does not lead.
//!
//! Invariant: the choice is only a guess, and a node that does not lead says so. After a failed
//! attempt a node is skipped briefly, so that every other candidate is tried.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_model::NodeId;

use crate::Time;

/// How long a node is skipped after a timeout: about the length of an election.
const SKIP_SILENT_FOR: Duration = Duration::from_millis(600);
/// How long an unreachable node is skipped, unless it is reconnected sooner.
const SKIP_UNREACHABLE_FOR: Duration = Duration::from_millis(50);
/// How long a node is skipped after it replied that it does not lead.
const SKIP_FOLLOWER_FOR: Duration = Duration::from_millis(20);
/// The initial timeout, after which another node is tried.
const TIMEOUT_MIN: Duration = Duration::from_millis(400);
/// How often a node's timeout doubles while no leader answers, so that a slow leader eventually
/// gets enough time.
const DOUBLINGS_MAX: u32 = 2;
const TIMEOUT_MAX: Duration = TIMEOUT_MIN.saturating_mul(1 << DOUBLINGS_MAX);
/// The timeout grows to this multiple of the smoothed latency. Timing out on a loaded leader would
/// add retries to its load.
const LATENCY_FACTOR: u32 = 4;

/// The outcome of one attempt at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// The node leads, and answered.
    Answered {
        /// The latency, if it is to count towards the average.
        latency: Option<Duration>,
    },
    /// The node does not lead, or does not know the request's outcome.
    Redirected {
        /// The leader, if the node knows one.
        hint: Option<NodeId>,
    },
    /// There is no connection, or it broke.
    Unreachable,
    /// No response within the route's timeout.
    Silent,
    /// No response by the caller's deadline, which stood in for the route's timeout.
    CallerTimedOut { sent_at: Time },
}

/// The leader hints, recent failures and latency of one group.
#[derive(Debug, Default)]
pub(crate) struct Route {
    /// The leader according to the last response.
    last_leader: Option<NodeId>,
    /// The leader that the local replica names.
    followed: Option<NodeId>,
    /// Whether `followed` has redirected to another node. A replica on a full disk never learns of
    /// later leaders.
    followed_is_stale: bool,
    /// Nodes to skip, and until when.
    avoided: BTreeMap<NodeId, Time>,
    /// Each node's timeouts since a leader last answered.
    timeouts: BTreeMap<NodeId, u32>,
    /// From when until when each node has missed every caller's deadline.
    late: BTreeMap<NodeId, (Time, Time)>,
    /// How long a leader's answers take, smoothed.
    latency: Duration,
}

impl Route {
    /// The first candidate that is not being skipped, in the order `followed`, [`Self::last_leader`],
    /// `others`. The first two swap if `followed` has redirected to another leader. A node that has long been late comes last,
    /// but is not skipped: it may only have a slow disk.
    pub(crate) fn pick(
        &mut self,
        followed: Option<NodeId>,
        others: impl IntoIterator<Item = NodeId>,
        now: Time,
    ) -> Option<NodeId> {
        self.avoided.retain(|_, until| *until > now);
        if std::mem::replace(&mut self.followed, followed) != followed {
            self.followed_is_stale = false;
            self.avoided.retain(|&node, _| Some(node) != followed);
        }
        let newer = self.last_leader.filter(|_| self.followed_is_stale);
        let candidates = newer.into_iter().chain(followed).chain(self.last_leader).chain(others);
        let is_long_late = |&node: &NodeId| {
            self.late.get(&node).is_some_and(|&(first, last)| last.since(first) >= self.timeout(node))
        };
        candidates.filter(|node| !self.avoided.contains_key(node)).min_by_key(is_long_late)
    }

    /// Whether the last response has named a leader that is not being skipped.
    pub(crate) fn has_usable_hint(&self, now: Time) -> bool {
        self.last_leader.is_some_and(|node| self.avoided.get(&node).is_none_or(|&until| until <= now))
    }

    /// The leader according to the last response.
    pub(crate) const fn last_leader(&self) -> Option<NodeId> {
        self.last_leader
    }

    /// How long to wait for that node's answer now.
    pub(crate) fn timeout(&self, node: NodeId) -> Duration {
        let timeouts = self.timeouts.get(&node).copied().unwrap_or(0);
        let doubled = TIMEOUT_MIN * (1 << timeouts.min(DOUBLINGS_MAX));
        doubled.max((self.latency * LATENCY_FACTOR).min(TIMEOUT_MAX))
    }

    /// Stops skipping a node.
    pub(crate) fn reconnected(&mut self, node: NodeId) {
        self.avoided.remove(&node);
    }

    /// Records the outcome of an attempt at `node`.
    pub(crate) fn record_attempt(&mut self, node: NodeId, attempt: Attempt, now: Time) {
        let late = self.late.remove(&node);
        let until = match attempt {
            Attempt::CallerTimedOut { sent_at } => {
                self.late.insert(node, (late.map_or(sent_at, |(first, _)| first), now));
                return;
            }
            Attempt::Answered { latency } => {
                if let Some(latency) = latency {
                    let average = self.latency - self.latency / 8 + latency / 8;
                    // While the average rose, a distant leader would be taken for silent several times more.
                    self.latency =
                        if self.timeouts.contains_key(&node) { average.max(latency) } else { average };
                }
                self.last_leader = Some(node);
                self.timeouts.clear();
                self.avoided.remove(&node);
                return;
            }
            Attempt::Redirected { hint } => {
                self.last_leader = hint.filter(|hint| *hint != node);
                self.late.retain(|&late, _| Some(late) != hint);
                self.followed_is_stale |= self.followed == Some(node) && self.last_leader.is_some();
                now + SKIP_FOLLOWER_FOR
            }
            Attempt::Unreachable => now + SKIP_UNREACHABLE_FOR,
            Attempt::Silent => {
                // Concurrent attempts count as one timeout.
                if !self.avoided.contains_key(&node) {
                    *self.timeouts.entry(node).or_default() += 1;
                }
                now + SKIP_SILENT_FOR
            }
        };
        let avoided = self.avoided.entry(node).or_insert(until);
        *avoided = until.max(*avoided);
    }
}

#[cfg(test)]
mod tests;
