//! Events for a new leader (`Led`), and for a node that connects (`Reached`) or disconnects (`Lost`).

use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

fn at(millis: u64) -> BootTime {
    BootTime(millis * 1_000_000)
}

fn shard(number: u32) -> GroupId {
    GroupId::of_shard(ShardId(number))
}

fn leader_change(number: u32, before: NodeId, now: NodeId, millis: u64) -> Option<ClusterEvent> {
    let (shard, leaderless) = (Some(ShardId(number)), Nanos::from_millis(millis));
    Some(ClusterEvent::Led(LeaderChange { shard, before, now, leaderless }))
}

#[test]
fn a_first_or_repeated_leader_is_not_a_change() {
    let mut detector = ChangeDetector::default();
    assert_eq!(detector.observe_leader(shard(3), Some(A), at(0)), None);
    assert_eq!(detector.observe_leader(shard(3), None, at(1)), None);
    assert_eq!(detector.observe_leader(shard(3), Some(A), at(2)), None);
}

#[test]
fn time_without_a_leader_counts_from_when_it_was_lost() {
    let mut detector = ChangeDetector::default();
    detector.observe_leader(shard(3), Some(A), at(0));
    detector.observe_leader(shard(3), None, at(100));
    detector.observe_leader(shard(3), None, at(150));
    assert_eq!(detector.observe_leader(shard(3), Some(B), at(400)), leader_change(3, A, B, 300));
    assert_eq!(detector.observe_leader(shard(3), Some(A), at(900)), leader_change(3, B, A, 0), "handed over");
}

#[test]
fn leaderless_time_starts_at_an_earlier_disconnect() {
    let mut detector = ChangeDetector::default();
    detector.observe_connection(A, true, at(0));
    detector.observe_leader(shard(0), Some(A), at(10));
    detector.observe_connection(A, false, at(100));
    detector.observe_leader(shard(0), None, at(200));
    assert_eq!(detector.observe_leader(shard(0), Some(B), at(450)), leader_change(0, A, B, 350));
}

#[test]
fn the_control_group_is_no_shard() {
    let mut detector = ChangeDetector::default();
    detector.observe_leader(GroupId::CONTROL, Some(A), at(0));
    let reported = detector.observe_leader(GroupId::CONTROL, Some(B), at(1));
    assert!(matches!(reported, Some(ClusterEvent::Led(LeaderChange { shard: None, before: A, now: B, .. }))));
}

#[test]
fn connects_and_disconnects_produce_events() {
    let mut detector = ChangeDetector::default();
    assert_eq!(detector.observe_connection(A, false, at(0)), None, "it never was there");
    assert_eq!(detector.observe_connection(A, true, at(1)), Some(ClusterEvent::Reached(A)));
    assert_eq!(detector.observe_connection(A, true, at(2)), None);
    assert_eq!(detector.observe_connection(A, false, at(3)), Some(ClusterEvent::Lost(A)));
    assert_eq!(detector.observe_connection(A, false, at(4)), None);
    assert_eq!(detector.observe_connection(A, true, at(5)), Some(ClusterEvent::Reached(A)));
}
