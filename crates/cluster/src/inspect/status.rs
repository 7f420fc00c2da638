//! Reports the status of the local replicas, and collects that of other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::{Incoming, Refusal};
use leasehold_consensus::types::GroupId;
use leasehold_model::NodeId;
use leasehold_task::spawn_blocking;
use leasehold_wire::peer::{ReplicaStatus, Role, StateHash, StatusReply, StatusRequest};

use crate::clock::{Clock as _, SystemClock};
use crate::context::Context;
use crate::inspect::group_view::GroupView;
use crate::machine::ShardMachine;
use crate::peers::calls;
use crate::peers::fan_out::FanOut;

/// The replica status of each node that replied.
pub(crate) type Statuses = BTreeMap<NodeId, StatusReply>;

/// Handles a `STATUS` call.
pub(crate) async fn answer(context: Arc<Context>, call: Incoming) -> Result<Bytes, Refusal> {
    let request = StatusRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    Ok(local_reply(&context, &request).await.encode())
}

/// Asks these nodes and this one. Those that don't answer in time are absent.
pub(crate) async fn ask_all(
    context: &Context,
    nodes: Vec<NodeId>,
    request: &StatusRequest,
    within: Duration,
) -> Statuses {
    let fan_out = FanOut { kind: calls::STATUS, payload: request.clone().encode(), within };
    fan_out
        .call_including_self(
            (context.node, &context.transport),
            nodes,
            local_reply(context, request),
            StatusReply::decode,
        )
        .await
}

/// Each group's state according to its serving leader. The highest term wins.
pub(crate) fn leader_views(statuses: &Statuses) -> BTreeMap<GroupId, GroupView> {
    let mut groups: BTreeMap<GroupId, GroupView> = BTreeMap::new();
    for (node, reply) in statuses {
        for status in reply.replicas.iter().filter(|status| status.serving && status.role == Role::Leader) {
            let group = GroupId(status.group);
            if groups.get(&group).is_none_or(|known| known.term < status.term) {
                groups.insert(group, view(*node, status));
            }
        }
    }
    groups
}

fn view(leader: NodeId, status: &ReplicaStatus) -> GroupView {
    GroupView {
        leader,
        term: status.term,
        committed: status.committed.unwrap_or_default(),
        voters: status.voters.clone(),
        learners: status.learners.clone(),
        matched: status.matched.iter().filter_map(|(node, matched)| Some((*node, (*matched)?))).collect(),
    }
}

async fn local_reply(context: &Context, request: &StatusRequest) -> StatusReply {
    let runner = &context.runner;
    let mut replicas = Vec::new();
    for group in runner.groups() {
        if !request.groups.is_empty() && !request.groups.contains(&group.0) {
            continue;
        }
        let Some(status) = runner.status(group).await else { continue };
        let hash = if request.hash { state_hash(runner, group).await } else { None };
        replicas.push(ReplicaStatus { hash, keys: keys(runner, group), ..status });
    }
    // Alarms, the faults that this node has recently detected, are reported as warnings too.
    let mut warnings: Vec<_> =
        context.warnings.active().iter().map(ToString::to_string).chain(context.alarms.texts()).collect();
    let now = SystemClock.wall().epoch_seconds();
    let expiry = context.credentials.as_ref().and_then(|credentials| credentials.expiry_warning(now));
    warnings.extend(expiry.map(|text| format!("certs: {text}; renew it")));
    StatusReply { replicas, warnings }
}

/// Hashing is linear in the size of the state, so it runs on a blocking thread.
async fn state_hash(runner: &Runner, group: GroupId) -> Option<StateHash> {
    let runner = runner.clone();
    let hash = spawn_blocking(move || runner.state_hash(group)).await;
    hash.ok().flatten().map(|(applied, hash)| StateHash { applied, hash })
}

fn keys(runner: &Runner, group: GroupId) -> Option<u64> {
    let keys = runner.with_machine(group, |machine: &ShardMachine| machine.shard.keys())?;
    u64::try_from(keys).ok()
}
