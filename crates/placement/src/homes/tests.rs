//! Which regions become the homes of shards, that replicas stay there, and how `rehome` reassigns homes when
//! regions come and go.

use std::collections::BTreeSet;

use leasehold_model::NodeId;

use super::*;
use crate::{NodeState, Shards};

/// Members for the given `(region, node count)` pairs.
fn members(regions: &[(&str, u64)]) -> Vec<Member> {
    let nodes = regions.iter().flat_map(|(region, nodes)| (0..*nodes).map(move |_| *region));
    let member = |(id, region): (u64, &str)| Member {
        id: NodeId(id),
        weight: 100,
        zone: "".into(),
        region: region.into(),
        standing: NodeState::Active,
    };
    (1..).zip(nodes).map(member).collect()
}

fn layout() -> Layout {
    Layout { shards: Shards::new(8).unwrap(), replicas: 3 }
}

fn first(members: &[Member]) -> ShardMap {
    first_map(&layout(), members).unwrap()
}

fn check(regions: &[(&str, u64)], expected: &[Option<&str>]) {
    let map = first(&members(regions));
    let homes: Vec<_> = map.shards.iter().map(|placement| placement.home.as_deref()).collect();
    let expected: Vec<_> = expected.iter().copied().cycle().take(8).collect();
    assert_eq!(homes, expected, "{regions:?}");
}

/// Checks that each shard's replicas and leader are in its home region.
fn check_at_home(map: &ShardMap, members: &[Member]) {
    for placement in &map.shards {
        let near = |id: &NodeId| {
            let member = members.iter().find(|member| member.id == *id).unwrap();
            placement.home.as_ref().is_none_or(|home| *home == member.region)
        };
        assert_eq!(placement.replicas.len(), 3, "{placement:?}");
        assert!(placement.replicas.iter().all(near), "{placement:?}");
        assert!(placement.leader.is_some_and(|leader| placement.replicas.contains(&leader)), "{placement:?}");
    }
}

#[test]
fn regions_take_turns() {
    check(&[("us", 3), ("ap", 4), ("eu", 3)], &[Some("ap"), Some("eu"), Some("us")]);
}

#[test]
fn a_region_too_small_for_a_shard_is_no_home() {
    check(&[("eu", 3), ("us", 2), ("ap", 3)], &[Some("ap"), Some("eu")]);
    check(&[("eu", 1), ("us", 1), ("ap", 1)], &[None]);
}

#[test]
fn a_single_region_is_no_home_and_neither_is_one_without_a_name() {
    check(&[("eu", 5)], &[None]);
    check(&[("", 5)], &[None]);
    check(&[("eu", 3), ("", 3)], &[None]);
}

#[test]
fn replicas_and_leaders_are_at_home() {
    let members = members(&[("eu", 3), ("us", 4), ("ap", 5)]);
    let map = first(&members);
    check_at_home(&map, &members);
    let used: BTreeSet<_> = map.loads().into_keys().collect();
    assert_eq!(used.len(), members.len(), "some node holds nothing: {map:?}");
}

#[test]
fn shards_stay_at_home_when_members_come_and_go() {
    let mut members = members(&[("eu", 4), ("us", 3)]);
    let before = first(&members);
    members[0].standing = NodeState::Dead;
    let map = assign(&layout(), &members, &before).unwrap();
    check_at_home(&map, &members);
    // A region that comes later is nobody's home.
    let late = (101..=103).map(|id| Member { id: NodeId(id), region: "ap".into(), ..members[1].clone() });
    members.extend(late.collect::<Vec<_>>());
    let after = assign(&layout(), &members, &map).unwrap();
    assert_eq!(after, map);
}

fn homes_of(map: &ShardMap) -> String {
    map.shards.iter().map(|placement| placement.home.as_deref().unwrap_or("-")).collect()
}

#[test]
fn a_region_gets_shards_when_it_can_hold_one_and_keeps_them_until_its_last_node_is_gone() {
    let next =
        |map: &ShardMap, regions: &[(&str, u64)]| rehome(map, &members(regions), 3).map(|map| homes_of(&map));
    let one = first(&members(&[("a", 3)]));
    assert_eq!(next(&one, &[("a", 3)]), None);
    assert_eq!(next(&one, &[("a", 3), ("b", 2)]), None);
    assert_eq!(next(&one, &[("a", 3), ("b", 3)]).unwrap(), "aaaabbbb");
    let two = first(&members(&[("a", 3), ("b", 3)]));
    assert_eq!(next(&two, &[("a", 3), ("b", 1)]), None);
    assert_eq!(next(&two, &[("a", 3), ("b", 3), ("c", 3)]).unwrap(), "abababcc");
    assert_eq!(next(&two, &[("a", 3)]).unwrap(), "aaaaaaaa");
    assert_eq!(next(&two, &[]), None);
}

#[test]
fn nodes_that_join_elsewhere_take_no_replica_from_a_cluster_in_one_region() {
    let one = first(&members(&[("a", 3)]));
    assert_eq!(assign(&layout(), &members(&[("a", 3), ("b", 2)]), &one).unwrap(), one);
    let small = first(&members(&[("a", 1)]));
    assert_eq!(
        assign(&layout(), &members(&[("a", 1), ("b", 1), ("c", 1)]), &small).unwrap().loads().len(),
        3
    );
}
