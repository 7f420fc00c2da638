//! The planner: on the leader of the control group, from how things are to how they should be.
//!
//! Invariant: what is done follows from the control state, what the groups' leaders say and who is heard (`decide`, pure);
//! no step depends on one that an earlier pass took. So a planner may stop between any two steps, and the next leader of
//! the control group goes on from what it finds.

mod decide;
mod members;
mod memory;
mod moves;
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
use memory::Memory;
use view::{Action, Seen, View};

/// The time between two passes, while nothing changes sooner.
const PASS_EVERY: Duration = Duration::from_millis(500);
/// A node that doesn't say within this how its replicas stand isn't counted on in this pass.
const LOOK_WITHIN: Duration = Duration::from_millis(500);
/// The control group answers within this, or the next pass tries again.
const COMMAND_WITHIN: Duration = Duration::from_secs(3);

/// Plans while this node leads the control group. Runs for ever.
pub(crate) async fn run(context: Arc<Context>) {
    let mut control = context.control.clone();
    let mut memory = Memory::default();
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
            memory = Memory::default();
        }
    }
}

async fn pass(context: &Arc<Context>, control: &Arc<Control>, memory: &mut Memory) {
    let now = Instant::now();
    let seen = memory.see(context, control, now);
    let due = memory.look_is_due(context, control, &seen, now);
    memory.control = Some(Arc::clone(control));
    if !due {
        return;
    }
    memory.looked = Some(now);
    let request = StatusRequest { groups: Vec::new(), hash: false };
    let nodes = seen.iter().filter(|(_, seen)| seen.connected).map(|(node, _)| *node).collect();
    let statuses = status::ask_all(context, nodes, &request, LOOK_WITHIN).await;
    let groups = status::of_leaders(&statuses);
    let may_lead: BTreeSet<NodeId> =
        control.members().iter().filter(|member| member.may_lead()).map(|member| member.id).collect();
    let known = memory.may_lead.get_or_insert_with(|| may_lead.clone());
    let view = View {
        control,
        me: context.node,
        groups: &groups,
        seen: &seen,
        founding: context.founding.as_ref(),
        rules: &context.rules,
        replace_after: context.replace_after,
        leaders_stale: *known != may_lead,
    };
    let all_led = view.all_led();
    let actions = decide(&view);
    memory.busy = !actions.is_empty();
    if carry_out(context, actions).await && all_led {
        memory.may_lead = Some(may_lead);
    }
}

/// Commands one after the other, changes of different groups at once; whether all commands were answered.
async fn carry_out(context: &Arc<Context>, actions: Vec<Action>) -> bool {
    let mut asks: BTreeMap<GroupId, Vec<(NodeId, Change)>> = BTreeMap::new();
    let mut answered = true;
    for action in actions {
        match action {
            Action::Propose(command) => answered &= propose(context, command).await,
            Action::Ask { group, leader, change } => {
                asks.entry(group).or_default().push((leader, change));
            }
        }
    }
    let mut asked = JoinSet::new();
    for (group, changes) in asks {
        let context = Arc::clone(context);
        asked.spawn(async move {
            for (leader, change) in changes {
                ask(&context, group, leader, change).await;
            }
        });
    }
    asked.join_all().await;
    answered
}

async fn propose(context: &Context, command: Command) -> bool {
    tell(&command);
    match (context.commands)(command, Instant::now() + COMMAND_WITHIN).await {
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

async fn ask(context: &Context, group: GroupId, leader: NodeId, change: Change) {
    let request = ChangeRequest { group: group.0, change };
    match change::ask(context, leader, &request).await {
        ChangeReply::Done => tracing::debug!(group = group.0, change = ?request.change, "a group changed"),
        reply @ (ChangeReply::NotLeader { .. } | ChangeReply::Refused(_) | ChangeReply::Unknown) => {
            tracing::debug!(group = group.0, change = ?request.change, ?reply, "a group didn't change");
        }
    }
}

/// What an operator wants in a timeline.
fn tell(command: &Command) {
    match command {
        Command::Create { cluster, nodes, .. } => {
            tracing::info!(cluster = %cluster.id, nodes = nodes.len(), "creating the cluster");
        }
        Command::SetStanding { node, by, .. } if &**by == crate::inspect::removal::DECOMMISSIONED => {
            tracing::info!(%node, "a node that is decommissioned holds nothing any more and is gone");
        }
        Command::SetStanding { node, standing, .. } => {
            tracing::warn!(%node, ?standing, "a node has been silent for too long and is replaced");
        }
        Command::Moving { shard, moving } => {
            tracing::info!(%shard, to = ?moving.to, from = ?moving.from, phase = ?moving.phase, "moving a replica");
        }
        Command::Moved { shard } => tracing::info!(%shard, "the move is over"),
        Command::SetMap { map } => tracing::info!(epoch = %map.epoch, "the shard map changes"),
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
