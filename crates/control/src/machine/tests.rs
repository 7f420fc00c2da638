//! What the control group promises.
//!
//! Of the refusals, `Replaced` means that the node was declared dead, `MemberBehind` that a member does not
//! support the requested feature level, and `OtherLevel` that a joining node does not support the current one.

use leasehold_placement::assign;

use super::*;
use crate::ClusterId;

const NOW: Stamp = Stamp(1_000);

fn node(id: u64) -> NodeRecord {
    NodeRecord {
        id: NodeId(id),
        name: format!("n{id}").into(),
        peer_address: format!("127.0.0.1:{}", 7_000 + id).into(),
        gossip_address: format!("127.0.0.1:{}", 9_000 + id).into(),
        client_address: format!("127.0.0.1:{}", 8_000 + id).into(),
        zone: "z".into(),
        region: "r".into(),
        weight: 100,
        standing: NodeState::Active,
        levels: FeatureLevels::SUPPORTED,
    }
}

fn cluster() -> Cluster {
    Cluster { id: ClusterId(7), secret: [1; 16], shards: 8, replicas: 3 }
}

fn created_cluster() -> Control {
    let nodes: Vec<NodeRecord> = (1..=3).map(node).collect();
    let members: Vec<Member> = nodes.iter().map(NodeRecord::member).collect();
    let layout = Layout { shards: Shards::new(8).expect("a power of two"), replicas: 3 };
    let map = assign(&layout, &members, &ShardMap::default()).expect("members");
    let mut control = Control::new();
    assert_eq!(control.apply(Command::Create { cluster: cluster(), nodes, map }, NOW), Reply::Done);
    control
}

fn rules(domain: &str, text: Option<&str>, expected: Option<u64>) -> Command {
    Command::Rules(RulesChange {
        domain: domain.into(),
        text: text.map(Into::into),
        expected: expected.map(RulesVersion),
        by: "somebody".into(),
    })
}

fn check(control: &mut Control, command: Command, expected: Reply) {
    control.clock.advance(NOW);
    let before = control.clone();
    let reply = control.apply(command, NOW);
    assert_eq!(reply, expected);
    if matches!(reply, Reply::Refused(_)) {
        assert_eq!(*control, before, "a refusal changes nothing");
    }
}

#[test]
fn nothing_is_decided_before_the_cluster_is_created() {
    check(&mut Control::new(), rules("a", Some("x"), None), Reply::Refused(Refusal::NotCreated));
    check(&mut Control::new(), Command::Register(node(1)), Reply::Refused(Refusal::NotCreated));
}

#[test]
fn a_cluster_is_created_once() {
    let mut control = created_cluster();
    let again = |id| Command::Create {
        cluster: Cluster { id, ..cluster() },
        nodes: vec![],
        map: ShardMap::default(),
    };
    check(&mut control, again(ClusterId(7)), Reply::Done);
    check(&mut control, again(ClusterId(8)), Reply::Refused(Refusal::Exists));
    assert_eq!(control.nodes().len(), 3);
}

#[test]
fn rules_count_up_by_one_at_each_change_and_not_otherwise() {
    let mut control = created_cluster();
    check(&mut control, rules("a", Some("x"), None), Reply::Rules(RulesVersion(1)));
    check(&mut control, rules("a", Some("x"), None), Reply::Rules(RulesVersion(1)));
    check(&mut control, rules("b", Some("y"), Some(1)), Reply::Rules(RulesVersion(2)));
    check(&mut control, rules("a", None, Some(2)), Reply::Rules(RulesVersion(3)));
    assert_eq!(control.rules().keys().map(|domain| &**domain).collect::<Vec<_>>(), ["b"]);
    assert_eq!(control.audit().next_back().map(|entry| &*entry.by), Some("somebody"));
}

#[test]
fn rules_are_as_old_as_their_last_change() {
    let mut control = created_cluster();
    let mut since = |command, at, expected| {
        control.apply(command, Stamp(at));
        assert_eq!(control.rules_since(), Stamp(expected));
    };
    since(rules("a", Some("x"), None), 2_000, 2_000);
    since(rules("a", Some("x"), None), 3_000, 2_000);
    since(rules("a", Some("y"), Some(9)), 4_000, 2_000);
    since(Command::Register(node(4)), 5_000, 2_000);
    since(rules("a", Some("y"), None), 1_000, 5_000);
    since(rules("a", None, None), 6_000, 6_000);
    let restored = Control::restore(control.snapshot()).expect("its own snapshot");
    assert_eq!(restored.rules_since(), Stamp(6_000));
}

#[test]
fn a_change_that_expects_another_version_is_refused() {
    let mut control = created_cluster();
    check(
        &mut control,
        rules("a", Some("x"), Some(1)),
        Reply::Refused(Refusal::RulesConflict(RulesVersion(0))),
    );
}

#[test]
fn a_dead_node_is_reinstated_at_level_four_unless_its_name_is_taken() {
    let mut control = created_cluster();
    let dead = || Command::SetStanding { node: NodeId(2), standing: NodeState::Dead, by: "alice".into() };
    check(&mut control, dead(), Reply::Done);
    assert_eq!([2, 3].map(|id| control.declared_dead_by(NodeId(id))), [Some("alice"), None]);
    let mut old = Control { level: 3, ..control.clone() };
    check(&mut old, Command::Reinstate(node(2)), Reply::Refused(Refusal::NeedsLevel(4)));
    check(&mut control, Command::Reinstate(node(2)), Reply::Done);
    assert_eq!(control.nodes()[&NodeId(2)], node(2));
    check(&mut control, dead(), Reply::Done);
    check(&mut control, Command::Register(NodeRecord { name: "n2".into(), ..node(9) }), Reply::Done);
    check(&mut control, Command::Reinstate(node(2)), Reply::Refused(Refusal::NameTaken(NodeId(9))));
}

#[test]
fn registering_or_activating_does_not_revive_a_dead_node() {
    let mut control = created_cluster();
    let standing = |standing| Command::SetStanding { node: NodeId(2), standing, by: "grace".into() };
    check(&mut control, standing(NodeState::Dead), Reply::Done);
    check(&mut control, standing(NodeState::Active), Reply::Refused(Refusal::Replaced(NodeId(2))));
    check(&mut control, Command::Register(node(2)), Reply::Refused(Refusal::Replaced(NodeId(2))));
    let successor = NodeRecord { name: "n2".into(), ..node(9) };
    check(&mut control, Command::Register(successor), Reply::Done);
    // The refusal says that it is dead, not that its successor has the name.
    check(&mut control, Command::Register(node(2)), Reply::Refused(Refusal::Replaced(NodeId(2))));
}

#[test]
fn registering_again_changes_addresses_and_keeps_the_state() {
    let mut control = created_cluster();
    let drain = Command::SetStanding { node: NodeId(1), standing: NodeState::Draining, by: "me".into() };
    check(&mut control, drain, Reply::Done);
    let moved = NodeRecord { peer_address: "127.0.0.1:9999".into(), ..node(1) };
    check(&mut control, Command::Register(moved), Reply::Done);
    let known = &control.nodes()[&NodeId(1)];
    assert_eq!((&*known.peer_address, known.standing), ("127.0.0.1:9999", NodeState::Draining));
}

#[test]
fn two_nodes_never_share_a_name() {
    let twin = NodeRecord { name: "n1".into(), ..node(4) };
    check(&mut created_cluster(), Command::Register(twin), Reply::Refused(Refusal::NameTaken(NodeId(1))));
}

#[test]
fn a_node_that_holds_replicas_is_not_forgotten() {
    let mut control = created_cluster();
    let forget = |id| Command::Forget { node: NodeId(id), by: "me".into() };
    check(&mut control, forget(1), Reply::Refused(Refusal::StillHolds(NodeId(1))));
    check(&mut control, Command::Register(node(4)), Reply::Done);
    check(&mut control, forget(4), Reply::Done);
    check(&mut control, forget(4), Reply::Refused(Refusal::NoSuchNode(NodeId(4))));
}

#[test]
fn a_map_must_succeed_the_current_one() {
    let mut control = created_cluster();
    let mut next = control.map().clone();
    next.epoch = Epoch(2);
    next.shards[0].leader = None;
    check(&mut control, Command::SetMap { map: next.clone() }, Reply::Map(Epoch(2)));
    check(&mut control, Command::SetMap { map: next.clone() }, Reply::Map(Epoch(2)));
    next.epoch = Epoch(4);
    check(
        &mut control,
        Command::SetMap { map: next.clone() },
        Reply::Refused(Refusal::MapConflict(Epoch(2))),
    );
    next.epoch = Epoch(3);
    next.shards.pop();
    check(&mut control, Command::SetMap { map: next }, Reply::Refused(Refusal::MapConflict(Epoch(2))));
}

fn raise(level: u32) -> Command {
    Command::RaiseLevel { level, by: "me".into() }
}

/// As [`created_cluster`], by nodes whose programs support `max` at most.
fn created_with_max_level(max: u32) -> Control {
    let levels = FeatureLevels { min: 1, max };
    let nodes = (1..=3).map(|id| NodeRecord { levels, ..node(id) }).collect();
    let mut control = Control::new();
    let map = created_cluster().map().clone();
    control.apply(Command::Create { cluster: cluster(), nodes, map }, NOW);
    control
}

#[test]
fn a_cluster_starts_at_the_highest_level_common_to_its_initial_nodes() {
    assert_eq!(created_with_max_level(1).feature_level(), 1);
    assert_eq!(created_with_max_level(7).feature_level(), 7);
    assert_eq!(created_cluster().feature_level(), FeatureLevels::SUPPORTED.max);
}

#[test]
fn a_level_is_raised_only_when_every_node_that_is_not_dead_supports_it() {
    let mut control = created_with_max_level(1);
    let new = |id| NodeRecord { levels: FeatureLevels { min: 1, max: 2 }, ..node(id) };
    check(&mut control, raise(2), Reply::Refused(Refusal::MemberBehind(NodeId(1))));
    for id in [1, 2] {
        check(&mut control, Command::Register(new(id)), Reply::Done);
    }
    check(&mut control, raise(2), Reply::Refused(Refusal::MemberBehind(NodeId(3))));
    assert_eq!(control.common_levels(), Some(FeatureLevels { min: 1, max: 1 }));
    let dead = Command::SetStanding { node: NodeId(3), standing: NodeState::Dead, by: "me".into() };
    check(&mut control, dead, Reply::Done);
    check(&mut control, raise(2), Reply::Done);
    check(&mut control, raise(2), Reply::Done);
    check(&mut control, raise(1), Reply::Refused(Refusal::LevelHigher(2)));
    assert_eq!(control.feature_level(), 2);
    let restored = Control::restore(control.snapshot()).expect("its own snapshot");
    assert_eq!(restored.feature_level(), 2);
}

#[test]
fn a_node_whose_program_does_not_support_the_level_is_not_let_in() {
    let levels = FeatureLevels { min: 1, max: 1 };
    let old = NodeRecord { levels, ..node(4) };
    check(&mut created_with_max_level(2), Command::Register(old), Reply::Refused(Refusal::OtherLevel(2)));
    let new = NodeRecord { levels: FeatureLevels { min: 2, max: 3 }, ..node(4) };
    check(&mut created_with_max_level(1), Command::Register(new), Reply::Refused(Refusal::OtherLevel(1)));
}

#[test]
fn what_older_programs_would_not_understand_waits_for_its_level() {
    let leaving = || Command::SetStanding { node: NodeId(1), standing: NodeState::Leaving, by: "me".into() };
    check(&mut created_with_max_level(1), leaving(), Reply::Refused(Refusal::NeedsLevel(2)));
    check(&mut created_with_max_level(2), leaving(), Reply::Done);
}

#[test]
fn a_restored_cluster_has_another_id_one_node_and_the_same_rules_and_secret() {
    let mut control = created_cluster();
    control.apply(rules("a", Some("x"), None), NOW);
    let mut snapshot = control.snapshot();
    snapshot.prepare_for_new_cluster(ClusterId(8), node(9), Stamp(5_000), "restored");
    let new_cluster = Control::restore(snapshot).expect("a whole state");
    let known = new_cluster.cluster().expect("it has a cluster");
    assert_eq!((known.id, known.secret, known.shards), (ClusterId(8), cluster().secret, 8));
    let last_timestamp = new_cluster.last();
    assert_eq!((new_cluster.nodes().len(), last_timestamp), (1, Stamp(5_000)));
    assert_eq!(
        (new_cluster.rules(), new_cluster.rules_version()),
        (control.rules(), control.rules_version())
    );
    assert!(new_cluster.epoch() > control.epoch() && new_cluster.moves().is_empty());
    assert!(new_cluster.map().shards.iter().all(|placement| placement.replicas == [NodeId(9)]));
    assert_eq!(new_cluster.audit().next_back().map(|entry| &*entry.what), Some("restored"));
}

#[test]
fn the_audit_keeps_the_latest_and_is_bounded() {
    let mut control = created_cluster();
    for round in 0..Control::AUDIT_MAX + 5 {
        control.apply(rules("a", Some(&round.to_string()), None), Stamp(2_000));
    }
    assert_eq!(control.audit().count(), Control::AUDIT_MAX);
    assert!(control.audit().next_back().is_some_and(|entry| entry.what.contains("1005")));
}

#[test]
fn a_restored_machine_is_the_same() {
    let mut control = created_cluster();
    control.apply(rules("a", Some("x"), None), NOW);
    assert_eq!(Control::restore(control.snapshot()), Ok(control));
}

#[test]
fn a_snapshot_that_contradicts_itself_is_refused() {
    let good = created_cluster().snapshot();
    let twice = crate::Snapshot { nodes: vec![node(1), node(1)], ..good.clone() };
    assert_eq!(Control::restore(twice), Err(crate::RestoreError::Twice(NodeId(1))));
    let short = crate::Snapshot { map: ShardMap::default(), ..good };
    assert_eq!(Control::restore(short), Err(crate::RestoreError::MapLength { map: 0, cluster: 8 }));
}

#[test]
fn the_secret_is_not_shown() {
    assert!(!format!("{:?}", created_cluster()).contains("secret"));
}

#[test]
fn a_node_of_a_retired_region_is_never_reinstated_or_forgotten() {
    let mut control = created_cluster();
    let far = NodeRecord { region: "far".into(), ..node(4) };
    check(&mut control, Command::Register(far.clone()), Reply::Done);
    check(&mut control, Command::Retire { region: "far".into(), by: "somebody".into() }, Reply::Done);
    let retired: Vec<_> =
        control.nodes().values().filter(|node| node.is_retired()).map(|node| node.id).collect();
    assert_eq!(retired, [NodeId(4)]);
    for command in [
        Command::Reinstate(far.clone()),
        Command::Register(far),
        Command::Forget { node: NodeId(4), by: "somebody".into() },
    ] {
        check(&mut control, command, Reply::Refused(Refusal::Replaced(NodeId(4))));
    }
}

#[test]
fn new_homes_give_the_rules_a_new_version_and_other_maps_do_not() {
    let mut control = created_cluster();
    for (home, version) in [(None, 0), (Some("a"), 1), (Some("a"), 1), (Some("b"), 2)] {
        let mut map = ShardMap { epoch: Epoch(control.epoch().0 + 1), ..control.map().clone() };
        map.shards.iter_mut().for_each(|shard| shard.home = home.map(Arc::from));
        let epoch = map.epoch;
        check(&mut control, Command::SetMap { map }, Reply::Map(epoch));
        assert_eq!(control.rules_version(), RulesVersion(version));
    }
}

/// Asserts the recorded author when `by` declares a leaving node dead at a feature level.
fn check_death_while_leaving(level: u32, by: &str, expected: &str) {
    let mut control = created_with_max_level(level);
    for standing in [NodeState::Leaving, NodeState::Dead] {
        check(&mut control, Command::SetStanding { node: NodeId(1), standing, by: by.into() }, Reply::Done);
    }
    assert_eq!(control.declared_dead_by(NodeId(1)), Some(expected));
}

#[test]
fn from_level_ten_the_death_of_a_leaving_node_is_recorded_as_a_decommission() {
    check_death_while_leaving(9, "alice", "alice");
    check_death_while_leaving(10, "alice", "alice: it was decommissioned");
    let planner = "the planner: it was decommissioned";
    check_death_while_leaving(10, planner, planner);
}

#[test]
fn from_level_ten_the_audit_keeps_who_declared_a_node_dead_while_it_is_dead() {
    for (level, expected) in [(9, None), (10, Some("alice"))] {
        let mut control = created_with_max_level(level);
        for node in [2, 3].map(NodeId) {
            let dead = Command::SetStanding { node, standing: NodeState::Dead, by: "alice".into() };
            check(&mut control, dead, Reply::Done);
        }
        check(&mut control, Command::Reinstate(node(3)), Reply::Done);
        for round in 0..Control::AUDIT_MAX {
            control.apply(rules("a", Some(&round.to_string()), None), NOW);
        }
        assert_eq!([2, 3].map(|id| control.declared_dead_by(NodeId(id))), [expected, None]);
        assert_eq!(control.audit().count(), Control::AUDIT_MAX);
    }
}
