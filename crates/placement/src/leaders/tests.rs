//! Leaders chosen by an operator. `prefer_leader` sets one shard's preferred leader, and `prefer_leaders`
//! rebalances all.

use proptest::prelude::*;

use super::*;
use crate::{Layout, NodeState, Shards, assign};

fn cluster(nodes: u64) -> Vec<Member> {
    let member = |id| Member {
        id: NodeId(id),
        weight: 100,
        zone: format!("z{}", id % 3).into(),
        region: "here".into(),
        standing: NodeState::Active,
    };
    (1..=nodes).map(member).collect()
}

fn initial_map(shards: u32, members: &[Member]) -> ShardMap {
    let layout = Layout { shards: Shards::new(shards).expect("a power of two"), replicas: 3 };
    assign(&layout, members, &ShardMap::default()).expect("members")
}

/// Fewest and most shards that a node leads.
fn fewest_and_most_led(map: &ShardMap, members: &[Member]) -> (usize, usize) {
    let led = |id| map.shards.iter().filter(|placement| placement.leader == Some(id)).count();
    let led: Vec<usize> = members.iter().map(|member| led(member.id)).collect();
    (led.iter().copied().min().unwrap_or_default(), led.iter().copied().max().unwrap_or_default())
}

proptest! {
    #[test]
    fn a_leader_that_was_chosen_stays_when_leaders_are_spread_anew(
        nodes in 3_u64..12,
        shards in 4_u32..8,
        choices in proptest::collection::vec((any::<proptest::sample::Index>(), 0_usize..3), 1..20),
    ) {
        let members = cluster(nodes);
        let mut map = initial_map(1 << shards, &members);
        for (shard, replica) in choices {
            let index = shard.index(map.shards.len());
            let to = map.shards[index].replicas[replica];
            let before = map.clone();
            prop_assert!(prefer_leader(&mut map, &members, ShardId(u32::try_from(index).unwrap()), to));
            prop_assert_eq!(map.shards[index].leader, Some(to));
            let changed = map.shards.iter().zip(&before.shards).filter(|(is, was)| is.leader != was.leader).count();
            // To restore the balance, each node passes at most one leadership on to another.
            prop_assert!(changed as u64 <= nodes + 1, "{} leaders changed for one", changed);
            let (least, most) = fewest_and_most_led(&map, &members);
            prop_assert!(most - least <= 2, "{} to {} led by a node", least, most);
            let mut again = map.clone();
            prefer_leaders(&mut again, &members);
            prop_assert_eq!(&again, &map);
        }
    }
}

#[test]
fn leaders_that_are_moved_one_after_the_other_all_stay() {
    let members = cluster(3);
    let mut map = initial_map(8, &members);
    let to = members[0].id;
    for shard in 0..3 {
        assert!(prefer_leader(&mut map, &members, ShardId(shard), to));
    }
    assert!(map.shards[..3].iter().all(|placement| placement.leader == Some(to)), "{map:?}");
    assert_eq!(fewest_and_most_led(&map, &members), (2, 3));
}

#[test]
fn a_node_that_may_not_lead_or_has_no_replica_is_refused_and_nothing_changes() {
    let mut members = cluster(3);
    let mut map = initial_map(8, &members);
    let before = map.clone();
    members[1].standing = NodeState::Draining;
    assert!(!prefer_leader(&mut map, &members, ShardId(0), members[1].id));
    assert!(!prefer_leader(&mut map, &members, ShardId(0), NodeId(77)));
    assert!(!prefer_leader(&mut map, &members, ShardId(8), members[0].id));
    assert_eq!(map, before);
}

/// Nodes 1 to 3 are in one region, and 4 to 9 in another.
fn unequal_regions() -> (Vec<Member>, ShardMap) {
    let mut members = cluster(9);
    members[3..].iter_mut().for_each(|member| member.region = "far".into());
    let layout = Layout { shards: Shards::new(64).expect("a power of two"), replicas: 3 };
    let map = crate::first_map(&layout, &members).expect("members");
    (members, map)
}

#[test]
fn a_node_of_the_larger_region_leads_its_share_again_after_a_drain() {
    let (mut members, mut map) = unequal_regions();
    for node in 3..9 {
        for standing in [NodeState::Draining, NodeState::Active] {
            members[node].standing = standing;
            prefer_leaders(&mut map, &members);
        }
        assert_eq!(fewest_and_most_led(&map, &members[3..]), (5, 6));
    }
}

#[test]
fn a_drain_changes_no_leader_in_another_region() {
    let (mut members, before) = unequal_regions();
    let mut map = before.clone();
    members[3].standing = NodeState::Draining;
    prefer_leaders(&mut map, &members);
    let changed = map.shards.iter().zip(&before.shards).filter(|(is, was)| is.leader != was.leader);
    assert_eq!(changed.filter(|(is, _)| is.home.as_deref() == Some("here")).count(), 0);
}
