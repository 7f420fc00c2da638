//! Admin commands on the cluster: status, leadership, membership, feature level and snapshots.

mod report;

use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::archive::SaveError;
use leasehold_cluster::{
    CachedPart, Cluster, Phase, RehomeError, Report, RequestError, RetireError, Retirement,
    was_removed_on_purpose,
};
use leasehold_control::{Command, Control, NodeRecord, Refusal, Reply};
use leasehold_front::cluster::{AuditEntry, ClusterStatus, NodeState, Retired};
use leasehold_front::request_status::{PartStatus, RequestStatus};
use leasehold_front::{AdminError, SnapshotStream};
use leasehold_model::{NodeId, RequestId, ShardId};
use leasehold_placement as placement;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

/// The timeout of a control group command. After it, the operator is told that the outcome is unknown.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's replica of the control group's state.
fn control(cluster: &Cluster) -> Result<Arc<Control>, AdminError> {
    match &*cluster.phase().borrow() {
        Phase::Member(control) => Ok(Arc::clone(control)),
        Phase::Waiting(why) => Err(AdminError::Unavailable(why.clone())),
    }
}

/// Members and shards, gathered from the nodes that answer.
pub(crate) async fn status(cluster: &Cluster, with_state_hashes: bool) -> Result<ClusterStatus, AdminError> {
    // If the node has not joined yet, fail with the reason.
    control(cluster)?;
    let report = cluster.report(with_state_hashes).await.map_err(no_reply_error)?;
    Ok(report::status(report, cluster.node()))
}

/// Looks up a request id in the shards' reply caches.
pub(crate) async fn request_status(cluster: &Cluster, id: RequestId) -> Result<RequestStatus, AdminError> {
    control(cluster)?;
    let cached = cluster.request_status(id).await.map_err(no_reply_error)?;
    let part = |(shard, part): (&ShardId, &CachedPart)| {
        let CachedPart { admitted, counters, ago } = *part;
        PartStatus { shard: *shard, admitted, counters, ago }
    };
    let parts = cached.parts.iter().map(part).collect();
    Ok(RequestStatus { parts, shards_unanswered: cached.unanswered })
}

/// Who changed what and when, oldest first.
pub(crate) fn audit(cluster: &Cluster) -> Result<Vec<AuditEntry>, AdminError> {
    let control = control(cluster)?;
    let entries = control.audit().map(|entry| AuditEntry {
        at: entry.at,
        by: Arc::clone(&entry.by),
        what: Arc::clone(&entry.what),
    });
    Ok(entries.collect())
}

/// Transfers a shard's leadership to another replica.
pub(crate) async fn move_leader(cluster: &Cluster, shard: ShardId, to: &str) -> Result<(), AdminError> {
    let to = {
        let control = control(cluster)?;
        let shards = control.map().shards.len();
        if usize::try_from(shard.0).map_or(true, |shard| shard >= shards) {
            let last = shards.saturating_sub(1);
            return Err(AdminError::NotFound(format!(
                "there is no shard {}; there are 0 to {last}",
                shard.0
            )));
        }
        node(&control, to)?
    };
    cluster.move_leader(shard, to).await.map_err(AdminError::Refused)
}

/// Drains a node, brings it back, decommissions it, or declares it dead.
pub(crate) async fn set_standing(
    cluster: &Cluster,
    member: &str,
    standing: NodeState,
    actor: &str,
) -> Result<(), AdminError> {
    let node = node(&*control(cluster)?, member)?;
    let standing = match standing {
        NodeState::Active => placement::NodeState::Active,
        NodeState::Draining => placement::NodeState::Draining,
        NodeState::Leaving => placement::NodeState::Leaving,
        NodeState::Dead => {
            let report = check_removal(cluster, node).await?;
            return command(cluster, report.declare_dead(node, actor)).await;
        }
    };
    let change = Command::SetStanding { node, standing, by: actor.into() };
    match cluster.command(change, Instant::now() + COMMAND_TIMEOUT).await.map_err(no_reply_error)? {
        Reply::Done => Ok(()),
        Reply::Refused(Refusal::Replaced(_)) => {
            answer_for_dead_node(&*control(cluster)?, node, member, standing)
        }
        reply @ (Reply::Rules(_) | Reply::Map(_) | Reply::Refused(_)) => Err(reply_error(reply)),
    }
}

/// A dead node's standing cannot be changed. Decommissioning it succeeds if it cannot return anyway.
fn answer_for_dead_node(
    control: &Control,
    node: NodeId,
    member: &str,
    wanted: placement::NodeState,
) -> Result<(), AdminError> {
    // While it has replicas, a quorum may need its data, and it is then let back in.
    let is_final = (!control.may_vote_in_shard(node) && was_removed_on_purpose(control, node))
        || control.nodes().get(&node).is_some_and(NodeRecord::is_retired);
    let why = match (is_final, wanted == placement::NodeState::Leaving) {
        (true, true) => return Ok(()),
        (true, false) => {
            "was removed permanently; to add its machine again, start it with a new data directory"
        }
        (false, true) => {
            "was declared dead, and can rejoin if it is started with its data; to remove it permanently, wait until its \
             replicas are rebuilt, disable its service, and run `leasehold members forget`"
        }
        (false, false) => "was declared dead; start it with its data directory, and it requests to rejoin",
    };
    Err(AdminError::Refused(format!("{member} {why}")))
}

/// Declares a node dead without the quorum check.
pub(crate) async fn force_dead(cluster: &Cluster, member: &str, actor: &str) -> Result<(), AdminError> {
    let node = node(&*control(cluster)?, member)?;
    let report = cluster.report(false).await.map_err(no_reply_error)?;
    command(cluster, report.declare_dead(node, &format!("{actor} (forced)"))).await
}

/// Refuses to remove a node that a quorum depends on. Returns the report that was checked.
async fn check_removal(cluster: &Cluster, node: NodeId) -> Result<Report, AdminError> {
    let report = cluster.report(false).await.map_err(no_reply_error)?;
    report.check_removal(node).map_err(|loss| AdminError::Refused(loss.to_string()))?;
    Ok(report)
}

/// Removes a node without replicas from the member list.
pub(crate) async fn forget(cluster: &Cluster, member: &str, actor: &str) -> Result<(), AdminError> {
    let control = control(cluster)?;
    let node = node(&control, member)?;
    if control.nodes().get(&node).is_some_and(NodeRecord::is_retired) {
        return Err(AdminError::Refused(format!(
            "{member} is in a retired region, and stays listed so that it cannot rejoin with its old data"
        )));
    }
    // The state machine refuses a node that holds shards, but does not know who votes in the control group.
    if control.map().shards.iter().all(|shard| !shard.replicas.contains(&node)) {
        check_removal(cluster, node).await?;
    }
    let change = Command::Forget { node, by: actor.into() };
    match cluster.command(change, Instant::now() + COMMAND_TIMEOUT).await.map_err(no_reply_error)? {
        Reply::Done => Ok(()),
        Reply::Refused(Refusal::StillHolds(_)) => Err(AdminError::Refused(format!(
            "{member} still holds replicas; decommission it, or declare it dead, and wait until they have moved"
        ))),
        reply @ (Reply::Rules(_) | Reply::Map(_) | Reply::Refused(_)) => Err(reply_error(reply)),
    }
}

/// Declares all nodes of a region permanently dead, and reports which shards are lost with them.
/// Without an `actor`, this is a dry run.
pub(crate) async fn retire_region(
    cluster: &Cluster,
    region: &str,
    actor: Option<&str>,
) -> Result<Retired, AdminError> {
    match cluster.retire(region.to_owned(), actor.map(Arc::from)).await {
        Ok(Retirement { nodes, shards, shards_total, .. }) => {
            Ok(Retired { nodes, lost_shards: shards, shards: shards_total })
        }
        Err(error @ RetireError::NoSuchRegion(_)) => Err(AdminError::NotFound(error.to_string())),
        Err(RetireError::Unanswered(error)) => Err(no_reply_error(error)),
        Err(error) => Err(AdminError::Refused(error.to_string())),
    }
}

/// Raises the feature level, by default to the highest that all nodes support, and returns it.
pub(crate) async fn raise_feature_level(
    cluster: &Cluster,
    level: Option<u32>,
    actor: &str,
) -> Result<u32, AdminError> {
    let common = || -> Result<u32, AdminError> {
        let control = control(cluster)?;
        Ok(control.common_levels().map_or(control.feature_level(), |levels| levels.max))
    };
    let level = level.map_or_else(common, Ok)?;
    match cluster.raise_level(level, actor.into()).await {
        Ok(Reply::Done) => Ok(level),
        Ok(reply) => Err(reply_error(reply)),
        // Raising the level can take two steps, and *rehome* counters: copy their usage to new per-region keys.
        Err(RehomeError::Unanswered(error)) => Err(AdminError::Unavailable(format!(
            "{error}; the level may have been raised in part, and it is safe to try again"
        ))),
        Err(error) => Err(AdminError::Unavailable(format!(
            "global limits are not divided among regions yet, because {error}. Try again when that is fixed"
        ))),
    }
}

/// Streams a backup archive of the whole cluster.
pub(crate) fn save_snapshot(cluster: &Cluster) -> Result<SnapshotStream, AdminError> {
    let stream = cluster.archive().map_err(|error| save_error(&error))?;
    Ok(Box::pin(ReceiverStream::new(stream).map(|chunk| chunk.map_err(|error| save_error(&error)))))
}

fn save_error(error: &SaveError) -> AdminError {
    match error {
        SaveError::Busy => AdminError::Refused(error.to_string()),
        // A backup is `BrokenOff` if a leader becomes unreachable while it sends its state.
        SaveError::Forming | SaveError::Leaderless(_) | SaveError::BrokenOff(_) => {
            AdminError::Unavailable(error.to_string())
        }
    }
}

async fn command(cluster: &Cluster, command: Command) -> Result<(), AdminError> {
    let answered = cluster.command(command, Instant::now() + COMMAND_TIMEOUT).await;
    match answered.map_err(no_reply_error)? {
        Reply::Done => Ok(()),
        reply @ (Reply::Rules(_) | Reply::Map(_) | Reply::Refused(_)) => Err(reply_error(reply)),
    }
}

/// Finds a node by id or name. A dead node may share its name with a live one, which takes precedence.
fn node(control: &Control, id_or_name: &str) -> Result<NodeId, AdminError> {
    let by_id = id_or_name.parse().map(NodeId).ok().filter(|id| control.nodes().contains_key(id));
    let mut matches: Vec<_> = control.nodes().values().filter(|node| *node.name == *id_or_name).collect();
    matches.sort_by_key(|node| node.standing == placement::NodeState::Dead);
    by_id.or_else(|| matches.first().map(|node| node.id)).ok_or_else(|| {
        let names: Vec<_> = control.nodes().values().map(|node| &*node.name).collect();
        AdminError::NotFound(format!("there is no node {id_or_name:?}; there are: {}", names.join(", ")))
    })
}

/// The error for a command that got no reply.
pub(crate) fn no_reply_error(unanswered: RequestError) -> AdminError {
    AdminError::Unavailable(match unanswered {
        RequestError::Deadline => {
            "the control group has not answered in time: check whether the change was applied before trying again"
                .to_owned()
        }
        RequestError::Unreached | RequestError::Overloaded | RequestError::Forming | RequestError::Stopping => {
            format!("{unanswered}; nothing was changed")
        }
    })
}

/// The error for a command that was refused, or got an unexpected reply.
pub(crate) fn reply_error(reply: Reply) -> AdminError {
    match reply {
        Reply::Refused(refusal @ Refusal::NoSuchNode(_)) => AdminError::NotFound(refusal.to_string()),
        Reply::Refused(refusal) => AdminError::Refused(refusal.to_string()),
        Reply::Done | Reply::Rules(_) | Reply::Map(_) => {
            AdminError::Failed(format!("the control group answered {reply:?}: please report it"))
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_control::{ClusterId, NodeRecord};
    use leasehold_model::Stamp;

    use super::*;
    use crate::testing;

    fn record(id: u64, name: &str, standing: placement::NodeState) -> NodeRecord {
        NodeRecord { standing, ..testing::active_node(id, name) }
    }

    /// Asserts the node that a name resolves to, or the error.
    fn check(id_or_name: &str, expected: Result<u64, &str>) {
        use placement::NodeState::{Active, Dead};
        let cluster =
            leasehold_control::Cluster { id: ClusterId(1), secret: [1; 16], shards: 1, replicas: 1 };
        let nodes = vec![record(1, "a", Dead), record(2, "a", Active), record(3, "b", Dead)];
        let mut control = Control::new();
        let map = placement::ShardMap::default();
        control.apply(Command::Create { cluster, nodes, map }, Stamp(1));
        match (node(&control, id_or_name), expected) {
            (Ok(NodeId(id)), Ok(expected)) => assert_eq!(id, expected),
            (Err(AdminError::NotFound(message)), Err(expected)) => {
                assert!(message.contains(expected), "{message}")
            }
            (answer, _) => panic!("{id_or_name}: {answer:?}"),
        }
    }

    #[test]
    fn a_node_is_found_by_id_or_name_and_live_nodes_take_precedence() {
        check("a", Ok(2));
        check("1", Ok(1));
        check("b", Ok(3));
        check("4", Err("there are: a, a, b"));
        check("", Err("there is no node"));
    }

    #[test]
    fn a_dead_node_keeps_its_data_directory_while_it_is_the_target_of_a_move() {
        use placement::NodeState::{Active, Dead};
        let cluster =
            leasehold_control::Cluster { id: ClusterId(1), secret: [1; 16], shards: 1, replicas: 1 };
        let nodes = vec![record(1, "a", Active), record(2, "b", Active)];
        let (node, shard) = (NodeId(2), ShardId(0));
        let moving =
            placement::Move { to: Some(node), from: Some(NodeId(1)), phase: placement::Phase::Changing };
        let mut control = Control::new();
        for command in [
            Command::Create { cluster, nodes, map: placement::ShardMap::default() },
            Command::Moving { shard, moving },
            Command::SetStanding { node, standing: Dead, by: "admin: it was still running".into() },
        ] {
            assert_eq!(control.apply(command, Stamp(1)), Reply::Done);
        }
        let advice = |control: &Control| {
            answer_for_dead_node(control, node, "b", Active).expect_err("it is dead").to_string()
        };
        assert!(advice(&control).contains("with its data directory"), "{}", advice(&control));
        control.apply(Command::Moved { shard }, Stamp(2));
        assert!(advice(&control).contains("with a new data directory"), "{}", advice(&control));
    }
}
