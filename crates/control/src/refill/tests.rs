//! When a lost region's *refill*, its part of a global limit's rate, is reassigned to the other regions.
//!
//! Each node renews its refill lease by requesting a *confirmation* from the control leader, whose `Planner`
//! notices silent regions. A region without a lease refills at the *floor*, 20 % of its normal rate.

use leasehold_model::{BootTime, Epoch, NodeId};
use leasehold_placement::{NodeState, Placement, ShardMap};

use super::*;
use crate::{Cluster, ClusterId, Command, NodeRecord};

const NAMES: [&str; 4] = ["ap", "eu", "sa", "us"];

/// Three nodes in each region, numbered from 0.
struct World {
    control: Control,
    planner: Planner,
    now: BootTime,
}

fn map(regions: u64, epoch: u64) -> ShardMap {
    let placement = |shard: u64| Placement {
        home: Some(NAMES[usize::try_from(shard % regions).unwrap()].into()),
        replicas: (0..3).map(|n| NodeId(shard % regions * 3 + n)).collect(),
        leader: None,
    };
    ShardMap { epoch: Epoch(epoch), shards: (0..4).map(placement).collect() }
}

impl World {
    fn new(regions: u64, level: u32) -> Self {
        let node = |id: u64| NodeRecord {
            id: NodeId(id),
            name: format!("n{id}").into(),
            peer_address: "".into(),
            gossip_address: "".into(),
            client_address: "".into(),
            zone: "z".into(),
            region: NAMES[usize::try_from(id / 3).unwrap()].into(),
            weight: 100,
            standing: NodeState::Active,
            levels: FeatureLevels { min: 1, max: level },
        };
        let cluster = Cluster { id: ClusterId(7), secret: [1; 16], shards: 4, replicas: 3 };
        let mut control = Control::new();
        let create =
            Command::Create { cluster, nodes: (0..regions * 3).map(node).collect(), map: map(regions, 1) };
        control.apply(create, Stamp(1));
        Self { control, planner: Planner::new(BootTime(0)), now: BootTime(0) }
    }

    /// Lets time pass while the `silent` nodes send nothing, and returns each region's refill rate in percent of normal.
    fn run(&mut self, seconds: u64, silent: &[u64]) -> Vec<u16> {
        for _ in 0..seconds {
            self.now = BootTime(self.now.0 + RENEW_INTERVAL.0);
            for &node in self.control.nodes().keys().filter(|node| !silent.contains(&node.0)) {
                self.planner.requested(node, self.control.refills().version, self.now);
            }
            if let Some(change) = self.planner.next(&self.control, self.now) {
                assert!(self.control.change_refill(change, Stamp(1)));
                assert!(!self.control.change_refill(change, Stamp(1)), "a repeated change is ignored");
            }
        }
        let regions = self.control.share_map().unwrap().regions();
        let grant = |region: u8| self.control.refill_grant(ShardId(region.into()), Nanos::ZERO);
        (0..regions).filter_map(|region| Some(grant(region)?.rate.percent())).collect()
    }
}

fn world_with_leases(regions: u64) -> World {
    let mut world = World::new(regions, FeatureLevels::REPLICATED_USAGE - 1);
    world.run(10, &[]);
    world
}

#[test]
fn a_refill_changes_hands_only_after_the_leases_have_expired() {
    let mut world = world_with_leases(3);
    assert_eq!(world.run(3, &[0, 1, 2]), [100, 100, 100]);
    assert_eq!(world.run(16, &[0, 1, 2]), [20, 100, 100]);
    assert_eq!(world.run(2, &[0, 1, 2]), [20, 140, 140]);
    assert_eq!(world.run(16, &[]), [20, 100, 100]);
    assert_eq!(world.run(2, &[]), [100, 100, 100]);
    let audit: Vec<_> = world.control.audit().skip(4).map(|entry| &*entry.what).collect();
    assert_eq!(
        audit,
        ["refill of region ap reassigned to the other regions", "refill of region ap restored"]
    );
}

#[test]
fn a_region_is_lost_when_its_shards_have_no_quorum() {
    assert_eq!(world_with_leases(3).run(60, &[0, 3, 6]), [100, 100, 100]);
    assert_eq!(world_with_leases(3).run(60, &[3, 4]), [140, 20, 140]);
    assert_eq!(world_with_leases(4).run(60, &[0, 1, 9, 10]), [20, 180, 180, 20]);
}

#[test]
fn a_short_outage_costs_no_wait() {
    let mut world = world_with_leases(3);
    assert_eq!(world.run(10, &[0, 1, 2]), [20, 100, 100]);
    assert_eq!(world.run(1, &[]), [100, 100, 100]);
}

#[test]
fn a_pause_of_the_leader_is_not_a_regions_silence() {
    let mut world = world_with_leases(3);
    world.now = BootTime(world.now.0 + Nanos::from_secs(5).0);
    assert_eq!(world.run(2, &[3, 4, 5, 6, 7, 8]), [100, 100, 100]);
}

#[test]
fn a_new_leader_waits_anew() {
    let mut world = world_with_leases(3);
    world.run(18, &[0, 1, 2]);
    world.planner = Planner::new(world.now);
    assert_eq!(world.run(16, &[0, 1, 2]), [20, 100, 100]);
    assert_eq!(world.run(1, &[0, 1, 2]), [20, 140, 140]);
}

#[test]
fn a_region_keeps_its_refill_until_all_its_nodes_have_used_leases() {
    let mut world = World::new(3, FeatureLevels::REPLICATED_USAGE - 1);
    world.run(10, &[0]);
    assert_eq!(world.run(60, &[0, 1, 2]), [100, 100, 100]);
}

#[test]
fn nothing_is_leased_in_two_regions_or_below_the_level() {
    assert!(world_with_leases(2).run(60, &[0, 1, 2]).is_empty());
    let mut older = World::new(3, FeatureLevels::REFILL_LEASES - 1);
    assert!(older.run(60, &[]).is_empty());
    older.control.apply(Command::SetMap { map: map(2, 2) }, Stamp(1));
    assert_eq!(*older.control.refills(), Refills::default());
}

#[test]
fn new_homes_start_with_normal_rates() {
    let mut world = world_with_leases(4);
    assert_eq!(world.run(30, &[9, 10, 11]), [126, 126, 126, 20]);
    world.control.apply(Command::SetMap { map: map(3, 2) }, Stamp(1));
    assert_eq!(world.run(0, &[]), [100, 100, 100]);
}

#[test]
fn an_old_confirmation_grants_the_floor() {
    let grant =
        |seconds| world_with_leases(3).control.refill_grant(ShardId(0), Nanos::from_secs(seconds)).unwrap();
    assert_eq!(grant(14), Grant { regions: 3, rate: RefillRate::NORMAL, lasts: Nanos::from_secs(1) });
    assert_eq!(grant(15).rate, RefillRate::FLOOR);
}
