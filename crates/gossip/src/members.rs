//! The member table: each known node's advertised state and liveness. Pure.
//!
//! Invariant: there is one entry per node, for its latest incarnation, and at most [`MEMBERS_MAX`]. A dead node stays
//! until it is removed or evicted.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use leasehold_model::NodeId;

use crate::seal::Incarnation;
use crate::state::{LeaderHint, Profile};

/// At this limit the member that has been dead longest is evicted. If all are live, a new node is dropped and counted.
pub const MEMBERS_MAX: usize = 256;

/// How long a member stays live after chitchat stops reporting it. This covers a restart of the gossip task.
const UNREPORTED_MAX: Duration = Duration::from_secs(3);

/// The last known state of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its incarnation number, which rises with every start of the node.
    pub boot: Incarnation,
    /// Where gossip reaches it.
    pub gossip_address: SocketAddr,
    /// The state that it advertises.
    pub profile: Profile,
    /// The failure detector's verdict.
    pub liveness: Liveness,
}

/// Whether a node is live, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// Its heartbeats are arriving.
    Live {
        /// Since when.
        since: Instant,
    },
    /// Silent for too long, or it said that it was leaving.
    Dead {
        /// When the failure was detected, a second or two after the last heartbeat.
        since: Instant,
    },
}

/// All known nodes, including this one. This is only a hint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    by_id: BTreeMap<NodeId, Member>,
}

/// A difference between two snapshots of the member table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node that was not known before.
    Joined(NodeId),
    /// Live before, dead now.
    Died(NodeId),
    /// Dead before, live now; or it has restarted meanwhile.
    Returned(NodeId),
    /// Its profile or address changed.
    Changed(NodeId),
    /// No longer in the table.
    Gone(NodeId),
}

impl Member {
    /// Whether it is live.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        matches!(self.liveness, Liveness::Live { .. })
    }
}

impl Members {
    /// All members, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }

    /// The live members, sorted by id.
    pub fn live(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| member.is_live())
    }

    /// Looks up a member.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.by_id.get(&id)
    }

    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// True until the first gossip round has added this node.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The latest hint that a live node gives on who leads `group`.
    #[must_use]
    pub fn leader_hint(&self, group: u32) -> Option<LeaderHint> {
        self.live()
            .filter_map(|member| member.profile.hints.get(&group).copied())
            .max_by_key(|hint| hint.term)
    }

    /// What has changed since `earlier`, by id.
    #[must_use]
    pub fn changes_since(&self, earlier: &Self) -> Vec<Change> {
        let gone = earlier.by_id.keys().filter(|id| !self.by_id.contains_key(id)).map(|id| Change::Gone(*id));
        self.iter().filter_map(|now| change(earlier.get(now.id), now)).chain(gone).collect()
    }
}

fn change(before: Option<&Member>, now: &Member) -> Option<Change> {
    let Some(before) = before else { return Some(Change::Joined(now.id)) };
    match (before.is_live(), now.is_live()) {
        (true, false) => Some(Change::Died(now.id)),
        (false, true) => Some(Change::Returned(now.id)),
        (true, true) if before.boot != now.boot => Some(Change::Returned(now.id)),
        _ => (before.profile != now.profile || before.gossip_address != now.gossip_address)
            .then_some(Change::Changed(now.id)),
    }
}

/// One node's state as chitchat reports it.
#[derive(Clone, Debug)]
pub(crate) struct NodeReport {
    pub(crate) id: NodeId,
    pub(crate) boot: Incarnation,
    pub(crate) gossip_address: SocketAddr,
    pub(crate) profile: Profile,
    pub(crate) live: bool,
}

/// Maintains [`Members`] from chitchat's reports.
#[derive(Debug, Default)]
pub(crate) struct MemberTable {
    members: Members,
    reported_at: BTreeMap<NodeId, Instant>,
    /// Dead incarnations that were removed and must not reappear. An entry is dropped when chitchat stops reporting the
    /// node.
    forgotten: BTreeMap<NodeId, Incarnation>,
}

impl MemberTable {
    pub(crate) const fn members(&self) -> &Members {
        &self.members
    }

    /// Applies one round's reports. Returns how many nodes did not fit in the table.
    pub(crate) fn report(&mut self, now: Instant, node_reports: Vec<NodeReport>) -> u64 {
        let mut dropped = 0;
        self.forgotten.retain(|id, _| node_reports.iter().any(|node_report| node_report.id == *id));
        for node_report in node_reports {
            if self.is_forgotten(&node_report) {
                continue;
            }
            if !self.evict_for(node_report.id) {
                dropped += 1;
                continue;
            }
            self.reported_at.insert(node_report.id, now);
            self.forgotten.remove(&node_report.id);
            self.apply_report(now, node_report);
        }
        self.expire_unreported(now);
        dropped
    }

    /// Removes a dead member until it is live again.
    pub(crate) fn forget(&mut self, id: NodeId) -> bool {
        let Some(member) = self.members.by_id.get(&id).filter(|member| !member.is_live()) else {
            return false;
        };
        self.forgotten.insert(id, member.boot);
        self.remove(id);
        true
    }

    fn is_forgotten(&self, node_report: &NodeReport) -> bool {
        !node_report.live && self.forgotten.get(&node_report.id).is_some_and(|boot| node_report.boot <= *boot)
    }

    fn apply_report(&mut self, now: Instant, node_report: NodeReport) {
        let before = self.members.by_id.get(&node_report.id).map(|member| (member.boot, member.liveness));
        let liveness = match (before, node_report.live) {
            (Some((_, dead @ Liveness::Dead { .. })), false) => dead,
            (Some((boot, live @ Liveness::Live { .. })), true) if boot == node_report.boot => live,
            (_, true) => Liveness::Live { since: now },
            (_, false) => Liveness::Dead { since: now },
        };
        let NodeReport { id, boot, gossip_address, profile, .. } = node_report;
        self.members.by_id.insert(id, Member { id, boot, gossip_address, profile, liveness });
    }

    fn evict_for(&mut self, id: NodeId) -> bool {
        if self.members.len() < MEMBERS_MAX || self.members.by_id.contains_key(&id) {
            return true;
        }
        let dead = self.members.iter().filter_map(|member| match member.liveness {
            Liveness::Dead { since } => Some((since, member.id)),
            Liveness::Live { .. } => None,
        });
        let longest = dead.min().map(|(_, id)| id);
        longest.map(|longest| self.remove(longest)).is_some()
    }

    fn remove(&mut self, id: NodeId) {
        self.members.by_id.remove(&id);
        self.reported_at.remove(&id);
    }

    fn expire_unreported(&mut self, now: Instant) {
        for member in self.members.by_id.values_mut().filter(|member| member.is_live()) {
            let reported_at = self.reported_at.get(&member.id).copied();
            if reported_at.is_none_or(|at| now.saturating_duration_since(at) > UNREPORTED_MAX) {
                member.liveness = Liveness::Dead { since: now };
            }
        }
    }
}
