//! Membership changes.
//!
//! Invariant: changes go through the log one at a time, and voters change by joint consensus.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_model::NodeId;
use openraft::error::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, EmptyNode};
use tokio::time::timeout;

use super::group::Group;
use super::{MemberError, Runner};
use crate::clock;
use crate::types::{GroupId, RaftTypes};

type Written =
    Result<openraft::raft::ClientWriteResponse<RaftTypes>, RaftError<u64, ClientWriteError<u64, EmptyNode>>>;

impl Runner {
    /// Adds a non-voting replica. The node must have [joined](Self::join_group), or do so soon.
    ///
    /// # Errors
    /// See [`MemberError`]. Adding a learner again changes nothing.
    pub async fn add_learner(
        &self,
        group: GroupId,
        node: NodeId,
        within: Duration,
    ) -> Result<(), MemberError> {
        let group = self.serving(group)?;
        wait(within, group.raft.add_learner(node.0, EmptyNode::new(), false)).await
    }

    /// Removes a learner.
    ///
    /// # Errors
    /// See [`MemberError`].
    pub async fn remove_learner(
        &self,
        group: GroupId,
        node: NodeId,
        within: Duration,
    ) -> Result<(), MemberError> {
        let group = self.serving(group)?;
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
        wait(within, group.raft.change_membership(change, false)).await
    }

    /// Replaces the voters. Each new voter must already be a voter or learner. Former voters leave the group.
    ///
    /// # Errors
    /// See [`MemberError`].
    pub async fn change_voters(
        &self,
        group: GroupId,
        voters: &BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<(), MemberError> {
        let group = self.serving(group)?;
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        wait(within, group.raft.change_membership(voters, false)).await
    }

    fn serving(&self, group: GroupId) -> Result<Arc<Group>, MemberError> {
        let group = self.0.group(group).ok_or(MemberError::NoGroup)?;
        if group.serves(clock::now()) {
            Ok(group)
        } else {
            Err(MemberError::NotLeader { hint: group.leader_hint() })
        }
    }
}

async fn wait(within: Duration, change: impl Future<Output = Written>) -> Result<(), MemberError> {
    match timeout(within, change).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(refused)))) => {
            Err(MemberError::Refused(refused.to_string()))
        }
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)) | RaftError::Fatal(_))) | Err(_) => {
            Err(MemberError::Unknown)
        }
    }
}
