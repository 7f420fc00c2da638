//! Carries out a drain of this node: it gives up all leaderships until it is activated or restarted.
//!
//! Invariant: a drain ends only by an operator's command or at the node's next start.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control};
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use tokio::time::{Instant, sleep};

use super::services::HAND_OVER_TIMEOUT;
use super::{Inner, Services};

/// How often a starting node checks whether it has caught up with the control group.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a drained node tries to hand over what it still leads.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long the control group may take to end a drain.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until the node stops.
pub(super) async fn watch(inner: Arc<Inner>) {
    let Some(services) = inner.services.get() else { return };
    end_earlier_drain(&inner, services).await;
    let mut control = inner.control.subscribe();
    loop {
        let standing = control.borrow_and_update().nodes().get(&inner.data.node()).map(|node| node.standing);
        let drained = standing == Some(NodeState::Draining);
        if inner.drained.swap(drained, Ordering::SeqCst) != drained {
            let state =
                if drained { "drained: it isn't ready and gives up its shards" } else { "no longer drained" };
            tracing::info!("this node is {state}");
        }
        // Its peers no longer send checks to a dead node.
        if (drained || standing == Some(NodeState::Dead)) && leads_any(services) {
            services.coordinator.step_down(HAND_OVER_TIMEOUT).await;
        }
        tokio::select! {
            changed = control.changed() => if changed.is_err() { return },
            // A follower may have become able to take over.
            () = sleep(RETRY_INTERVAL), if drained => {}
        }
    }
}

fn leads_any(services: &Services) -> bool {
    services.runner.groups().into_iter().any(|group| services.runner.is_leader(group))
}

fn is_draining(control: &Control, node: NodeId) -> bool {
    control.nodes().get(&node).is_some_and(|record| record.standing == NodeState::Draining)
}

/// Holds readiness back while a drain from before the start is in force, so that none is ended that comes later. `control`
/// must have caught up with its leader.
pub(super) fn check_earlier_drain(inner: &Inner, control: &Control) -> Result<(), String> {
    if is_draining(control, inner.data.node()) && !inner.readiness.has_earlier_drain_ended() {
        return Err("this node is ending its drain from before the start".to_owned());
    }
    inner.readiness.set_earlier_drain_ended();
    Ok(())
}

/// A drain prepares for a stop, so a restart ends it.
async fn end_earlier_drain(inner: &Inner, services: &Services) {
    caught_up(inner, services).await;
    let node = inner.data.node();
    while is_draining(&inner.control.borrow(), node) && !inner.readiness.has_earlier_drain_ended() {
        let by = "the node: it was restarted".into();
        let activate = Command::SetStanding { node, standing: NodeState::Active, by };
        match services.router.command(activate, Instant::now() + COMMAND_TIMEOUT).await {
            Ok(_) => break,
            Err(error) => tracing::debug!(%error, "could not end the drain from before the restart"),
        }
        sleep(POLL_INTERVAL).await;
    }
    inner.readiness.set_earlier_drain_ended();
}

/// Waits until this node knows of any drain from before its start: it has applied what the control group had committed at
/// first contact.
async fn caught_up(inner: &Inner, services: &Services) {
    while !inner.readiness.has_earlier_drain_ended() {
        let status = services.runner.status(GroupId::CONTROL).await;
        let applied = status.as_ref().and_then(|status| status.applied);
        let committed = match &status {
            Some(status) if status.serving => status.committed,
            Some(_) | None => inner.readiness.first_commit_index(),
        };
        if committed.is_some() && applied >= committed {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
