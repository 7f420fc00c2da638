//! What the control group is told and what it answers.

use std::sync::Arc;

use leasehold_model::{Epoch, NodeId, RulesVersion, ShardId};
use leasehold_placement::{Move, ShardMap, Standing};

use crate::{Cluster, FeatureLevels, NodeRecord};

/// One command of the control group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Makes the cluster: once, by the nodes that agreed to found it.
    Create {
        /// Its constants.
        cluster: Cluster,
        /// Its first nodes.
        nodes: Vec<NodeRecord>,
        /// Its first shard map.
        map: ShardMap,
    },
    /// A node registers itself, or changes what it registered. Its standing is kept if it is known.
    Register(NodeRecord),
    /// Like [`Self::Register`], and a dead node becomes active again. For a node that returns with its data directory.
    Reinstate(NodeRecord),
    /// A node is drained, brought back, decommissioned, or declared dead.
    SetStanding {
        /// Which.
        node: NodeId,
        /// Its new standing.
        standing: Standing,
        /// Who asked.
        by: Arc<str>,
    },
    /// A node that holds nothing any more is forgotten.
    Forget {
        /// Which.
        node: NodeId,
        /// Who asked.
        by: Arc<str>,
    },
    /// Every node of a region is dead for good: none can be reinstated or forgotten.
    Retire {
        /// Which.
        region: Arc<str>,
        /// Who asked.
        by: Arc<str>,
    },
    /// One domain's rules change.
    Rules(RulesChange),
    /// A replica starts to move, or comes one phase further.
    Moving {
        /// Of which shard.
        shard: ShardId,
        /// The move.
        moving: Move,
    },
    /// A move is over, arrived or given up.
    Moved {
        /// Of which shard.
        shard: ShardId,
    },
    /// The cluster runs at a higher feature level from now on. Refused while a node that isn't dead doesn't support it.
    RaiseLevel {
        /// The level.
        level: u32,
        /// Who asked.
        by: Arc<str>,
    },
    /// The shard map changes. Refused unless it continues the map in force.
    SetMap {
        /// The new map; its epoch is that of the one in force plus one.
        map: ShardMap,
    },
}

impl Command {
    /// The first feature level at which every program understands the command.
    #[must_use]
    pub const fn level(&self) -> u32 {
        match self {
            Self::SetStanding { standing: Standing::Leaving, .. } => FeatureLevels::DECOMMISSION,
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

/// One domain's rules change: put in force, or taken out of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesChange {
    /// The domain.
    pub domain: Arc<str>,
    /// Its rules; `None` takes the domain away.
    pub text: Option<Arc<str>>,
    /// Only if this version is in force.
    pub expected: Option<RulesVersion>,
    /// Who asked.
    pub by: Arc<str>,
}

/// The answer to one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Carried out, or already so.
    Done,
    /// The version of the rules that now hold.
    Rules(RulesVersion),
    /// The epoch of the map that now holds.
    Map(Epoch),
    /// Not carried out, and nothing changed.
    Refused(Refusal),
}

/// Why a command was not carried out.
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
    /// The map doesn't continue the one in force.
    #[error("the map doesn't continue the one in force, of epoch {0}")]
    MapConflict(Epoch),
    /// A node's program doesn't support the level that is asked for.
    #[error(
        "node {0} runs a program that doesn't support that level: upgrade it, or declare it dead if it is gone"
    )]
    MemberBehind(NodeId),
    /// The level isn't raised so.
    #[error("the cluster runs at feature level {0}, and a level is never lowered")]
    LevelHigher(u32),
    /// The cluster's level isn't one of those that the node supports.
    #[error("the cluster runs at feature level {0}, which this node's program doesn't support")]
    OtherLevel(u32),
    /// Older programs wouldn't understand the command.
    #[error(
        "that takes feature level {0}: when every node runs a program that supports it, raise it with `leasehold feature-level raise`"
    )]
    NeedsLevel(u32),
    /// More than the bound.
    #[error("too many: at most {0}")]
    TooMany(usize),
}
