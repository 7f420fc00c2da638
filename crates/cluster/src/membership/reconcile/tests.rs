//! Which replicas a node creates, starts empty and removes. Group 0 is the control group, and group `n + 1` is
//! shard `n`.
//!
//! A move is `Learning` while the new replica catches up, and `Retiring` once the old one no longer votes.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Cluster, ClusterId, Command, Control, NodeRecord, Reply};
use leasehold_model::{Epoch, Nanos, NodeId, ShardId, Stamp};
use leasehold_placement::{Move, NodeState, Phase, ShardMap};
use leasehold_wire::peer::BootstrapRecord;

use super::{Action, first_map, may_remove, peer_addresses, replica_actions};

fn record(id: u64) -> NodeRecord {
    NodeRecord {
        id: NodeId(id),
        name: format!("n{id}").into(),
        peer_address: format!("h{id}:1").into(),
        gossip_address: format!("h{id}:2").into(),
        client_address: format!("h{id}:3").into(),
        zone: "".into(),
        region: "".into(),
        weight: 100,
        standing: NodeState::Active,
        levels: leasehold_control::FeatureLevels::SUPPORTED,
    }
}

fn bootstrap_record() -> BootstrapRecord {
    let cluster = Cluster { id: ClusterId(1), secret: [0; 16], shards: 2, replicas: 3 };
    BootstrapRecord { cluster, name: "main".to_owned(), founders: (1..=3).map(record).collect() }
}

fn initial_map() -> ShardMap {
    first_map(&bootstrap_record()).unwrap()
}

fn apply(control: &mut Control, command: Command) {
    let reply = control.apply(command, Stamp(1));
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
}

/// A cluster of nodes 1 to 3 that all hold both shards, and of node 4 that holds nothing.
fn control() -> Control {
    let mut control = Control::new();
    let BootstrapRecord { cluster, founders, .. } = bootstrap_record();
    apply(&mut control, Command::Create { cluster, nodes: founders, map: initial_map() });
    apply(&mut control, Command::Register(record(4)));
    control
}

fn moving(phase: Phase) -> Command {
    let moving = Move { to: Some(NodeId(4)), from: Some(NodeId(3)), phase };
    Command::Moving { shard: ShardId(0), moving }
}

/// Shard 0 has moved from node 3 to node 4.
fn moved(control: &mut Control) {
    let mut map = control.map().clone();
    map.epoch = Epoch(map.epoch.0 + 1);
    map.shards[0].replicas = [1, 2, 4].map(NodeId).to_vec();
    apply(control, Command::SetMap { map });
}

fn check(control: &Control, me: u64, local_groups: &[u32], expected: &[Action]) {
    let local_groups: BTreeSet<GroupId> = local_groups.iter().copied().map(GroupId).collect();
    assert_eq!(replica_actions(control, Some(&initial_map()), NodeId(me), &local_groups), expected);
}

fn create(group: u32) -> Action {
    Action::Create(GroupId(group), [1, 2, 3].map(NodeId).into())
}

#[test]
fn nodes_in_the_first_map_create_their_missing_groups() {
    check(&control(), 2, &[0], &[create(1), create(2)]);
    check(&control(), 2, &[0, 1], &[create(2)]);
    check(&control(), 2, &[0, 1, 2], &[]);
}

#[test]
fn an_unassigned_node_holds_no_replica() {
    check(&control(), 4, &[0], &[]);
    check(&Control::new(), 1, &[0], &[]);
}

#[test]
fn a_move_target_starts_empty_and_its_source_stays_until_the_end() {
    let mut control = control();
    apply(&mut control, moving(Phase::Learning));
    check(&control, 4, &[0], &[Action::StartEmpty(GroupId(1))]);
    check(&control, 4, &[0, 1], &[]);
    apply(&mut control, moving(Phase::Retiring));
    moved(&mut control);
    check(&control, 3, &[0, 1, 2], &[]);
    apply(&mut control, Command::Moved { shard: ShardId(0) });
    check(&control, 3, &[0, 1, 2], &[Action::Remove(GroupId(1))]);
    check(&control, 4, &[0, 1], &[]);
}

#[test]
fn a_replica_is_not_removed_on_an_answer_from_before_a_suspend_or_once_it_is_wanted_again() {
    let mut control = control();
    moved(&mut control);
    let removed =
        |control: &Control, age| may_remove(control, Some(&initial_map()), NodeId(3), GroupId(1), age);
    assert!(removed(&control, Nanos::from_millis(900)));
    assert!(!removed(&control, Nanos::from_secs(3_600)));
    let back = Move { to: Some(NodeId(3)), from: Some(NodeId(4)), phase: Phase::Learning };
    apply(&mut control, Command::Moving { shard: ShardId(0), moving: back });
    assert!(!removed(&control, Nanos::ZERO));
}

#[test]
fn a_late_initial_member_creates_its_groups_under_a_newer_map() {
    let mut control = control();
    moved(&mut control);
    check(&control, 1, &[0], &[create(1), create(2)]);
    check(&control, 3, &[0], &[create(2)]);
    check(&control, 4, &[0], &[Action::StartEmpty(GroupId(1))]);
}

#[test]
fn without_the_bootstrap_record_a_replica_starts_empty_under_a_newer_map() {
    let mut control = control();
    moved(&mut control);
    let local_groups = BTreeSet::new();
    let expected = [Action::StartEmpty(GroupId(1)), Action::StartEmpty(GroupId(2))];
    assert_eq!(replica_actions(&control, None, NodeId(1), &local_groups), expected);
}

#[test]
fn peers_are_all_other_nodes_that_are_not_dead() {
    let mut control = control();
    let (node, standing) = (NodeId(3), NodeState::Dead);
    apply(&mut control, Command::SetStanding { node, standing, by: "x".into() });
    let known = peer_addresses(&control, NodeId(1));
    let expected = [(NodeId(2), Arc::from("h2:1")), (NodeId(4), Arc::from("h4:1"))];
    assert_eq!(known, expected.into());
}
