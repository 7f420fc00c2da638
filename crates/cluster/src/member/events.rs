//! Events for leader changes in the local groups, and for peer connections.
//!
//! Invariant: events reflect only this node's view. Time without a leader is measured from when this node lost the leader
//! or its connection, so an earlier stall of that leader is not included.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_consensus::runner::LeadershipEvent;
use leasehold_consensus::transport::PeerEvent;
use leasehold_consensus::types::GroupId;
use leasehold_model::{BootTime, Nanos, NodeId, ShardId};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use super::Inner;

/// A subscriber that lags by more events than this loses the oldest.
const BUFFERED_MAX: usize = 4_096;

/// A change of leadership or connectivity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// A group's leader changed.
    Led(LeaderChange),
    /// A peer connected.
    Reached(NodeId),
    /// A peer disconnected.
    Lost(NodeId),
}

/// A change of a group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderChange {
    /// The shard; `None`: the control group.
    pub shard: Option<ShardId>,
    /// The previous leader.
    pub before: NodeId,
    /// The new leader.
    pub now: NodeId,
    /// How long this node saw no leader. It is close to zero after a leadership transfer.
    pub leaderless: Nanos,
}

/// Broadcasts events and counts leader changes.
#[derive(Debug)]
pub(super) struct Events {
    leader_changes: AtomicU64,
    sender: broadcast::Sender<ClusterEvent>,
}

impl Default for Events {
    fn default() -> Self {
        Self { leader_changes: AtomicU64::new(0), sender: broadcast::Sender::new(BUFFERED_MAX) }
    }
}

impl Events {
    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<ClusterEvent> {
        self.sender.subscribe()
    }

    fn publish(&self, event: ClusterEvent) {
        if matches!(event, ClusterEvent::Led(_)) {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        // There may be no subscriber.
        let _ = self.sender.send(event);
    }
}

/// Watches until the runner or the transport ends.
pub(super) async fn watch(
    inner: &Inner,
    mut leaders: broadcast::Receiver<LeadershipEvent>,
    mut peers: broadcast::Receiver<PeerEvent>,
) {
    let mut detector = ChangeDetector::default();
    for (node, _) in inner.transport.peers().into_iter().filter(|(_, up)| *up) {
        detector
            .observe_connection(node, true, inner.clock.boot())
            .into_iter()
            .for_each(|event| inner.events.publish(event));
    }
    loop {
        let event = tokio::select! {
            event = leaders.recv() => match event {
                Ok(LeadershipEvent { group, now }) => detector.observe_leader(group, now.leader, inner.clock.boot()),
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed) => return,
            },
            event = peers.recv() => match event {
                Ok(PeerEvent::Up(node)) => detector.observe_connection(node, true, inner.clock.boot()),
                // The peer is still reachable if only its inbound connection broke.
                Ok(PeerEvent::Down(node)) => {
                    let up = inner.transport.peers().contains(&(node, true));
                    detector.observe_connection(node, up, inner.clock.boot())
                }
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed) => return,
            },
        };
        event.into_iter().for_each(|event| inner.events.publish(event));
    }
}

/// Derives events from successive observations.
#[derive(Debug, Default)]
struct ChangeDetector {
    groups: BTreeMap<GroupId, LastLeader>,
    connected: BTreeSet<NodeId>,
    /// When each disconnected peer was lost.
    lost_at: BTreeMap<NodeId, BootTime>,
}

#[derive(Clone, Copy, Debug)]
struct LastLeader {
    node: NodeId,
    leaderless_since: Option<BootTime>,
}

impl ChangeDetector {
    fn observe_leader(
        &mut self,
        group: GroupId,
        leader: Option<NodeId>,
        at: BootTime,
    ) -> Option<ClusterEvent> {
        let Some(now) = leader else {
            if let Some(led) = self.groups.get_mut(&group) {
                led.leaderless_since.get_or_insert(at);
            }
            return None;
        };
        let before = self.groups.insert(group, LastLeader { node: now, leaderless_since: None })?;
        if before.node == now {
            return None;
        }
        let lost = [before.leaderless_since, self.lost_at.get(&before.node).copied()];
        let since = lost.into_iter().flatten().min().unwrap_or(at);
        let leaderless = at.since(since);
        Some(ClusterEvent::Led(LeaderChange { shard: group.shard(), before: before.node, now, leaderless }))
    }

    fn observe_connection(&mut self, node: NodeId, up: bool, at: BootTime) -> Option<ClusterEvent> {
        if up {
            self.lost_at.remove(&node);
            self.connected.insert(node).then_some(ClusterEvent::Reached(node))
        } else {
            self.connected.remove(&node).then(|| {
                self.lost_at.insert(node, at);
                ClusterEvent::Lost(node)
            })
        }
    }
}

#[cfg(test)]
mod tests;
