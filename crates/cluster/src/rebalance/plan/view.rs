//! The input and output types of a planner pass. All input is collected before the pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control};
use leasehold_model::{NodeId, ShardId};
use leasehold_placement::{Member, NodeState};
use leasehold_wire::peer::{BootstrapRecord, Change};

pub(crate) use crate::inspect::group_view::GroupView;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Liveness {
    pub(crate) connected: bool,
    /// How long the node has been neither connected nor alive in gossip, as this planner saw it.
    pub(crate) silent: Duration,
}

/// The input of one pass.
#[derive(Debug)]
pub(crate) struct PlannerInput<'a> {
    pub(crate) control: &'a Control,
    /// The node that plans: it leads the control group.
    pub(crate) me: NodeId,
    /// The state of each group whose leader replied.
    pub(crate) groups: &'a BTreeMap<GroupId, GroupView>,
    /// The liveness of each registered node.
    pub(crate) liveness: &'a BTreeMap<NodeId, Liveness>,
    /// The bootstrap record, used until the cluster has been created.
    pub(crate) bootstrap_record: Option<&'a BootstrapRecord>,
    /// Rules that a new cluster starts with: domain and text.
    pub(crate) rules: &'a [(Arc<str>, Arc<str>)],
    /// A node that is unreachable for this long is replaced.
    pub(crate) replace_after: Duration,
    /// Whether the set of possible leaders has changed since leaders were last balanced.
    pub(crate) leader_candidates_changed: bool,
}

/// The output of a pass. Each action is safe to repeat or to lose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A command for the control group.
    Propose(Command),
    /// A change to send to a group's leader.
    RequestChange { group: GroupId, leader: NodeId, change: Change },
}

impl PlannerInput<'_> {
    pub(crate) fn shard(&self, shard: ShardId) -> Option<&GroupView> {
        self.groups.get(&GroupId::of_shard(shard))
    }

    pub(crate) fn connected(&self, node: NodeId) -> bool {
        node == self.me || self.liveness.get(&node).is_some_and(|liveness| liveness.connected)
    }

    pub(crate) fn unreachable_for(&self, node: NodeId) -> Duration {
        if node == self.me {
            Duration::ZERO
        } else {
            self.liveness.get(&node).map_or(Duration::ZERO, |liveness| liveness.silent)
        }
    }

    /// Whether the node is registered and not dead.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.control.nodes().get(&node).is_some_and(|record| record.standing != NodeState::Dead)
    }

    pub(crate) fn may_host_replicas(&self, node: NodeId) -> bool {
        self.control.nodes().get(&node).is_some_and(|record| record.member().eligible())
    }

    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        self.control.nodes().get(&node).is_some_and(|record| record.member().may_lead())
    }

    pub(crate) fn replication_factor(&self) -> usize {
        self.control.layout().map_or(0, |layout| layout.replicas)
    }

    /// Whether the node has been unreachable for `replace_after`.
    pub(crate) fn is_overdue(&self, node: NodeId) -> bool {
        self.unreachable_for(node) >= self.replace_after
    }

    /// The members, with a weight of 0 for those that are overdue.
    pub(crate) fn members_without_overdue(&self) -> Vec<Member> {
        let mut members = self.control.members();
        members.iter_mut().filter(|member| self.is_overdue(member.id)).for_each(|member| member.weight = 0);
        members
    }

    /// Whether at least half of the nodes are connected, as in one of two regions. A planner on the minority side of a
    /// partition moves nothing.
    pub(crate) fn half_connected(&self) -> bool {
        let living: Vec<NodeId> =
            self.control.nodes().keys().copied().filter(|node| self.is_alive(*node)).collect();
        living.iter().filter(|node| self.connected(**node)).count() * 2 >= living.len()
    }

    /// Whether a leader answered for every shard that has a replica on `node`.
    pub(crate) fn shards_have_leaders(&self, node: NodeId) -> bool {
        let mut shards = (0..).map(ShardId).zip(&self.control.map().shards);
        shards.all(|(shard, placement)| !placement.replicas.contains(&node) || self.shard(shard).is_some())
    }

    /// How many connected nodes among `others` are in the zone of `node`, and how many in its region. A group stays spread
    /// if each change adds the least crowded node and removes the most crowded one.
    pub(crate) fn crowding(&self, node: NodeId, others: impl IntoIterator<Item = NodeId>) -> (usize, usize) {
        let nodes = self.control.nodes();
        let Some(record) = nodes.get(&node) else { return (0, 0) };
        let others = others.into_iter().filter(|other| self.is_alive(*other) && self.connected(*other));
        let in_region: Vec<_> = others
            .filter_map(|other| nodes.get(&other))
            .filter(|other| other.region == record.region)
            .collect();
        (in_region.iter().filter(|other| other.zone == record.zone).count(), in_region.len())
    }

    /// Whether a majority of `voters` is connected and caught up.
    pub(crate) fn has_quorum(&self, group: &GroupView, voters: &BTreeSet<NodeId>) -> bool {
        let ready = |node: &&NodeId| self.connected(**node) && group.is_caught_up(**node);
        voters.iter().filter(ready).count() * 2 > voters.len()
    }

    /// The voter change that adds `to` and removes `from`, or the leadership transfer that must precede it. `None` if
    /// nothing changes, or if the new voters would have no caught-up quorum.
    pub(crate) fn swap_voter(
        &self,
        group: &GroupView,
        to: Option<NodeId>,
        from: Option<NodeId>,
    ) -> Option<Change> {
        // `None` during joint consensus.
        let voters = group.stable_voters()?;
        let mut next = voters.clone();
        next.extend(to);
        next.retain(|node| Some(*node) != from);
        if next == *voters || next.is_empty() || !self.has_quorum(group, &next) {
            return None;
        }
        if next.contains(&group.leader) {
            return Some(Change::Voters(next));
        }
        // A sole voter cannot transfer leadership until the new node is a voter too.
        if next.is_disjoint(voters) {
            return Some(Change::Voters(&next | voters));
        }
        let staying = next.iter().copied().filter(|node| voters.contains(node));
        let ready = staying.filter(|node| self.connected(*node) && group.is_caught_up(*node));
        ready
            .max_by_key(|node| (self.may_lead(*node), group.matched.get(node).copied()))
            .map(Change::Transfer)
    }

    /// Leaves joint consensus: for the new voters if they have a caught-up quorum, otherwise for the old ones.
    pub(crate) fn leave_joint_consensus(&self, group: &GroupView) -> Option<Change> {
        if group.voters.len() < 2 {
            return None;
        }
        group.voters.iter().rev().find(|voters| self.has_quorum(group, voters)).cloned().map(Change::Voters)
    }
}
