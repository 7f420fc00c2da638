//! The errors of the runner's operations.

use std::io;

use leasehold_model::NodeId;

use crate::types::GroupId;

/// Why a replica can't be started.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// A replica of the group is here already: nothing to do.
    #[error("a replica of this group is here already")]
    Exists,
    /// This node isn't one of the initial voters.
    #[error("this node isn't one of the group's first voters: let it join instead")]
    NotFounder,
    /// The configured timeouts are invalid.
    #[error("timing: {0}")]
    Timing(&'static str),
    /// Entries after the newest snapshot have been purged, so the state can't be rebuilt.
    #[error(
        "group {group}: the snapshot up to entry {purged} is gone: empty the data directory, the node then joins as a new one"
    )]
    SnapshotGone {
        /// The group.
        group: GroupId,
        /// The last purged entry.
        purged: u64,
    },
    /// The disk failed or its data is corrupt. The node must stop.
    #[error("the group can't be started: {0}")]
    Io(#[from] io::Error),
}

/// Why a proposal failed. It can have committed, or still commit, only after [`Self::Unknown`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node doesn't serve the group now: ask the one in `hint`. Nothing was proposed.
    #[error("another node leads")]
    NotLeader {
        /// The last known leader, unless it is this node.
        hint: Option<NodeId>,
    },
    /// The group's queue is full. Nothing was proposed.
    #[error("too many proposals wait")]
    Overloaded,
    /// The proposal is longer than [`super::PROPOSAL_BYTES_MAX`]. Nothing was proposed.
    #[error("the proposal is longer than {} bytes", super::PROPOSAL_BYTES_MAX)]
    TooLarge,
    /// No replica of the group is here. Nothing was proposed.
    #[error("no replica of the group is here")]
    NoGroup,
    /// The proposal may or may not commit. Retry with the same request id, and never compensate for it.
    #[error("the outcome is unknown")]
    Unknown {
        /// The leader to ask again, as far as this node knows.
        hint: Option<NodeId>,
    },
}

/// Why the members of a group weren't changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// This node doesn't serve the group now. Nothing was changed.
    #[error("another node leads")]
    NotLeader {
        /// The last known leader, unless it is this node.
        hint: Option<NodeId>,
    },
    /// No replica of the group is here. Nothing was changed.
    #[error("no replica of the group is here")]
    NoGroup,
    /// The change is invalid for the current membership. Nothing was changed.
    #[error("refused: {0}")]
    Refused(String),
    /// The change may have been applied, perhaps partly. Check the status and retry.
    #[error("the outcome is unknown")]
    Unknown,
}

/// Why a leadership transfer failed. The old leader remains unless another was elected meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node doesn't serve the group now, or another voter was elected before the one that was asked for.
    #[error("another node leads")]
    NotLeader {
        /// The last known leader, unless it is this node.
        hint: Option<NodeId>,
    },
    /// No replica of the group is here.
    #[error("no replica of the group is here")]
    NoGroup,
    /// Only another voter can take over.
    #[error("the node isn't another voter of the group")]
    NotVoter,
    /// A handover is already in progress.
    #[error("the group is being handed over already")]
    Busy,
    /// The other node didn't take over in time.
    #[error("the node didn't take over in time")]
    Deadline,
}
