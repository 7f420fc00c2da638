//! A model cluster for the planner, with simulated groups and random faults. It asserts that every action is safe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Cluster, ClusterId, Command, Control, NodeRecord, Reply};
use leasehold_model::{NodeId, ShardId, Stamp};
use leasehold_placement::{MoveBounds, NodeState, Phase};
use leasehold_wire::peer::{BootstrapRecord, Change};
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};

use super::super::*;
use crate::inspect::group_view::GroupView;

/// The time between two passes.
const TICK: Duration = Duration::from_millis(500);
const REPLACE_AFTER: Duration = Duration::from_secs(15);
/// The cluster must converge within this many passes.
const CONVERGE_PASSES_MAX: usize = 2_000;

/// One group.
struct Group {
    voters: Vec<BTreeSet<NodeId>>,
    learners: BTreeSet<NodeId>,
    /// The nodes whose replica is caught up.
    caught_up: BTreeSet<NodeId>,
    leader: Option<NodeId>,
    /// The leader that is driving a voter change.
    changing: Option<NodeId>,
}

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) control: Control,
    /// The percentage of actions that are lost, and of planners that stop after an action.
    pub(super) lost_actions_percent: u32,
    /// How many moves have begun with a learner.
    pub(super) moves_started: u32,
    /// Tests may change it before the first pass.
    pub(super) bootstrap_record: BootstrapRecord,
    groups: BTreeMap<GroupId, Group>,
    nodes: BTreeSet<NodeId>,
    up: BTreeSet<NodeId>,
    silent: BTreeMap<NodeId, u32>,
    standings: BTreeMap<NodeId, NodeState>,
    /// The shards that have lost their quorum during their current move.
    stalled: BTreeSet<ShardId>,
    /// The node that planned last, and the target that it keeps.
    planner: Option<NodeId>,
    target: target::Target,
    rng: SmallRng,
    zones: u64,
    regions: u64,
    next: u64,
}

fn record(id: NodeId, zones: u64, regions: u64) -> NodeRecord {
    NodeRecord {
        id,
        name: format!("n{id}").into(),
        peer_address: "p".into(),
        gossip_address: "g".into(),
        client_address: "c".into(),
        zone: format!("z{}", id.0 % zones).into(),
        region: format!("r{}", id.0 % regions).into(),
        weight: 100,
        standing: NodeState::Active,
        levels: leasehold_control::FeatureLevels::SUPPORTED,
    }
}

/// A cluster with the given number of nodes.
pub(super) fn bootstrap_record(nodes: u64, shards: u32, zones: u64) -> BootstrapRecord {
    let cluster = Cluster { id: ClusterId(7), secret: [1; 16], shards, replicas: 3 };
    BootstrapRecord {
        cluster,
        name: "test".into(),
        founders: (1..=nodes).map(|node| record(NodeId(node), zones, 1)).collect(),
    }
}

fn majority(set: &BTreeSet<NodeId>, of: impl Fn(&NodeId) -> bool) -> bool {
    set.iter().filter(|node| of(node)).count() * 2 > set.len()
}

impl World {
    pub(super) fn new(seed: u64, nodes: u64, shards: u32, zones: u64) -> Self {
        let bootstrap_record = bootstrap_record(nodes, shards, zones);
        let nodes: BTreeSet<NodeId> = (1..=nodes).map(NodeId).collect();
        let group = Group::with_voters(&nodes);
        Self {
            seed,
            control: Control::new(),
            lost_actions_percent: 0,
            moves_started: 0,
            groups: BTreeMap::from([(GroupId::CONTROL, group)]),
            up: nodes.clone(),
            silent: BTreeMap::new(),
            standings: BTreeMap::new(),
            stalled: BTreeSet::new(),
            planner: None,
            target: target::Target::default(),
            next: nodes.len() as u64 + 1,
            nodes,
            rng: SmallRng::seed_from_u64(seed),
            bootstrap_record,
            zones,
            regions: 1,
        }
    }

    /// Three nodes in each region.
    pub(super) fn in_regions(seed: u64, regions: u64) -> Self {
        let mut world = Self { regions, ..Self::new(seed, 3 * regions, 16, 1) };
        world.bootstrap_record.founders = world.nodes.iter().map(|&node| record(node, 1, regions)).collect();
        world
    }

    pub(super) fn run_passes(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.tick();
        }
    }

    /// Runs until the planner is idle, and checks that the cluster has converged.
    pub(super) fn run_until_converged(&mut self) {
        let mut idle_passes = 0;
        for _ in 0..CONVERGE_PASSES_MAX {
            idle_passes = if self.tick() == 0 { idle_passes + 1 } else { 0 };
            if idle_passes > 40 {
                self.check_converged();
                return;
            }
        }
        panic!("seed {}: it doesn't come to rest: {:?}", self.seed, self.control.moves());
    }

    /// Runs one pass, and returns the number of planned actions.
    fn tick(&mut self) -> usize {
        self.create_groups();
        self.elect();
        self.finish_voter_changes();
        self.drop_unassigned_replicas();
        self.catch_up();
        for node in &self.nodes {
            let silent = self.silent.entry(*node).or_default();
            *silent = if self.up.contains(node) { 0 } else { *silent + 1 };
        }
        let actions = self.plan();
        let wanted = actions.len();
        for action in actions {
            if self.rng.random_ratio(self.lost_actions_percent, 100) {
                continue;
            }
            self.execute(action);
            if self.rng.random_ratio(self.lost_actions_percent, 400) {
                self.depose(GroupId::CONTROL);
                break;
            }
        }
        self.check_bounds();
        wanted
    }

    fn plan(&mut self) -> Vec<Action> {
        let Some(me) = self.groups[&GroupId::CONTROL].leader else { return Vec::new() };
        if self.planner.replace(me) != Some(me) {
            self.target = target::Target::default();
        }
        let groups = self.groups.iter().filter_map(|(id, group)| Some((*id, group.view()?))).collect();
        let liveness = |node: &NodeId| Liveness {
            connected: self.up.contains(node),
            silent: TICK * self.silent.get(node).copied().unwrap_or_default(),
        };
        let liveness = self.nodes.iter().map(|node| (*node, liveness(node))).collect();
        let standings = self.control.nodes().iter().map(|(id, node)| (*id, node.standing)).collect();
        let leader_candidates_changed = standings != self.standings;
        self.standings = standings;
        let view = PlannerInput {
            control: &self.control,
            me,
            groups: &groups,
            liveness: &liveness,
            bootstrap_record: Some(&self.bootstrap_record),
            rules: &[("a".into(), "text a".into()), ("b".into(), "text b".into())],
            replace_after: REPLACE_AFTER,
            leader_candidates_changed,
        };
        decide(&view, &mut self.target)
    }

    fn execute(&mut self, action: Action) {
        let seed = self.seed;
        match action {
            Action::Propose(command) => {
                if matches!(command, Command::Moving { moving, .. } if moving.phase == Phase::Learning) {
                    self.moves_started += 1;
                }
                let reply = self.control.apply(command.clone(), Stamp(1));
                // A rule change expects the version of the one before it, which may have been lost.
                let refused = matches!(reply, Reply::Refused(_)) && !matches!(command, Command::Rules(_));
                assert!(!refused, "seed {seed}: {command:?} is {reply:?}");
            }
            Action::RequestChange { group: id, leader, change } => {
                let group = self.groups.get_mut(&id).unwrap();
                if group.leader == Some(leader) {
                    group.change(change, &self.up, &format!("seed {seed}: group {id}"));
                }
            }
        }
    }

    /// Creates the shards' groups from the first map.
    fn create_groups(&mut self) {
        if self.control.epoch().0 != 1 {
            return;
        }
        for (group, placement) in (1..).map(GroupId).zip(&self.control.map().shards) {
            let voters = placement.replicas.iter().copied().collect();
            self.groups.entry(group).or_insert_with(|| Group::with_voters(&voters));
        }
    }

    fn elect(&mut self) {
        for group in self.groups.values_mut() {
            let can_lead = |node: &NodeId| self.up.contains(node) && group.caught_up.contains(node);
            let has_quorum = group.voters.iter().all(|set| majority(set, |node| self.up.contains(node)));
            let keeps =
                |leader: &NodeId| can_lead(leader) && group.voters.iter().any(|set| set.contains(leader));
            group.leader = group.leader.filter(|leader| has_quorum && keeps(leader));
            if group.leader.is_none() && has_quorum {
                let candidates = group.voters.iter().flatten().filter(|node| can_lead(node));
                group.leader = candidates.choose(&mut self.rng).copied();
            }
        }
    }

    /// A leader finishes only the voter changes that it began.
    fn finish_voter_changes(&mut self) {
        for group in self.groups.values_mut() {
            if group.voters.len() == 2 && group.leader == group.changing && self.rng.random_ratio(1, 2) {
                group.voters.remove(0);
                group.changing = None;
            }
        }
    }

    /// Nodes hold what the map or a move names them for, and drop the rest.
    fn drop_unassigned_replicas(&mut self) {
        for (id, group) in &mut self.groups {
            let Some(shard) = id.shard() else { continue };
            let mapped = &self.control.map().shards[usize::try_from(shard.0).unwrap()].replicas;
            let moving = self.control.moves().get(&shard);
            let named = |node: &NodeId| {
                mapped.contains(node)
                    || moving.is_some_and(|moving| moving.to == Some(*node) || moving.from == Some(*node))
            };
            for node in self.up.iter().filter(|node| !named(node)) {
                let votes = group.voters.iter().any(|set| set.contains(node));
                assert!(!votes, "seed {}: {node} drops its replica of group {id} and votes in it", self.seed);
                group.caught_up.remove(node);
            }
        }
    }

    fn catch_up(&mut self) {
        for group in self.groups.values_mut().filter(|group| group.leader.is_some()) {
            for node in group.learners.iter().chain(group.voters.iter().flatten()) {
                if self.up.contains(node) && self.rng.random_ratio(1, 2) {
                    group.caught_up.insert(*node);
                }
            }
        }
    }

    /// Runs the planner while the group has no leader.
    pub(super) fn plan_without_status_of(&mut self, group: GroupId) {
        self.depose(group);
        self.plan().into_iter().for_each(|action| self.execute(action));
        self.run_passes(20);
    }

    fn depose(&mut self, group: GroupId) {
        self.groups.get_mut(&group).unwrap().leader = None;
    }

    fn check_bounds(&mut self) {
        let mut moves = self.control.moves().clone();
        let lacks_quorum = |shard: &ShardId| {
            let voters = &self.groups[&GroupId::of_shard(*shard)].voters;
            !voters.iter().all(|set| majority(set, |node| self.up.contains(node)))
        };
        self.stalled = moves
            .keys()
            .copied()
            .filter(|shard| self.stalled.contains(shard) || lacks_quorum(shard))
            .collect();
        moves.retain(|shard, _| !self.stalled.contains(shard));
        let bounds = MoveBounds::default();
        assert!(moves.len() <= bounds.cluster_max, "seed {}: {moves:?}", self.seed);
        for node in &self.nodes {
            let into = moves.values().filter(|moving| moving.to == Some(*node)).count();
            assert!(into <= bounds.node_max, "seed {}: {moves:?}", self.seed);
        }
    }

    fn check_converged(&self) {
        let seed = self.seed;
        assert!(self.control.moves().is_empty(), "seed {seed}");
        assert_eq!(self.control.rules().len(), 2, "seed {seed}");
        let active: BTreeSet<NodeId> = self
            .control
            .nodes()
            .values()
            .filter(|node| node.member().eligible())
            .map(|node| node.id)
            .collect();
        for (id, group) in &self.groups {
            let [voters] = group.voters.as_slice() else { panic!("seed {seed}: group {id} still changes") };
            let zone = |node: &NodeId| node.0 % self.zones;
            if active.len() >= 3 {
                assert!(voters.is_subset(&active), "seed {seed}: group {id}: {voters:?} of {active:?}");
                assert_eq!(voters.len(), 3, "seed {seed}: group {id}");
                let spread = voters.iter().map(zone).collect::<BTreeSet<_>>().len();
                let zones = active.iter().map(zone).collect::<BTreeSet<_>>().len();
                assert_eq!(spread, zones.min(3), "seed {seed}: group {id} over zones: {voters:?}");
            }
            if let Some(shard) = id.shard() {
                let placement = &self.control.map().shards[usize::try_from(shard.0).unwrap()];
                assert!(placement.replicas.iter().eq(voters), "seed {seed}: {placement:?} isn't {voters:?}");
                assert!(group.learners.is_empty(), "seed {seed}: group {id} has learners");
                assert!(placement.leader.is_some(), "seed {seed}: {placement:?}");
            } else {
                let all: BTreeSet<NodeId> = voters.union(&group.learners).copied().collect();
                let living = self.control.nodes().values().filter(|node| node.standing != NodeState::Dead);
                assert!(living.map(|node| node.id).eq(all), "seed {seed}: everybody follows");
            }
        }
        self.check_balance(&active);
    }

    fn check_balance(&self, active: &BTreeSet<NodeId>) {
        let loads = self.control.map().loads();
        let loads: Vec<usize> =
            active.iter().map(|node| loads.get(node).copied().unwrap_or_default()).collect();
        let (most, sum) = (loads.iter().max().unwrap(), loads.iter().sum::<usize>());
        if self.zones == 1 && active.len() >= 3 {
            assert!(most * loads.len() * 4 <= sum * 5 + 4 * loads.len(), "seed {}: {loads:?}", self.seed);
        }
    }

    pub(super) fn join(&mut self, id: u64) {
        self.join_region(id, id % self.regions);
    }

    pub(super) fn join_region(&mut self, id: u64, region: u64) {
        let node = NodeId(id);
        self.run_passes(1);
        let record = NodeRecord { region: format!("r{region}").into(), ..record(node, self.zones, 1) };
        self.control.apply(Command::Register(record), Stamp(1));
        self.nodes.insert(node);
        self.up.insert(node);
        self.next = self.next.max(id + 1);
    }

    pub(super) fn drain(&mut self, id: u64) {
        let command =
            Command::SetStanding { node: NodeId(id), standing: NodeState::Draining, by: "a test".into() };
        assert_eq!(self.control.apply(command, Stamp(1)), Reply::Done, "seed {}", self.seed);
    }

    pub(super) fn decommission(&mut self, id: u64) {
        let command =
            Command::SetStanding { node: NodeId(id), standing: NodeState::Leaving, by: "a test".into() };
        assert_eq!(self.control.apply(command, Stamp(1)), Reply::Done, "seed {}", self.seed);
    }

    pub(super) fn remove_from_member_list(&mut self, id: u64) {
        let reply = self.control.apply(Command::Forget { node: NodeId(id), by: "a test".into() }, Stamp(1));
        assert_eq!(reply, Reply::Done, "seed {}", self.seed);
    }

    pub(super) fn stop_node(&mut self, id: u64) {
        self.up.remove(&NodeId(id));
        for group in self.groups.values_mut() {
            group.caught_up.remove(&NodeId(id));
        }
    }

    pub(super) fn restart_node(&mut self, id: u64) {
        self.up.insert(NodeId(id));
    }

    /// Injects a random fault that leaves every group its quorum.
    pub(super) fn inject_fault(&mut self) {
        let survives_loss_of = |world: &Self, gone: NodeId| {
            let stays = |node: &NodeId| *node != gone && world.up.contains(node);
            world.groups.values().all(|group| {
                group
                    .voters
                    .iter()
                    .all(|set| majority(set, |node| stays(node) && group.caught_up.contains(node)))
            })
        };
        let node = self.nodes.iter().copied().choose(&mut self.rng).unwrap();
        match self.rng.random_range(0..30) {
            0 | 1 if self.up.contains(&node) && survives_loss_of(self, node) => self.stop_node(node.0),
            2..8 if self.control.nodes().get(&node).is_some_and(|it| it.standing != NodeState::Dead) => {
                self.up.insert(node);
            }
            8 if self.nodes.len() < 9 => self.join(self.next),
            9 if self.active() > 4 && self.standing(node.0) == NodeState::Active => self.decommission(node.0),
            10 | 11 => {
                let group = self.groups.keys().copied().choose(&mut self.rng).unwrap();
                self.depose(group);
            }
            _ => {}
        }
    }

    /// Restarts all nodes that are not dead.
    pub(super) fn restart_living_nodes(&mut self) {
        let living = self.control.nodes().values().filter(|node| node.standing != NodeState::Dead);
        self.up = living.map(|node| node.id).collect();
        // If all voters of a group had stopped, none has missed an entry.
        for group in self.groups.values_mut().filter(|group| group.caught_up.is_empty()) {
            group.caught_up.extend(group.voters.iter().flatten());
        }
    }

    fn active(&self) -> usize {
        self.control
            .nodes()
            .values()
            .filter(|node| node.member().eligible() && self.up.contains(&node.id))
            .count()
    }

    pub(super) fn standing(&self, id: u64) -> NodeState {
        self.control.nodes()[&NodeId(id)].standing
    }

    pub(super) fn votes_anywhere(&self, id: u64) -> bool {
        self.groups.values().any(|group| group.voters.iter().any(|set| set.contains(&NodeId(id))))
    }

    /// How many zones each set of the group's voters spans, at least.
    pub(super) fn zones_of(&self, group: GroupId) -> usize {
        let zone = |node| self.control.nodes().get(node).map(|record| (&record.region, &record.zone));
        let sets = self.groups[&group].voters.iter();
        sets.map(|voters| voters.iter().map(zone).collect::<BTreeSet<_>>().len()).min().unwrap()
    }

    pub(super) fn is_control_learner(&self, id: u64) -> bool {
        self.groups[&GroupId::CONTROL].learners.contains(&NodeId(id))
    }
}

impl Group {
    fn with_voters(voters: &BTreeSet<NodeId>) -> Self {
        Self {
            voters: vec![voters.clone()],
            learners: BTreeSet::new(),
            caught_up: voters.clone(),
            leader: None,
            changing: None,
        }
    }

    fn view(&self) -> Option<GroupView> {
        Some(GroupView {
            leader: self.leader?,
            term: 1,
            committed: 1_000,
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            matched: self.caught_up.iter().map(|node| (*node, 1_000)).collect(),
        })
    }

    /// Applies a change as openraft would. An unsafe request fails the test.
    fn change(&mut self, change: Change, up: &BTreeSet<NodeId>, context: &str) {
        let votes = |node: &NodeId| self.voters.iter().any(|set| set.contains(node));
        match change {
            Change::AddLearner(node) if !votes(&node) => drop(self.learners.insert(node)),
            Change::RemoveLearner(node) => drop(self.learners.remove(&node)),
            Change::Voters(next) => {
                assert!(!next.is_empty(), "{context}: nobody would vote");
                let ready = |node: &NodeId| up.contains(node) && self.caught_up.contains(node);
                assert!(majority(&next, ready), "{context}: {next:?} couldn't go on");
                if self.voters.contains(&next) {
                    self.voters = vec![next];
                } else if next.iter().all(|node| votes(node) || self.learners.contains(node)) {
                    self.learners.retain(|node| !next.contains(node));
                    self.voters.push(next);
                    self.changing = self.leader;
                }
            }
            Change::Transfer(node) => {
                assert!(votes(&node) && up.contains(&node), "{context}: {node} can't lead");
                self.leader = Some(node);
            }
            Change::AddLearner(_) => {}
        }
    }
}
