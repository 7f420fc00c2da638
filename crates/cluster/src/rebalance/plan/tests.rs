//! The planner on simulated clusters with lost actions, crashes and dead nodes. `single` tests individual decisions.
//!
//! The *grace* is how long a node may be unreachable before the planner declares it dead.

mod single;
mod world;

use leasehold_model::NodeId;
use leasehold_placement::NodeState;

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
