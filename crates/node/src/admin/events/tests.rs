//! The events derived from successive states.

use leasehold_control::{Cluster as ClusterConstants, ClusterId, Command};
use leasehold_model::{Epoch, NodeId, ShardId, Stamp};
use leasehold_placement::{Move, NodeState, Phase as MovePhase, Placement, ShardMap};

use super::*;
use crate::testing::active_node;

fn map(epoch: u64, replicas: &[u64]) -> ShardMap {
    let replicas = replicas.iter().map(|id| NodeId(*id)).collect();
    ShardMap { epoch: Epoch(epoch), shards: vec![Placement { home: None, replicas, leader: None }] }
}

/// Nodes `a`, `b`, `c`, with the only shard on the first two.
fn control() -> Control {
    let mut control = Control::new();
    let cluster = ClusterConstants { id: ClusterId(1), secret: [1; 16], shards: 1, replicas: 2 };
    let nodes = vec![active_node(1, "a"), active_node(2, "b"), active_node(3, "c")];
    control.apply(Command::Create { cluster, nodes, map: map(1, &[1, 2]) }, Stamp(1));
    control
}

/// `c` begins to catch up as a Raft learner. `Command::Moved` ends the move, whether or not it was completed.
fn start_move_from_a_to_c() -> Command {
    let (to, from) = (Some(NodeId(3)), Some(NodeId(1)));
    Command::Moving { shard: ShardId(0), moving: Move { to, from, phase: MovePhase::Learning } }
}

/// Asserts the events that these commands produce.
#[track_caller]
fn check(commands: Vec<Command>, expected: &[(&str, &str)]) {
    let mut before = control();
    let mut events = Vec::new();
    for command in commands {
        let mut after = before.clone();
        after.apply(command, Stamp(2));
        events.extend(changes::between(&before, &after));
        before = after;
    }
    let log = leasehold_service::EventLog::new(leasehold_model::WallTime(0));
    events.into_iter().for_each(|event| log.record(leasehold_model::WallTime(0), event));
    let events = log.after(0, 100).events;
    let events: Vec<_> = events.iter().map(|event| (event.kind.name(), &*event.text)).collect();
    assert_eq!(events, expected);
}

#[test]
fn membership_events_name_the_node() {
    let by = || "ann".into();
    let standing = |standing| Command::SetStanding { node: NodeId(3), standing, by: by() };
    check(
        vec![
            Command::Register(active_node(4, "d")),
            standing(NodeState::Draining),
            standing(NodeState::Leaving),
            standing(NodeState::Dead),
            Command::Forget { node: NodeId(3), by: by() },
        ],
        &[
            ("node_joined", "d joined the cluster"),
            ("node_standing", "c is draining: its leadership moves to other nodes"),
            ("node_standing", "c is being decommissioned: its replicas move to other nodes"),
            ("node_standing", "c is dead: its replicas were moved or are being replaced"),
            ("node_left", "c was forgotten"),
        ],
    );
}

#[test]
fn a_move_is_reported_at_its_start_and_end() {
    check(
        vec![
            start_move_from_a_to_c(),
            Command::SetMap { map: map(2, &[2, 3]) },
            Command::Moved { shard: ShardId(0) },
        ],
        &[
            ("shard_moving", "shard 0: a replica moves from a to c"),
            ("shard_moved", "shard 0: the move from a to c is done"),
        ],
    );
}

#[test]
fn an_abandoned_move_is_reported_as_such() {
    check(
        vec![start_move_from_a_to_c(), Command::Moved { shard: ShardId(0) }],
        &[
            ("shard_moving", "shard 0: a replica moves from a to c"),
            ("shard_moved", "shard 0: the move from a to c was given up"),
        ],
    );
}

#[test]
fn irrelevant_changes_produce_no_event() {
    check(vec![Command::Register(active_node(1, "a")), Command::SetMap { map: map(2, &[1, 2]) }], &[]);
}

#[test]
fn readiness_and_disk_state_are_reported_on_change() {
    let mut detector = ChangeDetector::default();
    let not_ready = |why: &str| Readiness::NotReady(why.to_owned());
    let events = [
        detector.on_readiness(not_ready("starting")),
        detector.on_readiness(not_ready("waiting")),
        detector.on_readiness(Readiness::Ready),
        detector.on_readiness(Readiness::Ready),
        detector.on_readiness(not_ready("draining")),
        detector.on_disk_full(false),
        detector.on_disk_full(true),
        detector.on_disk_full(true),
        detector.on_disk_full(false),
        detector.on_refused_reloads(0),
        detector.on_refused_reloads(1),
        detector.on_refused_reloads(1),
    ];
    let events: Vec<_> = events.into_iter().map(|event| event.is_some()).collect();
    assert_eq!(events, [false, false, true, false, true, false, true, false, true, false, true, false]);
}

#[test]
fn a_warning_is_reported_once_per_occurrence() {
    let mut detector = ChangeDetector::default();
    let low = |free_bytes| vec![Warning::DiskLow { free_bytes, min_bytes: 1 << 30 }];
    let events = [low(9), low(8), Vec::new(), low(7)].map(|warnings| detector.new_warnings(warnings).len());
    assert_eq!(events, [1, 0, 0, 1]);
}
