//! The planner: a reconciliation loop on the control group's leader, which moves replicas and replaces dead nodes.
//!
//! Invariant: its actions are a pure function (`decide`) of the control state, the group leaders' status, node liveness and
//! the target map. The target can be computed again, so the planner can stop anywhere and the next leader continues.

mod decide;
mod members;
mod memory;
mod moves;
mod target;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control, Reply};
use leasehold_model::NodeId;
use leasehold_wire::peer::{Change, ChangeReply, ChangeRequest, StatusRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::context::Context;
use crate::inspect::status;
use crate::rebalance::change;

use decide::decide;
use memory::StateBetweenPasses;
use view::{Action, Liveness, PlannerInput};

/// The time between two passes, while nothing changes sooner.
const PASS_EVERY: Duration = Duration::from_millis(500);
/// A node that takes longer to report its replicas is left out of the pass.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The control group answers within this, or the next pass tries again.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Plans while this node leads the control group. Runs for ever.
pub(crate) async fn run(context: Arc<Context>) {
    let mut control = context.control.clone();
    let mut memory = StateBetweenPasses::default();
    loop {
        tokio::select! {
            () = sleep(PASS_EVERY) => {}
            changed = control.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
        let control = Arc::clone(&control.borrow_and_update());
        if context.runner.is_leader(GroupId::CONTROL) {
            pass(&context, &control, &mut memory).await;
        } else {
            memory = StateBetweenPasses::default();
        }
    }
}

async fn pass(context: &Arc<Context>, control: &Arc<Control>, memory: &mut StateBetweenPasses) {
    let now = Instant::now();
    let liveness = memory.observe(context, control, now);
    let due = memory.poll_is_due(context, control, &liveness, now);
    memory.control = Some(Arc::clone(control));
    if !due {
        return;
    }
    memory.polled_at = Some(now);
    let request = StatusRequest { groups: Vec::new(), hash: false };
    let nodes = liveness.iter().filter(|(_, liveness)| liveness.connected).map(|(node, _)| *node).collect();
    let statuses = status::ask_all(context, nodes, &request, STATUS_TIMEOUT).await;
    let groups = status::leader_views(&statuses);
    // Only active nodes with a weight above 0 may lead.
    let may_lead: BTreeSet<NodeId> =
        control.members().iter().filter(|member| member.may_lead()).map(|member| member.id).collect();
    let known = memory.may_lead.get_or_insert_with(|| may_lead.clone());
    let view = PlannerInput {
        control,
        me: context.node,
        groups: &groups,
        liveness: &liveness,
        bootstrap_record: context.bootstrap_record.as_ref(),
        rules: &context.rules,
        replace_after: context.replace_after,
        leader_candidates_changed: *known != may_lead,
    };
    let balances_leaders = view.half_connected();
    let actions = decide(&view, &mut memory.target);
    memory.had_actions = !actions.is_empty();
    if execute(context, actions).await && balances_leaders {
        memory.may_lead = Some(may_lead);
    }
}

/// Runs commands in order, and changes of different groups concurrently. Returns whether all commands were answered.
async fn execute(context: &Arc<Context>, actions: Vec<Action>) -> bool {
    let mut by_group: BTreeMap<GroupId, Vec<(NodeId, Change)>> = BTreeMap::new();
    let mut answered = true;
    for action in actions {
        match action {
            Action::Propose(command) => answered &= propose(context, command).await,
            Action::RequestChange { group, leader, change } => {
                by_group.entry(group).or_default().push((leader, change));
            }
        }
    }
    let mut calls = JoinSet::new();
    for (group, changes) in by_group {
        let context = Arc::clone(context);
        calls.spawn(async move {
            for (leader, change) in changes {
                request_change(&context, group, leader, change).await;
            }
        });
    }
    calls.join_all().await;
    answered
}

async fn propose(context: &Context, command: Command) -> bool {
    log_command(&command);
    match (context.submit_command)(command, Instant::now() + COMMAND_TIMEOUT).await {
        Ok(Reply::Refused(refusal)) => {
            tracing::debug!(%refusal, "the control group refused a step of the planner");
            true
        }
        Ok(Reply::Done | Reply::Rules(_) | Reply::Map(_)) => true,
        Err(error) => {
            tracing::debug!(%error, "the control group didn't answer the planner");
            false
        }
    }
}

async fn request_change(context: &Context, group: GroupId, leader: NodeId, change: Change) {
    let request = ChangeRequest { group: group.0, change };
    match change::send_to_leader(context, leader, &request).await {
        ChangeReply::Done => tracing::debug!(group = group.0, change = ?request.change, "a group changed"),
        reply @ (ChangeReply::NotLeader { .. } | ChangeReply::Refused(_) | ChangeReply::Unknown) => {
            tracing::debug!(group = group.0, change = ?request.change, ?reply, "a group didn't change");
        }
    }
}

fn log_command(command: &Command) {
    match command {
        Command::Create { cluster, nodes, .. } => {
            tracing::info!(cluster = %cluster.id, nodes = nodes.len(), "creating the cluster");
        }
        Command::SetStanding { node, by, .. } if &**by == crate::inspect::removal::DECOMMISSION_AUTHOR => {
            tracing::info!(%node, "decommission finished");
        }
        Command::SetStanding { node, standing, .. } => {
            tracing::warn!(%node, ?standing, "a node has been silent for too long and is replaced");
        }
        Command::Moving { shard, moving } => {
            tracing::info!(%shard, to = ?moving.to, from = ?moving.from, phase = ?moving.phase, "moving a replica");
        }
        Command::Moved { shard } => tracing::info!(%shard, "the move is over"),
        Command::SetMap { map } => tracing::info!(epoch = %map.epoch, "the shard map changes"),
        // Most of these come from operators and joining nodes: to revive a dead node (`Reinstate`), drop one
        // from the member list (`Forget`) or give up a lost region (`Retire`).
        Command::Register(_)
        | Command::Reinstate(_)
        | Command::Forget { .. }
        | Command::Retire { .. }
        | Command::Rules(_)
        | Command::RaiseLevel { .. } => {}
    }
}

#[cfg(test)]
mod tests;
