//! Membership changes and leadership transfers. The planner or an operator requests them, and the group's leader executes
//! them.
//!
//! Invariant: a change runs only within its caller's deadline, because a late one could undo a newer decision. If its
//! outcome is unknown, the group's status shows it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::runner::{MemberError, TransferError};
use leasehold_consensus::transport::{CallError, Incoming, Refusal};
use leasehold_consensus::types::GroupId;
use leasehold_model::NodeId;
use leasehold_wire::peer::{Change, ChangeReply, ChangeRequest};
use tokio::time::{Instant, timeout};

use super::balance;
use crate::context::Context;
use crate::peers::calls;

/// How long a change may take: two entries on a majority's disks, or a handover.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);
/// A successor that takes longer to agree is passed over. That leaves time for a handover to another.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// How many leader hints are followed. If leadership moves faster, the caller retries later.
const HOPS_MAX: usize = 4;

/// Handles a `CHANGE` call.
pub(crate) async fn answer(context: Arc<Context>, call: Incoming) -> Result<Bytes, Refusal> {
    let request = ChangeRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    let within = call.deadline.saturating_duration_since(Instant::now());
    Ok(execute(&context, &request, within).await.encode())
}

/// Sends a change to `first`, and follows leader hints.
pub(crate) async fn send_to_leader(context: &Context, first: NodeId, request: &ChangeRequest) -> ChangeReply {
    let mut leader = first;
    for _ in 0..HOPS_MAX {
        let reply = send_to_node(context, leader, request).await;
        match reply {
            ChangeReply::NotLeader { hint: Some(hint) } if hint != leader => leader = hint,
            ChangeReply::Done
            | ChangeReply::NotLeader { .. }
            | ChangeReply::Refused(_)
            | ChangeReply::Unknown => return reply,
        }
    }
    ChangeReply::NotLeader { hint: Some(leader) }
}

/// Checks that `node` is willing to lead, by sending it a transfer to itself. A node that cannot lead refuses.
pub(crate) async fn check_willing_to_lead(
    context: &Context,
    group: GroupId,
    node: NodeId,
) -> Result<(), String> {
    let request = ChangeRequest { group: group.0, change: Change::Transfer(node) };
    match send_to_node(context, node, &request).await {
        ChangeReply::Done | ChangeReply::NotLeader { .. } => Ok(()),
        ChangeReply::Refused(reason) => Err(reason),
        ChangeReply::Unknown => Err(format!("node {node} doesn't answer")),
    }
}

async fn send_to_node(context: &Context, leader: NodeId, request: &ChangeRequest) -> ChangeReply {
    if leader == context.node {
        return execute(context, request, TIMEOUT).await;
    }
    let group = GroupId(request.group);
    let payload = request.clone().encode();
    match context.transport.call(leader, calls::CHANGE, group, payload, TIMEOUT).await {
        Ok(answer) => ChangeReply::decode(answer).unwrap_or(ChangeReply::Unknown),
        Err(error) => call_failed(error),
    }
}

fn call_failed(error: CallError) -> ChangeReply {
    if error.unsent() { ChangeReply::Refused(error.to_string()) } else { ChangeReply::Unknown }
}

async fn execute(context: &Context, request: &ChangeRequest, within: Duration) -> ChangeReply {
    let (runner, group) = (&context.runner, GroupId(request.group));
    match &request.change {
        Change::AddLearner(node) => changed(runner.add_learner(group, *node, within).await),
        Change::RemoveLearner(node) => changed(runner.remove_learner(group, *node, within).await),
        Change::Voters(voters) if removes_leader(context, group, voters).await => {
            ChangeReply::Refused("the leader has to hand the group over first".to_owned())
        }
        Change::Voters(voters) => changed(runner.change_voters(group, voters, within).await),
        Change::Transfer(to) if *to == context.node => check_can_lead(context, group),
        Change::Transfer(to) => {
            let transfer = Box::pin(transfer_unless_unwilling(context, group, *to, within));
            timeout(within, transfer).await.unwrap_or(ChangeReply::Unknown)
        }
    }
}

/// Whether this node leads, and a new change to `voters` leaves it out. It was then planned for an earlier leader.
async fn removes_leader(context: &Context, group: GroupId, voters: &BTreeSet<NodeId>) -> bool {
    !voters.contains(&context.node)
        && context.runner.status(group).await.is_some_and(|status| status.serving && status.voters.len() == 1)
}

/// When the planner removes this node, it does not know whether `to` is stopping or slow. If it is, any willing voter goes first.
async fn transfer_unless_unwilling(
    context: &Context,
    group: GroupId,
    to: NodeId,
    within: Duration,
) -> ChangeReply {
    let began = Instant::now();
    let is_moving_away =
        |shard| context.control().moves().get(&shard).is_some_and(|moving| moving.from == Some(context.node));
    if context.runner.is_leader(group)
        && group.shard().is_none_or(is_moving_away)
        && timeout(ASK_TIMEOUT, check_willing_to_lead(context, group, to)).await != Ok(Ok(()))
        && balance::hand_over_one(context, group).await
    {
        return ChangeReply::Refused(format!("node {to} is not willing to lead, so another has taken over"));
    }
    transfer(context, group, to, within.saturating_sub(began.elapsed())).await
}

/// Answers [`check_willing_to_lead`]: `Done` if this node leads and is not stopping, `NotLeader` if it is willing, and `Refused` otherwise.
fn check_can_lead(context: &Context, group: GroupId) -> ChangeReply {
    if context.runner.is_leader(group) && !context.stopping.load(Ordering::SeqCst) {
        return ChangeReply::Done;
    }
    if context.runner.needs_relays(group) {
        return ChangeReply::Refused("it reaches the other replicas only through relays".to_owned());
    }
    match context.reason_not_to_lead() {
        Some(reason) => ChangeReply::Refused(reason.to_owned()),
        None => {
            ChangeReply::NotLeader { hint: context.runner.leader(group).filter(|node| *node != context.node) }
        }
    }
}

async fn transfer(context: &Context, group: GroupId, to: NodeId, within: Duration) -> ChangeReply {
    match context.leaders.transfer_leadership(group, to, within).await {
        Ok(()) => ChangeReply::Done,
        Err(TransferError::NotLeader { hint }) => ChangeReply::NotLeader { hint },
        Err(TransferError::NoGroup) => ChangeReply::NotLeader { hint: None },
        Err(error @ (TransferError::NotVoter | TransferError::Busy)) => {
            ChangeReply::Refused(error.to_string())
        }
        Err(TransferError::Deadline) => ChangeReply::Unknown,
    }
}

fn changed(outcome: Result<(), MemberError>) -> ChangeReply {
    match outcome {
        Ok(()) => ChangeReply::Done,
        Err(MemberError::NotLeader { hint }) => ChangeReply::NotLeader { hint },
        Err(MemberError::NoGroup) => ChangeReply::NotLeader { hint: None },
        Err(MemberError::Refused(reason)) => ChangeReply::Refused(reason),
        Err(MemberError::Unknown) => ChangeReply::Unknown,
    }
}
