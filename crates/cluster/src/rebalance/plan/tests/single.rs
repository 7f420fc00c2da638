//! Individual planner decisions, on four nodes and two shards.
//!
//! A move is `Learning` while the new replica catches up as a learner, then `Changing` while the voters change.
//! `Command::Moved` ends it, whether it completed or was cancelled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control};
use leasehold_model::{NodeId, ShardId, Stamp};
use leasehold_placement::{Move, NodeState, Phase};
use leasehold_wire::peer::Change;

use super::super::*;
use super::world::bootstrap_record;
use crate::inspect::group_view::GroupView;

const ME: NodeId = NodeId(2);
const SHARD: ShardId = ShardId(0);

/// A converged cluster of four nodes, with three replicas per shard.
struct Case {
    control: Control,
    groups: BTreeMap<GroupId, GroupView>,
    liveness: BTreeMap<NodeId, Liveness>,
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

impl Case {
    fn new() -> Self {
        let mut control = Control::new();
        let made =
            Self { control: control.clone(), groups: BTreeMap::new(), liveness: BTreeMap::new() }.decide();
        let [Action::Propose(create)] = made.as_slice() else { panic!("{made:?}") };
        control.apply(create.clone(), Stamp(1));
        let view = |voters: BTreeSet<NodeId>, learners| GroupView {
            leader: *voters.first().unwrap(),
            term: 1,
            committed: 100,
            matched: (1..=4).map(|node| (NodeId(node), 100)).collect(),
            voters: vec![voters],
            learners,
        };
        let mut groups = BTreeMap::from([(GroupId::CONTROL, view(ids(&[1, 2, 3]), ids(&[4])))]);
        for (group, placement) in (1..).map(GroupId).zip(&control.map().shards) {
            groups.insert(group, view(placement.replicas.iter().copied().collect(), BTreeSet::new()));
        }
        let reachable = Liveness { connected: true, silent: Duration::ZERO };
        Self { control, groups, liveness: (1..=4).map(|node| (NodeId(node), reachable)).collect() }
    }

    fn decide(&self) -> Vec<Action> {
        self.with_view(|view| decide(view, &mut target::Target::default()))
    }

    fn with_view<T>(&self, read: impl FnOnce(&PlannerInput<'_>) -> T) -> T {
        read(&PlannerInput {
            control: &self.control,
            me: ME,
            groups: &self.groups,
            liveness: &self.liveness,
            bootstrap_record: Some(&bootstrap_record(4, 2, 1)),
            rules: &[],
            replace_after: Duration::from_secs(15),
            leader_candidates_changed: false,
        })
    }

    fn group(&mut self) -> &mut GroupView {
        self.groups.get_mut(&GroupId::of_shard(SHARD)).unwrap()
    }

    fn replicas(&self) -> Vec<NodeId> {
        self.control.map().shards[0].replicas.clone()
    }

    /// The one node that holds nothing of the shard.
    fn spare(&self) -> NodeId {
        (1..=4).map(NodeId).find(|node| !self.replicas().contains(node)).unwrap()
    }

    fn moving(&mut self, to: NodeId, from: NodeId, phase: Phase) {
        let moving = Move { to: Some(to), from: Some(from), phase };
        self.control.apply(Command::Moving { shard: SHARD, moving }, Stamp(1));
    }

    fn disconnect(&mut self, node: NodeId, silent: Duration) {
        self.liveness.insert(node, Liveness { connected: false, silent });
    }

    fn check(&self, expected: &[Action]) {
        assert_eq!(self.decide(), expected);
    }

    fn request_to_leader(&self, change: Change) -> Action {
        let group = GroupId::of_shard(SHARD);
        Action::RequestChange { group, leader: self.groups[&group].leader, change }
    }
}

#[test]
fn a_converged_cluster_needs_no_action() {
    Case::new().check(&[]);
}

#[test]
fn a_move_target_is_added_as_a_learner() {
    let mut case = Case::new();
    case.moving(case.spare(), case.replicas()[2], Phase::Learning);
    case.check(&[case.request_to_leader(Change::AddLearner(case.spare()))]);
}

#[test]
fn a_learner_that_lags_is_waited_for() {
    let mut case = Case::new();
    let spare = case.spare();
    case.moving(spare, case.replicas()[2], Phase::Learning);
    case.group().learners.insert(spare);
    case.group().matched.insert(spare, 3);
    case.check(&[]);
}

#[test]
fn a_caught_up_learner_replaces_the_departing_voter() {
    let mut case = Case::new();
    let (spare, replicas) = (case.spare(), case.replicas());
    case.moving(spare, replicas[2], Phase::Changing);
    case.group().learners.insert(spare);
    let next = BTreeSet::from([replicas[0], replicas[1], spare]);
    case.check(&[case.request_to_leader(Change::Voters(next))]);
}

#[test]
fn a_leader_that_leaves_hands_over_first() {
    let mut case = Case::new();
    let (spare, replicas) = (case.spare(), case.replicas());
    case.moving(spare, replicas[0], Phase::Changing);
    case.group().learners.insert(spare);
    let expected = case.request_to_leader(Change::Transfer(replicas[2]));
    case.check(&[expected]);
}

#[test]
fn a_voter_change_requires_a_caught_up_quorum() {
    let mut case = Case::new();
    let replicas = case.replicas();
    let moving = Move { to: None, from: Some(replicas[2]), phase: Phase::Changing };
    case.control.apply(Command::Moving { shard: SHARD, moving }, Stamp(1));
    case.check(&[case.request_to_leader(Change::Voters(BTreeSet::from([replicas[0], replicas[1]])))]);
    case.group().matched.insert(replicas[1], 3);
    case.check(&[]);
}

#[test]
fn what_a_leader_confirmed_goes_into_the_map_before_the_move_ends() {
    let mut case = Case::new();
    let (spare, replicas) = (case.spare(), case.replicas());
    case.moving(spare, replicas[2], Phase::Changing);
    let next = BTreeSet::from([replicas[0], replicas[1], spare]);
    case.group().voters = vec![next.clone()];
    let decided = case.decide();
    let [Action::Propose(set @ Command::SetMap { map })] = decided.as_slice() else { panic!("{decided:?}") };
    assert!(map.shards[0].replicas.iter().eq(&next));
    case.control.apply(set.clone(), Stamp(1));
    case.check(&[Action::Propose(Command::Moved { shard: SHARD })]);
}

#[test]
fn an_abandoned_joint_consensus_is_finished() {
    let mut case = Case::new();
    let (spare, replicas) = (case.spare(), case.replicas());
    case.moving(spare, replicas[2], Phase::Changing);
    let next = BTreeSet::from([replicas[0], replicas[1], spare]);
    case.group().voters.push(next.clone());
    case.check(&[case.request_to_leader(Change::Voters(next))]);
}

#[test]
fn a_move_to_an_unreachable_node_is_cancelled_after_removing_the_learner() {
    let mut case = Case::new();
    let spare = case.spare();
    case.moving(spare, case.replicas()[2], Phase::Learning);
    case.disconnect(spare, Duration::from_secs(11));
    case.group().learners.insert(spare);
    case.check(&[case.request_to_leader(Change::RemoveLearner(spare))]);
    case.group().learners.clear();
    case.check(&[Action::Propose(Command::Moved { shard: SHARD })]);
}

#[test]
fn a_node_is_declared_dead_after_the_grace_and_not_before() {
    let mut case = Case::new();
    case.disconnect(NodeId(3), Duration::from_secs(14));
    case.check(&[]);
    case.disconnect(NodeId(3), Duration::from_secs(15));
    let dead = Command::SetStanding { node: NodeId(3), standing: NodeState::Dead, by: "the planner".into() };
    assert_eq!(case.decide().first(), Some(&Action::Propose(dead)));
}

#[test]
fn of_two_silent_nodes_none_is_declared_dead_where_a_shard_would_lose_its_majority() {
    let mut case = Case::new();
    for node in [3, 4].map(NodeId) {
        case.disconnect(node, Duration::from_secs(60));
    }
    // While their shards' leaders answer, replicas may be added elsewhere.
    let adds_learner = |action: &Action| matches!(action, Action::Propose(Command::Moving { moving, .. }) if moving.phase == Phase::Learning);
    let decided = case.decide();
    assert!(decided.iter().all(adds_learner), "{decided:?}");
    case.groups.retain(|group, _| *group == GroupId::CONTROL);
    case.check(&[]);
}

#[test]
fn a_node_that_drains_is_preferred_nowhere() {
    let mut case = Case::new();
    let node = case.control.map().shards[0].leader.unwrap();
    let drain = Command::SetStanding { node, standing: NodeState::Draining, by: "a test".into() };
    case.control.apply(drain, Stamp(1));
    let decided = case.decide();
    let map = decided.iter().find_map(|action| match action {
        Action::Propose(Command::SetMap { map }) => Some(map),
        Action::Propose(_) | Action::RequestChange { .. } => None,
    });
    let map = map.unwrap_or_else(|| panic!("{decided:?}"));
    assert!(map.shards.iter().all(|placement| placement.leader.is_some_and(|leader| leader != node)));
}

#[test]
fn a_shard_without_a_leader_is_not_moved() {
    let mut case = Case::new();
    let drain = Command::SetStanding { node: NodeId(2), standing: NodeState::Leaving, by: "a test".into() };
    case.control.apply(drain, Stamp(1));
    let starts = |case: &Case| {
        case.decide().iter().any(|action| matches!(action, Action::Propose(Command::Moving { .. })))
    };
    // Moves start only after a new map has stopped preferring that node as leader.
    for action in case.decide() {
        if let Action::Propose(command @ Command::SetMap { .. }) = action {
            case.control.apply(command, Stamp(1));
        }
    }
    assert!(starts(&case));
    case.groups.retain(|group, _| *group == GroupId::CONTROL);
    assert!(!starts(&case));
}

#[test]
fn a_lost_shard_keeps_the_node_that_has_claimed_it_as_its_preferred_leader() {
    let mut case = Case::new();
    let mut map = case.control.map().clone();
    (map.epoch.0, map.shards[0].leader) = (2, Some(case.spare()));
    case.control.apply(Command::SetMap { map }, Stamp(1));
    case.groups.remove(&GroupId::of_shard(SHARD));
    for action in case.decide() {
        if let Action::Propose(command) = action {
            case.control.apply(command, Stamp(1));
        }
    }
    assert_eq!(case.control.map().shards[0].leader, Some(case.spare()));
}

#[test]
fn a_planner_in_the_minority_does_nothing() {
    let mut case = Case::new();
    let (spare, replicas) = (case.spare(), case.replicas());
    case.moving(spare, replicas[2], Phase::Learning);
    for node in [1, 3, 4] {
        case.disconnect(NodeId(node), Duration::ZERO);
    }
    case.check(&[]);
}

#[test]
fn a_repair_whose_leader_is_late_still_counts_towards_the_bounds() {
    let mut case = Case::new();
    let (spare, replicas) = (case.spare(), case.replicas());
    case.moving(spare, replicas[2], Phase::Learning);
    case.groups.remove(&GroupId::of_shard(SHARD));
    for (lost, is_stalled) in [(replicas[2], false), (replicas[1], true)] {
        case.disconnect(lost, Duration::from_secs(60));
        assert_eq!(
            case.with_view(|view| moves::is_stalled(view, SHARD, &view.control.moves()[&SHARD])),
            is_stalled
        );
    }
}

#[test]
fn a_move_that_waits_for_a_crash_looping_node_does_not_count_towards_the_bounds() {
    let mut case = Case::new();
    let (spare, replicas) = (case.spare(), case.replicas());
    case.moving(spare, replicas[2], Phase::Learning);
    case.groups.remove(&GroupId::of_shard(SHARD));
    case.disconnect(replicas[2], Duration::from_secs(60));
    // Each of its starts ends its silence.
    case.disconnect(replicas[1], Duration::from_secs(1));
    assert!(case.with_view(|view| moves::is_stalled(view, SHARD, &view.control.moves()[&SHARD])));
}
