//! Plans the control group's membership, and declares unreachable nodes dead.
//!
//! Invariant: every node that isn't dead has a replica of the control group; as many of them vote as a shard has replicas,
//! and they change one at a time. A node is declared dead only when others can take its place.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, NodeRecord};
use leasehold_model::NodeId;
use leasehold_placement::{Layout, Member, NodeState, Placement, ShardMap, Shards, assign, implicit_home};
use leasehold_wire::peer::Change;

use super::decide::{PLANNER_AUTHOR, request_to_leader};
use super::view::{Action, GroupView, PlannerInput};
use crate::inspect::removal::DECOMMISSION_AUTHOR;

/// The next changes of the control group.
pub(super) fn control_group_changes(view: &PlannerInput<'_>) -> Vec<Action> {
    let Some(group) = view.groups.get(&GroupId::CONTROL) else { return Vec::new() };
    // A joint consensus must finish first; until then there are no stable voters. Other voter changes need
    // half of the nodes to be connected.
    let change = match view.leave_joint_consensus(group) {
        Some(finish) => Some(finish),
        None if view.half_connected() => voters(view, group),
        None => None,
    };
    if group.stable_voters().is_none() {
        return change
            .and_then(|change| request_to_leader(view, GroupId::CONTROL, change))
            .into_iter()
            .collect();
    }
    let changes = learners(view, group).into_iter().chain(change);
    changes.filter_map(|change| request_to_leader(view, GroupId::CONTROL, change)).collect()
}

/// Adds new nodes as learners, and removes dead ones.
fn learners(view: &PlannerInput<'_>, group: &GroupView) -> Vec<Change> {
    let votes = |node: &NodeId| group.voters.iter().any(|voters| voters.contains(node));
    let gone = group.learners.iter().copied().filter(|node| !view.is_alive(*node));
    let new = view.control.nodes().keys().copied();
    let new = new.filter(|node| view.is_alive(*node) && !votes(node) && !group.learners.contains(node));
    gone.map(Change::RemoveLearner).chain(new.map(Change::AddLearner)).collect()
}

/// The next step towards the desired voters. It adds at most one and removes at most one.
fn voters(view: &PlannerInput<'_>, group: &GroupView) -> Option<Change> {
    let voters = group.stable_voters()?;
    let wanted = wanted_voters(view, voters)?;
    let ready = |node: &&NodeId| {
        !voters.contains(node)
            && group.learners.contains(node)
            && view.connected(**node)
            && group.is_caught_up(**node)
    };
    let to =
        wanted.iter().filter(ready).copied().min_by_key(|node| view.crowding(*node, voters.iter().copied()));
    // The planner's own node is removed as late as zones allow, because each leadership transfer pauses the group.
    let leaving = voters.iter().copied().filter(|node| !wanted.contains(node));
    let from = leaving.min_by_key(|&node| {
        let crowding = view.crowding(node, voters.iter().copied().chain(to));
        (view.is_alive(node), view.connected(node), Reverse(crowding), node == view.me)
    });
    let replicas = voter_count(view);
    match to {
        Some(_) if voters.len() < replicas => view.swap_voter(group, to, None),
        Some(_) if from.is_some() => view.swap_voter(group, to, from),
        _ if voters.len() > replicas => view.swap_voter(group, None, from),
        _ => None,
    }
}

/// With refill leases, the control group must survive the loss of any one region, even if shards have a
/// single replica.
fn voter_count(view: &PlannerInput<'_>) -> usize {
    view.replication_factor().max(
        if view.control.feature_level() >= leasehold_control::FeatureLevels::REFILL_LEASES
            && view.control.share_map().is_some_and(|map| map.regions() >= 3)
        {
            3
        } else {
            1
        },
    )
}

/// Spreads the voters over regions first, and over each region's zones second. A node that cannot be replaced, as in a lost
/// region, still gives up its vote.
fn wanted_voters(view: &PlannerInput<'_>, voters: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
    let mut members = view.members_without_overdue();
    members.retain(Member::eligible);
    let regions: BTreeSet<_> = members.iter().map(|member| &member.region).collect();
    if regions.len() <= 1 {
        return place_voters(&members, voters, voter_count(view));
    }
    let region_as_zone =
        |member: &Member| Member { zone: member.region.clone(), region: "".into(), ..member.clone() };
    let by_region: Vec<Member> = members.iter().map(region_as_zone).collect();
    let mut wanted = place_voters(&by_region, voters, voter_count(view))?;
    for region in regions {
        let local: Vec<Member> = members.iter().filter(|member| member.region == *region).cloned().collect();
        let chosen: Vec<&Member> = local.iter().filter(|member| wanted.contains(&member.id)).collect();
        let zones: BTreeSet<_> = local.iter().map(|member| &member.zone).collect();
        let used: BTreeSet<_> = chosen.iter().map(|member| &member.zone).collect();
        if used.len() < zones.len().min(chosen.len()) {
            wanted.retain(|node| chosen.iter().all(|member| member.id != *node));
            wanted.extend(place_voters(&local, voters, chosen.len())?);
        }
    }
    Some(wanted)
}

/// Places `count` voters like the replicas of a single shard without a home region, which is on `voters` now.
fn place_voters(members: &[Member], voters: &BTreeSet<NodeId>, count: usize) -> Option<BTreeSet<NodeId>> {
    let layout = Layout { shards: Shards::new(1).ok()?, replicas: count };
    let now = Placement { home: None, replicas: voters.iter().copied().collect(), leader: None };
    let before = ShardMap { shards: vec![now], ..ShardMap::default() };
    let map = assign(&layout, members, &before).ok()?;
    map.shards.first().map(|placement| placement.replicas.iter().copied().collect())
}

/// Declares dead the node that has been unreachable longest, if that exceeds `replace_after` and it can be replaced.
///
/// It does not wait for an earlier node's replicas to be rebuilt. Their place may be on this node, in the same zone.
pub(super) fn declare_unreachable_dead(view: &PlannerInput<'_>) -> Option<Command> {
    let nodes = view.control.nodes();
    if !view.half_connected() {
        return None;
    }
    let silent = nodes.keys().copied().filter(|node| view.is_alive(*node) && *node != view.me);
    let silent = silent.filter(|node| view.is_overdue(*node) && replaceable(view, *node));
    let node = silent.max_by_key(|node| view.unreachable_for(*node))?;
    Some(Command::SetStanding { node, standing: NodeState::Dead, by: PLANNER_AUTHOR.into() })
}

/// Finishes the decommission of nodes that have no replicas left, by declaring them dead.
pub(super) fn finish_decommissions(view: &PlannerInput<'_>) -> Vec<Command> {
    let leaving = view.control.nodes().values().filter(|node| node.standing == NodeState::Leaving);
    let empty = leaving.filter(|node| node.id != view.me && !has_replicas(view, node.id));
    let declare_dead = |node: &NodeRecord| Command::SetStanding {
        node: node.id,
        standing: NodeState::Dead,
        by: DECOMMISSION_AUTHOR.into(),
    };
    empty.map(declare_dead).collect()
}

/// Whether the node is in the shard map, in a move or among any group's voters.
fn has_replicas(view: &PlannerInput<'_>, node: NodeId) -> bool {
    view.control.may_vote_in_shard(node)
        || view.groups.values().any(|group| group.voters.iter().any(|voters| voters.contains(&node)))
}

/// Whether enough other nodes are connected, and every group in which it votes keeps a quorum without it.
///
/// In a region that holds all replicas of its shards, they must be of that region. Otherwise it could not be retired later.
fn replaceable(view: &PlannerInput<'_>, node: NodeId) -> bool {
    let region = |node: &NodeId| view.control.nodes().get(node).map(|record| &record.region);
    let map = view.control.map();
    let implicit = implicit_home(map, &view.control.members());
    let shards =
        || map.shards.iter().filter(|shard| shard.home.as_ref().or(implicit.as_ref()) == region(&node));
    let is_at_home = |shard: &Placement| shard.replicas.iter().all(|other| region(other) == region(&node));
    let stays_in_region = shards().next().is_some() && shards().all(is_at_home);
    let others = view
        .control
        .nodes()
        .keys()
        .filter(|other| **other != node && view.may_host_replicas(**other) && view.connected(**other))
        .filter(|other| !stays_in_region || region(other) == region(&node));
    let keeps_quorum = |group: &GroupView| {
        let sets = group.voters.iter().filter(|voters| voters.contains(&node));
        sets.into_iter().all(|voters| {
            let ready =
                |other: &&NodeId| **other != node && view.connected(**other) && group.is_caught_up(**other);
            voters.iter().filter(ready).count() * 2 > voters.len()
        })
    };
    others.count() >= view.replication_factor()
        && view.shards_have_leaders(node)
        && view.groups.values().all(keeps_quorum)
}
