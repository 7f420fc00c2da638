//! Plans the moves of shard replicas between nodes.
//!
//! Invariant: every step follows from the control state and the shard leaders' status, so another planner can continue at
//! any point. The map or a move names a node for as long as it may be a voter. A move ends only after the map has the
//! voters that the leader confirmed, and a cancelled move ends only after its learner is removed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::Command;
use leasehold_model::{Epoch, NodeId, ShardId};
use leasehold_placement::{Move, MoveBounds, Phase, Progress, ShardMap, Step, next_steps, prefer_leaders};
use leasehold_wire::peer::Change;

use super::decide::request_to_leader;
use super::target::Target;
use super::view::{Action, GroupView, PlannerInput};

/// A move is cancelled if its target is unreachable for this long, because the number of concurrent moves is limited.
const TARGET_SILENT_MAX: Duration = Duration::from_secs(10);

/// What one shard needs.
enum Need {
    /// The shard has converged, or has to wait.
    Nothing,
    Change(Change),
    Propose(Command),
    /// Record these replicas in the map.
    Map(BTreeSet<NodeId>),
}

/// The next actions for all shards.
pub(super) fn shard_actions(view: &PlannerInput<'_>, target: &mut Target) -> Vec<Action> {
    let Some(layout) = view.control.layout() else { return Vec::new() };
    if !view.half_connected() {
        return Vec::new();
    }
    let mut actions = Vec::new();
    let mut replicas = BTreeMap::new();
    for shard in layout.shards.iter() {
        let Some(group) = view.shard(shard) else { continue };
        match need(view, shard, group) {
            Need::Nothing => {}
            Need::Change(change) => actions.extend(request_to_leader(view, GroupId::of_shard(shard), change)),
            Need::Propose(command) => actions.push(Action::Propose(command)),
            Need::Map(voters) => drop(replicas.insert(shard, voters)),
        }
    }
    match next_map(view, &replicas) {
        Some(map) => actions.push(Action::Propose(Command::SetMap { map })),
        None => actions.extend(start(view, target)),
    }
    actions
}

fn need(view: &PlannerInput<'_>, shard: ShardId, group: &GroupView) -> Need {
    // There are no stable voters during joint consensus, which must finish first.
    let Some(voters) = group.stable_voters() else {
        return view.leave_joint_consensus(group).map_or(Need::Nothing, Need::Change);
    };
    let placement = view.control.map().shards.get(index(shard));
    let map_matches_voters = placement.is_some_and(|placement| placement.replicas.iter().eq(voters));
    if let Some(moving) = view.control.moves().get(&shard) {
        return advance_move(view, shard, moving, group, map_matches_voters);
    }
    match group.learners.first() {
        Some(leftover) => Need::Change(Change::RemoveLearner(*leftover)),
        None if map_matches_voters => Need::Nothing,
        None => Need::Map(voters.clone()),
    }
}

fn advance_move(
    view: &PlannerInput<'_>,
    shard: ShardId,
    moving: &Move,
    group: &GroupView,
    map_matches_voters: bool,
) -> Need {
    let votes = |node: NodeId| group.voters.iter().any(|voters| voters.contains(&node));
    let coming = moving.to.filter(|to| !votes(*to));
    let leaving = moving.from.filter(|from| votes(*from));
    let changed = |change: Option<Change>| change.map_or(Need::Nothing, Need::Change);
    let Some(to) = coming else {
        return match leaving {
            Some(_) => changed(view.swap_voter(group, None, leaving)),
            None if map_matches_voters => Need::Propose(Command::Moved { shard }),
            None => Need::Map(group.voters.iter().flatten().copied().collect()),
        };
    };
    let is_learner = group.learners.contains(&to);
    // Cancel the move. `Moved` ends one whether or not it has completed.
    if !view.may_host_replicas(to) || view.unreachable_for(to) >= TARGET_SILENT_MAX {
        return if is_learner {
            Need::Change(Change::RemoveLearner(to))
        } else {
            Need::Propose(Command::Moved { shard })
        };
    }
    // The phases: the learner catches up, the voters change, and the old replica is deleted.
    match moving.phase {
        _ if !is_learner => Need::Change(Change::AddLearner(to)),
        _ if !view.connected(to) || !group.is_caught_up(to) => Need::Nothing,
        Phase::Learning => {
            Need::Propose(Command::Moving { shard, moving: Move { phase: Phase::Changing, ..*moving } })
        }
        Phase::Changing | Phase::Retiring => changed(view.swap_voter(group, Some(to), leaving)),
    }
}

/// Updates the map with the actual replicas. Preferred leaders are rebalanced if the map or the set of possible leaders has
/// changed.
fn next_map(view: &PlannerInput<'_>, replicas: &BTreeMap<ShardId, BTreeSet<NodeId>>) -> Option<ShardMap> {
    let now = view.control.map();
    let mut map = now.clone();
    for (shard, voters) in replicas {
        map.shards.get_mut(index(*shard))?.replicas = voters.iter().copied().collect();
    }
    let may_lead = |node: &NodeId| view.may_lead(*node);
    let has_ineligible_leader = map.shards.iter().any(|placement| {
        !placement.leader.as_ref().is_some_and(may_lead) && placement.replicas.iter().any(may_lead)
    });
    if map != *now || has_ineligible_leader || view.leader_candidates_changed {
        prefer_leaders(&mut map, &view.control.members());
        // The preferred leader of a lost shard is the node that has claimed to recreate it.
        for (shard, (next, now)) in (0..).map(ShardId).zip(map.shards.iter_mut().zip(&now.shards)) {
            if view.shard(shard).is_none() {
                next.leader = now.leader;
            }
        }
    }
    (map != *now).then(|| {
        map.epoch = Epoch(now.epoch.0 + 1);
        map
    })
}

/// Moves that may start now.
fn start(view: &PlannerInput<'_>, target: &mut Target) -> Vec<Action> {
    let current = map_after_moves(view);
    let Some(mut target) = target.update(view, &current) else { return Vec::new() };
    for (shard, (desired, actual)) in (0..).map(ShardId).zip(target.shards.iter_mut().zip(&current.shards)) {
        restrict_to_feasible(view, shard, &mut desired.replicas, &actual.replicas);
        restrict_to_one_move(view, &mut desired.replicas, &actual.replicas);
    }
    let mut under_way = view.control.moves().clone();
    under_way.retain(|shard, moving| !is_stalled(view, *shard, moving));
    let progress = Progress { under_way, caught_up: BTreeSet::new() };
    let steps = next_steps(&current, &target, &progress, MoveBounds::default());
    let new = steps.into_iter().filter(|(shard, _)| !progress.under_way.contains_key(shard));
    new.filter_map(|(shard, step)| {
        let actual = &current.shards.get(index(shard))?.replicas;
        let desired = &target.shards.get(index(shard))?.replicas;
        let moving = new_move(step, actual, desired)?;
        Some(Action::Propose(Command::Moving { shard, moving }))
    })
    .collect()
}

/// Whether the move waits for lost nodes to return. It can be neither finished nor cancelled and copies nothing, so it does
/// not count towards the bounds. A move whose leader is merely being elected, or late with its status, still counts.
pub(super) fn is_stalled(view: &PlannerInput<'_>, shard: ShardId, moving: &Move) -> bool {
    let Some(placement) = view.control.map().shards.get(index(shard)) else { return false };
    let lacks_quorum = |voters: BTreeSet<NodeId>| {
        // Not the length of their silence: a node in a crash loop is never silent for long.
        let lost = voters.iter().filter(|node| !view.connected(**node));
        2 * lost.count() >= voters.len()
    };
    let before = || placement.replicas.iter().copied();
    let after = before().filter(|node| Some(*node) != moving.from).chain(moving.to);
    view.shard(shard).is_none() && (lacks_quorum(before().collect()) || lacks_quorum(after.collect()))
}

/// The map after all current moves have finished. Planning from it avoids undoing them.
fn map_after_moves(view: &PlannerInput<'_>) -> ShardMap {
    let mut map = view.control.map().clone();
    for (shard, moving) in view.control.moves() {
        let Some(placement) = map.shards.get_mut(index(*shard)) else { continue };
        let mut replicas: BTreeSet<NodeId> = placement.replicas.iter().copied().collect();
        replicas.extend(moving.to);
        replicas.retain(|node| Some(*node) != moving.from);
        placement.replicas = replicas.into_iter().collect();
    }
    map
}

/// Adjusts a shard's target so that it adds no disconnected node, and drops no replica merely because nodes are scarce.
/// A shard without a leader stays as it is.
fn restrict_to_feasible(
    view: &PlannerInput<'_>,
    shard: ShardId,
    desired: &mut Vec<NodeId>,
    actual: &[NodeId],
) {
    if view.shard(shard).is_none()
        || desired.iter().any(|node| !actual.contains(node) && !view.connected(*node))
    {
        *desired = actual.to_vec();
    }
    let mut kept: Vec<NodeId> = actual.iter().copied().filter(|node| !desired.contains(node)).collect();
    kept.sort_by_key(|node| (!view.is_alive(*node), !view.connected(*node)));
    let missing = actual.len().min(view.replication_factor()).saturating_sub(desired.len());
    desired.extend(kept.into_iter().take(missing));
    desired.sort_unstable();
}

/// Reduces a shard's target to the replicas after its next move, which is chosen to keep them spread over zones.
fn restrict_to_one_move(view: &PlannerInput<'_>, desired: &mut Vec<NodeId>, actual: &[NodeId]) {
    let coming = desired.iter().copied().filter(|node| !actual.contains(node));
    let to = coming.min_by_key(|node| view.crowding(*node, actual.iter().copied()));
    let with_new = || actual.iter().copied().chain(to);
    let leaving = actual.iter().copied().filter(|node| !desired.contains(node));
    let worst = leaving.min_by_key(|&node| {
        (view.is_alive(node), view.connected(node), Reverse(view.crowding(node, with_new())))
    });
    // A shard that lacks a replica gets one before it loses another.
    let from = worst.filter(|_| actual.len() >= desired.len());
    *desired = with_new().filter(|node| Some(*node) != from).collect();
    desired.sort_unstable();
}

fn new_move(step: Step, actual: &[NodeId], desired: &[NodeId]) -> Option<Move> {
    match step {
        Step::AddLearner { to } => {
            let from = actual.iter().copied().find(|node| !desired.contains(node));
            Some(Move { to: Some(to), from, phase: Phase::Learning })
        }
        Step::ChangeVoters { to: None, from } => Some(Move { to: None, from, phase: Phase::Changing }),
        Step::ChangeVoters { to: Some(_), .. } | Step::Retire { .. } => None,
    }
}

fn index(shard: ShardId) -> usize {
    usize::try_from(shard.0).unwrap_or(usize::MAX)
}
