//! The planner's state between passes: when each node was last alive, whether to poll the replicas, and the target map.
//!
//! Invariant: this state can be lost safely. The planner then polls again, restarts its timers and computes a new target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_control::Control;
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use tokio::time::Instant;

use super::Liveness;
use super::target::Target;
use crate::context::Context;

/// How often an idle planner polls the replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Reset when this node stops leading the control group.
#[derive(Debug, Default)]
pub(super) struct StateBetweenPasses {
    /// When each node was last connected or alive in gossip. Starts at the first pass that sees the node.
    last_alive: BTreeMap<NodeId, Instant>,
    /// The nodes that were connected in the last pass.
    connected: BTreeSet<NodeId>,
    /// The nodes that were allowed to lead when leaders were last balanced.
    pub(super) may_lead: Option<BTreeSet<NodeId>>,
    /// When the replicas were last polled.
    pub(super) polled_at: Option<Instant>,
    /// The control state of the last pass.
    pub(super) control: Option<Arc<Control>>,
    /// Whether the last pass produced actions.
    pub(super) had_actions: bool,
    pub(super) target: Target,
}

impl StateBetweenPasses {
    /// Updates and returns the liveness of every registered node.
    pub(super) fn observe(
        &mut self,
        context: &Context,
        control: &Control,
        now: Instant,
    ) -> BTreeMap<NodeId, Liveness> {
        let peers: BTreeMap<NodeId, bool> = context.transport.peers().into_iter().collect();
        let members = (context.gossip_members)();
        self.last_alive.retain(|node, _| control.nodes().contains_key(node));
        let observe = |node: &NodeId| {
            let connected = *node == context.node || peers.get(node) == Some(&true);
            let live = members.get(*node).is_some_and(leasehold_gossip::Member::is_live);
            let last_alive = self.last_alive.entry(*node).or_insert(now);
            if connected || live {
                *last_alive = now;
            }
            (*node, Liveness { connected, silent: now.saturating_duration_since(*last_alive) })
        };
        control.nodes().keys().map(observe).collect()
    }

    /// The replicas are polled in every pass while anything changes, and otherwise periodically.
    pub(super) fn poll_is_due(
        &mut self,
        context: &Context,
        control: &Arc<Control>,
        liveness: &BTreeMap<NodeId, Liveness>,
        now: Instant,
    ) -> bool {
        let connected =
            liveness.iter().filter(|(_, liveness)| liveness.connected).map(|(node, _)| *node).collect();
        let connections_changed = std::mem::replace(&mut self.connected, connected) != self.connected;
        let changed = self.control.as_ref().is_none_or(|known| !Arc::ptr_eq(known, control));
        let is_alive = |node: &NodeId| {
            control.nodes().get(node).is_some_and(|record| record.standing != NodeState::Dead)
        };
        let silent = liveness
            .iter()
            .any(|(node, liveness)| liveness.silent >= context.replace_after && is_alive(node));
        let waited = self.polled_at.is_none_or(|at| now.saturating_duration_since(at) >= POLL_INTERVAL);
        self.had_actions || connections_changed || changed || silent || waited || !control.moves().is_empty()
    }
}
