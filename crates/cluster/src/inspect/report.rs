//! The cluster status report: the control state, combined with the replica status of every reachable node.
//!
//! Invariant: a report uses only the replies that arrive before the timeout. Other nodes are marked as not having answered,
//! and a group whose leader did not reply is shown as leaderless.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{AuditEntry, Cluster, Control, FeatureLevels, NodeRecord};
use leasehold_gossip::{Load, Members};
use leasehold_model::{Epoch, NodeId, RulesVersion, ShardId};
use leasehold_placement::Move;
use leasehold_wire::peer::{ReplicaStatus, Role, StateHash, StatusRequest};

use crate::context::Context;
use crate::inspect::group_view::GroupView;
use crate::inspect::status::{self, Statuses};

const TIMEOUT: Duration = Duration::from_millis(500);
/// Longer, because hashing reads every replica's whole state.
const HASH_TIMEOUT: Duration = Duration::from_secs(10);
/// The newest audit entries that a report carries.
const AUDIT_MAX: usize = 50;

/// The cluster's status, as collected by one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The cluster's name.
    pub name: String,
    /// The cluster's id and fixed parameters. `None` before bootstrap.
    pub cluster: Option<Cluster>,
    /// The shard map's version.
    pub epoch: Epoch,
    /// The rules' version.
    pub rules: RulesVersion,
    /// The feature level that the cluster runs at.
    pub feature_level: u32,
    /// The levels that all members support, ignoring dead ones. `None` if they have no level in common.
    pub levels: Option<FeatureLevels>,
    /// Every registered node, by id.
    pub members: Vec<MemberReport>,
    /// The control group.
    pub control: GroupReport,
    /// Every shard's group, by shard.
    pub shards: Vec<GroupReport>,
    /// Who changed what and when, oldest first; the newest 50.
    pub audit: Vec<AuditEntry>,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberReport {
    /// The node's registration.
    pub record: NodeRecord,
    /// Whether it answered in time.
    pub answered: bool,
    /// Whether gossip considers it alive.
    pub live: bool,
    /// The number of replicas that the shard map assigns to it.
    pub replicas: usize,
    /// Groups that it leads, the control group included.
    pub leads: usize,
    /// Whether it votes in the control group.
    pub votes: bool,
    /// The rules version that it uses, according to gossip.
    pub rules: Option<RulesVersion>,
    /// Its load, according to gossip. `None` unless it answered, because gossip keeps a dead node's last load.
    pub load: Option<Load>,
    /// The round-trip time from the reporting node. `None` if unknown, and for the reporting node itself.
    pub round_trip: Option<Duration>,
    /// The messages of its active warnings and alarms.
    pub warnings: Vec<String>,
}

/// One group: a shard, or the control group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupReport {
    /// The shard; none for the control group.
    pub shard: Option<ShardId>,
    /// The serving leader. `None` if no leader replied in time.
    pub leader: Option<NodeId>,
    /// Its home region.
    pub home: Option<Arc<str>>,
    /// The highest Raft term that any replica reported.
    pub term: u64,
    /// The preferred leader.
    pub preferred: Option<NodeId>,
    /// The nodes that hold it, or should; by id.
    pub replicas: Vec<ReplicaReport>,
    /// The replica move in progress.
    pub moving: Option<Move>,
    /// The number of counters on the leader.
    pub keys: Option<u64>,
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The node that hosts it.
    pub node: NodeId,
    /// Its Raft role. `None` if the node did not reply or has no such replica.
    pub role: Option<Role>,
    /// The last entry applied.
    pub applied: Option<u64>,
    /// The leader's commit index minus this replica's match index. `None` without a leader.
    pub behind: Option<u64>,
    /// The state's hash, if it was asked for.
    pub hash: Option<StateHash>,
}

impl GroupReport {
    /// Whether all state hashes taken at the same log index are equal.
    #[must_use]
    pub fn agrees(&self) -> bool {
        let hashes: Vec<StateHash> = self.replicas.iter().filter_map(|replica| replica.hash).collect();
        hashes.iter().all(|a| hashes.iter().all(|b| a.applied != b.applied || a.hash == b.hash))
    }
}

/// Queries all reachable nodes.
pub(crate) async fn gather(context: &Context, hashes: bool) -> Report {
    gather_within(context, hashes, if hashes { HASH_TIMEOUT } else { TIMEOUT }).await
}

/// As [`gather`], with another timeout.
pub(crate) async fn gather_within(context: &Context, hashes: bool, within: Duration) -> Report {
    let request = StatusRequest { groups: Vec::new(), hash: hashes };
    let statuses = status::ask_all(context, context.reachable_nodes(), &request, within).await;
    let mut report =
        assemble(context.name.clone(), &context.control(), &statuses, &(context.gossip_members)());
    for member in &mut report.members {
        member.round_trip = context.transport.round_trip(member.record.id);
    }
    report
}

fn assemble(name: String, control: &Control, statuses: &Statuses, gossip: &Members) -> Report {
    let leaders = status::leader_views(statuses);
    let shards = (0..).map(ShardId).zip(&control.map().shards);
    let skipped = control.audit().count().saturating_sub(AUDIT_MAX);
    Report {
        name,
        cluster: control.cluster().cloned(),
        epoch: control.epoch(),
        rules: control.rules_version(),
        feature_level: control.feature_level(),
        levels: control.common_levels(),
        members: members(control, statuses, &leaders, gossip),
        control: group(GroupId::CONTROL, control, statuses, &leaders),
        shards: shards
            .map(|(shard, _)| group(GroupId::of_shard(shard), control, statuses, &leaders))
            .collect(),
        audit: control.audit().skip(skipped).cloned().collect(),
    }
}

fn members(
    control: &Control,
    statuses: &Statuses,
    leaders: &BTreeMap<GroupId, GroupView>,
    gossip: &Members,
) -> Vec<MemberReport> {
    let loads = control.map().loads();
    let voters = leaders.get(&GroupId::CONTROL).map(|group| group.voters.as_slice()).unwrap_or_default();
    let member = |record: &NodeRecord| {
        let gossip = gossip.get(record.id);
        let answered = statuses.contains_key(&record.id);
        MemberReport {
            record: record.clone(),
            answered,
            live: gossip.is_some_and(leasehold_gossip::Member::is_live),
            replicas: loads.get(&record.id).copied().unwrap_or_default(),
            leads: leaders.values().filter(|group| group.leader == record.id).count(),
            votes: voters.iter().any(|voters| voters.contains(&record.id)),
            rules: gossip.map(|member| member.profile.rules),
            load: gossip.filter(|_| answered).map(|member| member.profile.load),
            round_trip: None,
            warnings: statuses.get(&record.id).map(|reply| reply.warnings.clone()).unwrap_or_default(),
        }
    };
    control.nodes().values().map(member).collect()
}

fn group(
    id: GroupId,
    control: &Control,
    statuses: &Statuses,
    leaders: &BTreeMap<GroupId, GroupView>,
) -> GroupReport {
    let shard = id.shard();
    let placement =
        shard.and_then(|shard| control.map().shards.get(usize::try_from(shard.0).unwrap_or(usize::MAX)));
    let mut by_node: BTreeMap<NodeId, Option<&ReplicaStatus>> =
        placement.iter().flat_map(|placement| &placement.replicas).map(|node| (*node, None)).collect();
    for (node, reply) in statuses {
        if let Some(replica) = reply.replicas.iter().find(|replica| replica.group == id.0) {
            by_node.insert(*node, Some(replica));
        }
    }
    let leader = leaders.get(&id);
    let term = by_node.values().flatten().map(|replica| replica.term).max();
    let leading = leader.and_then(|leader| by_node.get(&leader.leader).copied().flatten());
    GroupReport {
        shard,
        leader: leader.map(|leader| leader.leader),
        home: placement.and_then(|placement| placement.home.clone()),
        term: term.unwrap_or_default(),
        preferred: placement.and_then(|placement| placement.leader),
        keys: leading.and_then(|replica| replica.keys),
        moving: shard.and_then(|shard| control.moves().get(&shard).copied()),
        replicas: by_node.iter().map(|(node, status)| replica(*node, *status, leader)).collect(),
    }
}

fn replica(node: NodeId, status: Option<&ReplicaStatus>, leader: Option<&GroupView>) -> ReplicaReport {
    let behind = leader.map(|leader| {
        let matched_index = if node == leader.leader {
            leader.committed
        } else {
            leader.matched.get(&node).copied().unwrap_or_default()
        };
        leader.committed.saturating_sub(matched_index)
    });
    ReplicaReport {
        node,
        role: status.map(|status| status.role),
        applied: status.and_then(|status| status.applied),
        behind,
        hash: status.and_then(|status| status.hash),
    }
}

#[cfg(test)]
mod tests;
