//! The commands and replies of the control group.

use std::sync::Arc;

use leasehold_model::{Epoch, NodeId, RulesVersion, ShardId};
use leasehold_placement::{Move, NodeState, ShardMap};

use crate::{Cluster, FeatureLevels, NodeRecord};

/// One command of the control group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates the cluster. The bootstrap nodes propose it once.
    Create {
        /// Its constants.
        cluster: Cluster,
        /// Its first nodes.
        nodes: Vec<NodeRecord>,
        /// Its first shard map.
        map: ShardMap,
    },
    /// Adds a node, or updates its record. A known node keeps its lifecycle state.
    Register(NodeRecord),
    /// Like [`Self::Register`], and a dead node becomes active again. For a node that returns with its data directory.
    Reinstate(NodeRecord),
    /// Sets a node's lifecycle state: active, draining, leaving or dead.
    SetStanding {
        /// The node.
        node: NodeId,
        /// Its new state.
        standing: NodeState,
        /// The caller, for the audit log.
        by: Arc<str>,
    },
    /// Removes a node without replicas from the member list.
    Forget {
        /// The node.
        node: NodeId,
        /// The caller, for the audit log.
        by: Arc<str>,
    },
    /// Declares every node of a region permanently dead: none can be reinstated or forgotten.
    Retire {
        /// The region.
        region: Arc<str>,
        /// The caller, for the audit log.
        by: Arc<str>,
    },
    /// Changes one domain's rules.
    Rules(RulesChange),
    /// Starts a replica move, or advances it by one phase.
    Moving {
        /// The shard.
        shard: ShardId,
        /// The move.
        moving: Move,
    },
    /// Ends a replica move, whether it completed or was abandoned.
    Moved {
        /// The shard.
        shard: ShardId,
    },
    /// Raises the cluster's feature level. Refused unless every node that is not dead supports it.
    RaiseLevel {
        /// The level.
        level: u32,
        /// The caller, for the audit log.
        by: Arc<str>,
    },
    /// Replaces the shard map. Refused unless the new map is the direct successor of the current one.
    SetMap {
        /// The new map; its epoch is that of the one in force plus one.
        map: ShardMap,
    },
}

impl Command {
    /// The first feature level at which every node understands the command.
    #[must_use]
    pub const fn level(&self) -> u32 {
        match self {
            Self::SetStanding { standing: NodeState::Leaving, .. } => FeatureLevels::DECOMMISSION,
            Self::Retire { .. } => FeatureLevels::REGION_SHARES,
            Self::Reinstate(_) => FeatureLevels::REINSTATE,
            Self::Create { .. }
            | Self::Register(_)
            | Self::SetStanding { .. }
            | Self::Forget { .. }
            | Self::Rules(_)
            | Self::Moving { .. }
            | Self::Moved { .. }
            | Self::RaiseLevel { .. }
            | Self::SetMap { .. } => FeatureLevels::FIRST.max,
        }
    }
}

/// Sets or removes one domain's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesChange {
    /// The domain.
    pub domain: Arc<str>,
    /// The domain's rules. `None` removes the domain.
    pub text: Option<Arc<str>>,
    /// If set, the change applies only while this rules version is active.
    pub expected: Option<RulesVersion>,
    /// The caller, for the audit log.
    pub by: Arc<str>,
}

/// The answer to one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Applied, or already in effect.
    Done,
    /// The resulting version of the rules.
    Rules(RulesVersion),
    /// The resulting epoch of the shard map.
    Map(Epoch),
    /// Rejected without any change.
    Refused(Refusal),
}

/// Why a command was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// There is a cluster already.
    #[error("the cluster exists already")]
    Exists,
    /// There is no cluster yet.
    #[error("there is no cluster yet: it is created when all seed nodes have connected")]
    NotCreated,
    /// No such node.
    #[error("no node has the id {0}")]
    NoSuchNode(NodeId),
    /// The node was declared dead. Only [`Command::Reinstate`] changes that, and not after [`Command::Retire`].
    #[error("node {0} was declared dead; start it with its data directory, and it requests to rejoin")]
    Replaced(NodeId),
    /// Another node has the name.
    #[error("another node has this name (id {0}); names are unique")]
    NameTaken(NodeId),
    /// The node holds replicas.
    #[error(
        "node {0} still holds replicas; decommission it, or declare it dead, and wait until they have moved"
    )]
    StillHolds(NodeId),
    /// Another version is in force.
    #[error("another version of the rules is in force: {0}")]
    RulesConflict(RulesVersion),
    /// The map is not the direct successor of the current one.
    #[error("the map doesn't continue the one in force, of epoch {0}")]
    MapConflict(Epoch),
    /// A node does not support the requested level.
    #[error(
        "node {0} runs a program that doesn't support that level: upgrade it, or declare it dead if it is gone"
    )]
    MemberBehind(NodeId),
    /// The cluster is already at a higher level.
    #[error("the cluster runs at feature level {0}, and a level is never lowered")]
    LevelHigher(u32),
    /// The cluster's level isn't one of those that the node supports.
    #[error("the cluster runs at feature level {0}, which this node's program doesn't support")]
    OtherLevel(u32),
    /// The command needs a higher feature level.
    #[error(
        "that takes feature level {0}: when every node runs a program that supports it, raise it with `leasehold feature-level raise`"
    )]
    NeedsLevel(u32),
    /// The limit on nodes or domains is reached.
    #[error("too many: at most {0}")]
    TooMany(usize),
}
