//! Decides, on the control leader, when a lost region's refill is reassigned to the others and when it is
//! given back. Nodes show that they are alive by asking the leader to *confirm* their refill leases.
//!
//! A planner lasts for one Raft term. It knows nothing of earlier leaders, so it restarts all its timers.

use std::collections::BTreeMap;

use leasehold_model::planted::shares::{self as planted, Bug};
use leasehold_model::{BootTime, Nanos, NodeId, ShardId};
use leasehold_placement::{NodeState, ShareMap};

use super::{Change, LEASE, Phase};
use crate::Control;

/// A node that has not asked for a confirmation for this long is silent.
const SILENCE: Nanos = Nanos::from_secs(4);
/// A leader that has not planned for longer than this was paused, and has missed requests too.
const PAUSE_MAX: Nanos = Nanos::from_secs(2);
/// After this long every earlier lease has expired, even by a clock that runs 6 % slower.
const LEASES_EXPIRED: Nanos = Nanos(LEASE.0 + LEASE.0 / 15);

/// The control leader's record of renewals and phase changes.
#[derive(Clone, Debug)]
pub struct Planner {
    /// Since when the leader has been answering requests without a pause, and when it last planned.
    serving: (BootTime, BootTime),
    /// Each node's last request, with the version that it had applied.
    requests: BTreeMap<NodeId, (BootTime, u64)>,
    /// Each region's phase, and when this planner first saw it.
    phases: BTreeMap<u8, (Phase, BootTime)>,
}

impl Planner {
    /// For a leader that has applied all earlier terms by `now`.
    #[must_use]
    pub const fn new(now: BootTime) -> Self {
        Self { serving: (now, now), requests: BTreeMap::new(), phases: BTreeMap::new() }
    }

    /// Records a request for a confirmation, from a node that has applied `version` of the refill state. Only
    /// nodes that use refill leases send one.
    pub fn requested(&mut self, node: NodeId, version: u64, now: BootTime) {
        self.requests.insert(node, (now, version));
    }

    /// The change to propose. Call it about once a second, with the state that confirmations are given for.
    pub fn next(&mut self, control: &Control, now: BootTime) -> Option<Change> {
        let (since, planned) = self.serving;
        self.serving = (if now.since(planned) > PAUSE_MAX { now } else { since }, now);
        self.requests.retain(|_, (at, _)| now.since(*at) < SILENCE);
        let refills = control.refills();
        self.phases.retain(|region, (phase, _)| refills.phases.get(region) == Some(phase));
        for (&region, &phase) in &refills.phases {
            self.phases.entry(region).or_insert((phase, now));
        }
        // There is nothing to plan unless the regions have shares with refill leases.
        let map = control.leased_shares()?;
        (0..map.regions()).find_map(|region| {
            let phase = self.next_phase(control, &map, region, now)?;
            Some(Change { version: refills.version, region, phase })
        })
    }

    fn next_phase(&self, control: &Control, map: &ShareMap, region: u8, now: BootTime) -> Option<Phase> {
        let Some(&(phase, since)) = self.phases.get(&region) else {
            return self.uses_leases(control, region).then_some(Phase::Held);
        };
        let has_waited = |bug| now.since(since) >= LEASES_EXPIRED || planted::is(bug);
        let is_up = self.is_up(control, map, region);
        let is_down = !is_up && now.since(self.serving.0) >= SILENCE;
        // The refill is `Held` by its region or `Reassigned` to the others. Between the two, nobody has it
        // until the earlier leases have expired.
        match phase {
            Phase::Held => is_down.then_some(Phase::Expiring),
            Phase::Expiring if is_up => Some(Phase::Held),
            Phase::Expiring => has_waited(Bug::ReassignedEarly).then_some(Phase::Reassigned),
            Phase::Reassigned => is_up.then_some(Phase::Returning),
            Phase::Returning if is_down => Some(Phase::Reassigned),
            Phase::Returning => has_waited(Bug::RestoredEarly).then_some(Phase::Held),
        }
    }

    /// Whether every node of the region has applied the current state. One that has not may refill without a lease.
    fn uses_leases(&self, control: &Control, region: u8) -> bool {
        let name = control.region_name(region);
        let mut nodes = control.nodes().values().filter(|node| Some(&node.region) == name.as_ref());
        nodes.all(|node| {
            node.standing == NodeState::Dead
                || self
                    .requests
                    .get(&node.id)
                    .is_some_and(|&(_, version)| version == control.refills().version)
        })
    }

    /// Whether any shard of the region has a quorum of nodes that are not silent.
    fn is_up(&self, control: &Control, map: &ShareMap, region: u8) -> bool {
        (0..).map(ShardId).zip(&control.map().shards).any(|(shard, placement)| {
            let up = placement.replicas.iter().filter(|node| self.requests.contains_key(node)).count();
            map.region_of(shard) == Some(region) && 2 * up > placement.replicas.len()
        })
    }
}
