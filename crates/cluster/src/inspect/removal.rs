//! Whether a node can be removed without losing data, and whether a removal was meant to be final.
//!
//! Invariant: replicas are rebuilt only by a group that has a quorum. A node is therefore needed as long as one of its
//! groups has no quorum of other reachable voters.

use leasehold_control::{Command, Control};
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use leasehold_wire::peer::Role;

use crate::inspect::report::{GroupReport, MemberReport, Report};

/// The author, in the audit log, of the last step of a decommission. It ends with [`Control::DECOMMISSION_MARK`].
pub(crate) const DECOMMISSION_AUTHOR: &str = "the planner: it was decommissioned";
/// Follows the author, in the audit log, when an operator declares a running node dead.
const WHILE_RUNNING: &str = ": it was still running";

/// Removing a node would leave groups without a quorum. The caller refuses, unless the operator forces it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "without {name} there is no quorum for {groups}, so its replicas cannot be rebuilt. Restart the nodes that are down \
     and keep their data directories. If that data is lost, restore a snapshot, or retire the region if others remain; \
     `leasehold members dead {node} --force` removes the node but recovers nothing"
)]
pub struct QuorumLoss {
    node: NodeId,
    name: String,
    groups: String,
}

impl Report {
    /// Checks that every group in which `node` votes has a quorum without it.
    ///
    /// # Errors
    /// [`QuorumLoss`].
    pub fn check_removal(&self, node: NodeId) -> Result<(), QuorumLoss> {
        let needs_node = |voters: Vec<NodeId>| {
            let others = voters.iter().filter(|voter| **voter != node && self.is_up(**voter));
            voters.contains(&node) && others.count() * 2 <= voters.len()
        };
        let shards = self.shards.iter().filter(|shard| needs_node(voters(shard))).count();
        let control = self.members.iter().filter(|member| member.votes).map(|member| member.record.id);
        let groups = match (shards, needs_node(control.collect())) {
            (0, false) => return Ok(()),
            (0, true) => "the control group".to_owned(),
            (_, false) => format!("{shards} of {} shards", self.shards.len()),
            (_, true) => format!("{shards} of {} shards and the control group", self.shards.len()),
        };
        let name =
            self.member(node).map_or_else(|| node.to_string(), |member| member.record.name.to_string());
        Err(QuorumLoss { node, name, groups })
    }

    /// The command by which an operator declares a node dead. It marks a running node, which would otherwise rejoin at once.
    #[must_use]
    pub fn declare_dead(&self, node: NodeId, by: &str) -> Command {
        let mark = if self.is_up(node) { WHILE_RUNNING } else { "" };
        Command::SetStanding { node, standing: NodeState::Dead, by: format!("{by}{mark}").into() }
    }

    fn member(&self, node: NodeId) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.record.id == node)
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.answered && member.record.standing != NodeState::Dead)
    }
}

fn voters(shard: &GroupReport) -> Vec<NodeId> {
    let voters = shard.replicas.iter().filter(|replica| replica.role != Some(Role::Learner));
    voters.map(|replica| replica.node).collect()
}

/// Whether a dead node was removed on purpose, rather than because it was unreachable.
#[must_use]
pub fn was_removed_on_purpose(control: &Control, node: NodeId) -> bool {
    control
        .declared_dead_by(node)
        .is_some_and(|by| by.ends_with(Control::DECOMMISSION_MARK) || by.ends_with(WHILE_RUNNING))
}
