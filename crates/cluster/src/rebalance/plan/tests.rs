//! The planner on simulated clusters with lost actions, crashes and dead nodes. `single` tests individual decisions.
//!
//! The *grace* is how long a node may be unreachable before the planner declares it dead.

mod single;
mod world;

use leasehold_consensus::types::GroupId;
use leasehold_model::NodeId;
use leasehold_placement::{MoveBounds, NodeState, rehome};

use crate::inspect::removal::was_removed_on_purpose;
use world::World;

/// Seeds of each random test.
const SEEDS: u64 = if option_env!("LEASEHOLD_NIGHTLY").is_none() { 12 } else { 60 };

fn for_each_seed(run: impl Fn(&mut World)) {
    for seed in 0..SEEDS {
        let (nodes, shards, zones) = (3, 16, 1);
        let mut world = World::new(seed, nodes, shards, zones);
        run(&mut world);
    }
}

#[test]
fn a_new_cluster_has_its_initial_members_and_is_stable() {
    for_each_seed(|world| {
        world.run_until_converged();
        let epoch = world.control.epoch();
        world.run_passes(20);
        assert_eq!(world.control.epoch(), epoch, "seed {}: nothing had to move", world.seed);
    });
}

#[test]
fn three_become_five_become_three_and_end_balanced() {
    for_each_seed(|world| {
        world.run_until_converged();
        world.join(4);
        world.join(5);
        world.run_until_converged();
        world.decommission(1);
        world.run_passes(3);
        world.decommission(2);
        world.run_until_converged();
        world.remove_from_member_list(1);
        world.remove_from_member_list(2);
        world.run_until_converged();
    });
}

#[test]
fn a_decommissioned_node_ends_without_replicas_without_a_vote_and_gone() {
    for_each_seed(|world| {
        world.run_until_converged();
        world.join(4);
        world.run_until_converged();
        world.decommission(2);
        world.run_until_converged();
        assert!(!world.votes_anywhere(2), "seed {}", world.seed);
        assert_eq!(world.standing(2), NodeState::Dead, "seed {}", world.seed);
    });
}

#[test]
fn a_node_that_is_replaced_during_its_decommission_stays_removed() {
    for_each_seed(|world| {
        world.join(4);
        world.run_until_converged();
        world.stop_node(3);
        // The grace ends two passes later, before the replicas have moved.
        world.run_passes(28);
        world.decommission(3);
        world.run_until_converged();
        assert!(was_removed_on_purpose(&world.control, NodeId(3)), "seed {}", world.seed);
    });
}

#[test]
fn a_decommissioned_node_keeps_what_nobody_else_can_take() {
    for_each_seed(|world| {
        world.run_until_converged();
        world.decommission(2);
        world.run_passes(100);
        assert!(world.votes_anywhere(2), "seed {}: three replicas need three nodes", world.seed);
        assert!(world.control.moves().is_empty(), "seed {}", world.seed);
    });
}

#[test]
fn a_dead_nodes_replicas_are_replaced_after_the_grace() {
    for_each_seed(|world| {
        world.join(4);
        world.run_until_converged();
        world.stop_node(3);
        world.run_passes(10);
        assert_ne!(world.standing(3), NodeState::Dead, "seed {}: within the grace", world.seed);
        world.run_until_converged();
        assert_eq!(world.standing(3), NodeState::Dead, "seed {}", world.seed);
        assert!(!world.votes_anywhere(3) && !world.is_control_learner(3), "seed {}", world.seed);
    });
}

#[test]
fn the_replicas_of_a_lost_zone_are_rebuilt_in_the_others() {
    for seed in 0..SEEDS {
        let (nodes, shards, zones) = (6, 16, 3);
        let mut world = World::new(seed, nodes, shards, zones);
        world.run_until_converged();
        world.stop_node(3);
        world.stop_node(6);
        world.run_until_converged();
        assert!(!world.votes_anywhere(3) && !world.votes_anywhere(6), "seed {seed}");
    }
}

#[test]
fn shards_without_a_quorum_do_not_hold_up_the_repair_of_others() {
    for seed in 0..SEEDS {
        let mut world = World::in_regions(seed, 3);
        world.run_passes(200);
        // Node `n` is in region `n % 3`. The control group keeps a quorum.
        let lost = (1..=9).filter(|node| node % 3 != 0).find(|&node| world.is_control_learner(node)).unwrap();
        for node in [3, 6, 9, lost] {
            world.stop_node(node);
        }
        world.join(lost % 3 + 9);
        world.run_passes(300);
        assert!(!world.votes_anywhere(lost), "seed {seed}");
        assert!([3, 6, 9].iter().all(|&node| world.standing(node) == NodeState::Active), "seed {seed}");
        for placement in &world.control.map().shards {
            let region = |node: &NodeId| world.control.nodes()[node].region.clone();
            assert!(
                placement.replicas.iter().all(|node| Some(region(node)) == placement.home),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_lost_region_gives_up_its_control_vote_and_takes_no_replicas() {
    for seed in 0..SEEDS {
        let mut world = World::in_regions(seed, 3);
        world.run_passes(200);
        [3, 6, 9].into_iter().for_each(|node| world.stop_node(node));
        world.decommission(1);
        world.run_passes(400);
        assert!([3, 6, 9].iter().all(|&node| world.is_control_learner(node)), "seed {seed}");
        assert_eq!(world.standing(1), NodeState::Dead, "seed {seed}");
    }
}

#[test]
fn a_node_of_a_home_region_is_replaced_only_within_it() {
    for seed in 0..SEEDS {
        let mut world = World::in_regions(seed, 2);
        world.run_passes(200);
        let placed = world.control.map().clone();
        world.stop_node(1);
        world.run_passes(100);
        for group in 1..=16 {
            world.plan_without_status_of(GroupId(group));
        }
        world.run_passes(100);
        assert_eq!((world.standing(1), world.control.map()), (NodeState::Active, &placed), "seed {seed}");
    }
}

#[test]
fn a_node_that_is_down_for_good_holds_up_no_decommission_in_another_region() {
    for seed in 0..SEEDS {
        let mut world = World::in_regions(seed, 3);
        world.run_passes(200);
        world.stop_node(2);
        world.decommission(1);
        world.run_passes(400);
        assert_eq!(
            (world.standing(1), world.standing(2)),
            (NodeState::Dead, NodeState::Active),
            "seed {seed}"
        );

        // Its region has replicas abroad now, so the next node is replaced from there too.
        world.restart_node(2);
        world.run_passes(200);
        world.stop_node(4);
        world.run_passes(400);
        assert!(!world.votes_anywhere(4), "seed {seed}");
    }
}

#[test]
fn the_shards_of_a_region_that_is_removed_go_straight_to_their_next_homes() {
    for seed in 0..SEEDS {
        let mut world = World::in_regions(seed, 3);
        world.run_passes(200);
        [3, 6, 9].into_iter().for_each(|node| world.decommission(node));
        world.run_passes(600);
        let control = &world.control;
        for placement in rehome(control.map(), &control.members(), 3).unwrap().shards {
            let region = |node: &NodeId| Some(control.nodes()[node].region.clone());
            assert!(placement.replicas.iter().all(|node| region(node) == placement.home), "seed {seed}");
        }
    }
}

#[test]
fn a_node_that_nobody_can_replace_is_waited_for() {
    for_each_seed(|world| {
        world.run_until_converged();
        world.stop_node(3);
        world.run_passes(200);
        assert_ne!(world.standing(3), NodeState::Dead, "seed {}", world.seed);
        world.restart_node(3);
        world.run_until_converged();
    });
}

#[test]
fn the_cluster_converges_after_random_faults() {
    for seed in 0..SEEDS * 3 {
        let (nodes, shards, zones) = (3 + seed % 4, 8, 1 + seed % 3);
        let mut world = World::new(seed, nodes, shards, zones);
        world.lost_actions_percent = 20;
        for _ in 0..300 {
            world.inject_fault();
            world.run_passes(1);
        }
        world.lost_actions_percent = 0;
        world.restart_living_nodes();
        world.run_until_converged();
    }
}

#[test]
fn a_drained_node_keeps_its_replicas_but_is_never_a_preferred_leader() {
    for_each_seed(|world| {
        world.join(4);
        world.run_until_converged();
        let held = world.control.map().clone();
        world.drain(2);
        world.run_passes(50);
        let now = world.control.map();
        let moved = now.shards.iter().zip(&held.shards).filter(|(now, held)| now.replicas != held.replicas);
        assert_eq!(moved.count(), 0, "seed {}: {now:?}", world.seed);
        let led = now.shards.iter().filter(|placement| placement.leader == Some(NodeId(2))).count();
        assert_eq!(led, 0, "seed {}: {now:?}", world.seed);
    });
}

#[test]
fn a_fourth_node_moves_only_its_share() {
    for shards in [16, 64] {
        let mut world = World::new(0, 3, shards, 1);
        world.run_until_converged();
        world.join(4);
        world.run_passes(1_000);
        assert_eq!(world.moves_started, shards * 3 / 4);
        world.run_until_converged();
    }
}

#[test]
fn moves_end_after_a_join_with_five_replicas() {
    for (nodes, zones) in [(5, 1), (5, 2), (5, 3), (6, 3), (7, 4)] {
        let mut world = World::new(0, nodes, 64, zones);
        world.bootstrap_record.cluster.replicas = 5;
        world.run_passes(50);
        world.join(nodes + 1);
        world.run_passes(600);
        let moved = world.moves_started;
        assert!(world.control.moves().is_empty(), "{nodes} nodes in {zones} zones: {moved} moves");
        let share = world.control.map().loads()[&NodeId(nodes + 1)];
        assert!(moved as usize <= share * 3 / 2, "{nodes} nodes in {zones} zones: {moved} moves for {share}");
    }
}

#[test]
fn moves_in_a_lost_region_do_not_hold_up_the_repair_of_others() {
    for seed in 0..SEEDS {
        let mut world = World::in_regions(seed, 3);
        world.bootstrap_record.cluster.shards = 32;
        world.run_passes(200);
        let lost = (1..=9).filter(|node| node % 3 != 0).find(|&node| world.is_control_learner(node)).unwrap();
        world.join(12);
        world.join(15);
        let is_full = |_: &u32| {
            world.run_passes(1);
            world.control.moves().len() == MoveBounds::default().cluster_max
        };
        (0..40).find(is_full).expect("two new nodes take two replicas each at a time");
        for node in [3, 6, 9, 12, 15, lost] {
            world.stop_node(node);
        }
        world.join(lost % 3 + 9);
        world.run_passes(300);
        assert!(!world.votes_anywhere(lost), "seed {seed}: {:?}", world.control.moves());

        world.restart_living_nodes();
        world.run_passes(300);
        assert!(world.control.moves().is_empty(), "seed {seed}");
        assert!(world.votes_anywhere(12) && world.votes_anywhere(15), "seed {seed}");
    }
}

/// Three nodes join, and `leaving` are decommissioned meanwhile.
fn check_zone_spread_during_moves(zones: usize, joining: [u64; 3], leaving: &[u64]) {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, 3, 16, zones as u64);
        world.run_until_converged();
        joining.into_iter().for_each(|node| world.join(node));
        leaving.iter().for_each(|&node| world.decommission(node));
        for _ in 0..300 {
            world.run_passes(1);
            for group in (0..=16).map(GroupId) {
                assert_eq!(world.zones_of(group), zones, "seed {seed}: group {group}");
            }
        }
        world.run_until_converged();
    }
}

#[test]
fn shards_stay_spread_over_zones_while_nodes_join() {
    check_zone_spread_during_moves(3, [6, 8, 10], &[]);
    check_zone_spread_during_moves(2, [4, 5, 6], &[]);
}

#[test]
fn all_groups_stay_spread_over_zones_while_every_node_is_replaced() {
    check_zone_spread_during_moves(3, [6, 8, 10], &[1, 2, 3]);
    check_zone_spread_during_moves(2, [4, 5, 6], &[1, 2, 3]);
}

#[test]
fn the_control_voters_of_one_region_are_spread_over_its_zones() {
    // Each region has two nodes in one zone, and a third in another.
    for third in 0..3 {
        let mut world = World::in_regions(0, 2);
        for node in &mut world.bootstrap_record.founders {
            node.zone = if node.id.0 % 3 == third { "b" } else { "a" }.into();
        }
        world.run_passes(200);
        for _ in 0..50 {
            world.run_passes(1);
            assert_eq!(world.zones_of(GroupId::CONTROL), 3, "nodes {third} modulo 3 in their own zone");
        }
    }
}

#[test]
fn a_partly_added_region_does_not_replace_a_node_of_the_first() {
    for_each_seed(|world| {
        world.run_until_converged();
        // Too few for a home.
        world.join_region(4, 1);
        world.join_region(5, 1);
        world.run_passes(50);
        world.stop_node(1);
        world.run_passes(200);
        assert_eq!((world.standing(1), world.moves_started), (NodeState::Active, 0), "seed {}", world.seed);

        world.join(6);
        world.run_passes(300);
        assert!(world.control.map().loads().into_keys().eq([2, 3, 6].map(NodeId)), "seed {}", world.seed);
    });
}
