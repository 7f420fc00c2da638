//! The control group of a regional-share scenario: the production state and refill planner, and each region's
//! copy of that state. The planner gives the refill rate of a region that stops renewing its lease to the others.

use leasehold_control::refill::Planner;
use leasehold_control::{Cluster, ClusterId, Command, Control, NodeRecord};
use leasehold_model::{BootTime, Nanos, NodeId, ShardId, Stamp};
use leasehold_placement::{NodeState, Placement, ShardMap};
use leasehold_shard::RefillLease;

/// Region `n` has node `n` and shard `n`.
pub(super) struct ControlGroup {
    leader: Control,
    planner: Planner,
    /// Each node's applied state, and when it sent its last renewal request that the leader answered.
    nodes: Vec<(Control, u64)>,
}

impl ControlGroup {
    pub(super) fn new(regions: u8, now_ns: u64) -> Self {
        let name = |region: u32| format!("{region:03}");
        let node = |region: u32| NodeRecord {
            id: NodeId(region.into()),
            name: name(region).into(),
            peer_address: "".into(),
            gossip_address: "".into(),
            client_address: "".into(),
            zone: "".into(),
            region: name(region).into(),
            weight: 100,
            standing: NodeState::Active,
            levels: crate::shares::FEATURE_LEVELS_WITH_SHARES,
        };
        let (regions, shards) = (u32::from(regions), u32::from(regions).next_power_of_two());
        let placement = |shard: u32| Placement {
            home: Some(name(shard % regions).into()),
            replicas: vec![NodeId((shard % regions).into())],
            leader: None,
        };
        let mut leader = Control::new();
        let create = Command::Create {
            cluster: Cluster { id: ClusterId(1), secret: [0; 16], shards, replicas: 1 },
            nodes: (0..regions).map(node).collect(),
            map: ShardMap { shards: (0..shards).map(placement).collect(), ..ShardMap::default() },
        };
        leader.apply(create, Stamp(now_ns));
        let nodes = (0..regions).map(|_| (leader.clone(), now_ns)).collect();
        Self { leader, planner: Planner::new(BootTime(now_ns)), nodes }
    }

    /// Delivers a region's request to renew its refill lease. The reply and the log entries may be lost.
    pub(super) fn renew_refill_lease(&mut self, region: usize, now_ns: u64, is_answered: bool) {
        let (applied, requested_ns) = &mut self.nodes[region];
        self.planner.requested(NodeId(region as u64), applied.refills().version, BootTime(now_ns));
        if is_answered {
            *requested_ns = now_ns;
            if applied.refills() != self.leader.refills() {
                applied.clone_from(&self.leader);
            }
        }
    }

    pub(super) fn plan_refill_change(&mut self, now_ns: u64) {
        if let Some(change) = self.planner.next(&self.leader, BootTime(now_ns)) {
            self.leader.change_refill(change, Stamp(now_ns));
        }
    }

    pub(super) fn elect_new_leader(&mut self, now_ns: u64) {
        self.planner = Planner::new(BootTime(now_ns));
    }

    /// The refill lease for a region's entry with timestamp `at`.
    pub(super) fn refill_lease(&self, region: usize, now_ns: u64, at: Stamp) -> Option<RefillLease> {
        let (applied, requested_ns) = &self.nodes[region];
        let grant =
            applied.refill_grant(ShardId(u32::try_from(region).ok()?), Nanos(now_ns - requested_ns))?;
        Some(RefillLease { regions: grant.regions, rate: grant.rate, until: at.after(grant.lasts) })
    }
}
