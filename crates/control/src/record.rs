//! The records in the control group's state.

use std::sync::Arc;

use leasehold_model::{NodeId, RulesVersion, Stamp};
use leasehold_placement::{Member, NodeState};

use crate::FeatureLevels;

/// A random id from the cluster's creation. Every data directory and peer connection carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl std::fmt::Display for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The constants that are fixed when a cluster is created.
#[derive(Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Its id.
    pub id: ClusterId,
    /// The secret that counter keys are hashed with. `Debug` omits it.
    pub secret: [u8; 16],
    /// How many shards.
    pub shards: u32,
    /// Replicas of each.
    pub replicas: u32,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("id", &self.id)
            .field("shards", &self.shards)
            .field("replicas", &self.replicas)
            .finish_non_exhaustive()
    }
}

/// One node, as it registered itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// A random id from the creation of its data directory. It is never reused.
    pub id: NodeId,
    /// Its name, unique among the nodes that are not dead.
    pub name: Arc<str>,
    /// Where peers reach it: `host:port`.
    pub peer_address: Arc<str>,
    /// Where gossip reaches it: `host:port`.
    pub gossip_address: Arc<str>,
    /// Where clients reach it.
    pub client_address: Arc<str>,
    /// Its failure domain.
    pub zone: Arc<str>,
    /// Its region.
    pub region: Arc<str>,
    /// Its relative share of replicas, usually 100.
    pub weight: u32,
    /// Its lifecycle state.
    pub standing: NodeState,
    /// The feature levels that its program supports.
    pub levels: FeatureLevels,
}

impl NodeRecord {
    /// Replaces the peer address of a node whose whole region was declared permanently dead.
    pub(crate) const RETIRED: &str = "retired";

    /// Whether its region was [retired](crate::Command::Retire): declared dead, so that none of its nodes can return.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.standing == NodeState::Dead && *self.peer_address == *Self::RETIRED
    }

    /// Converts the record to the input of shard placement.
    #[must_use]
    pub fn member(&self) -> Member {
        Member {
            id: self.id,
            weight: self.weight,
            zone: self.zone.clone(),
            region: self.region.clone(),
            standing: self.standing,
        }
    }
}

/// One domain's rules in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesText {
    /// The YAML text, validated before it was proposed.
    pub text: Arc<str>,
    /// The version at which this text was set.
    pub version: RulesVersion,
}

/// Who changed what and when. At most [`crate::Control::AUDIT_MAX`] are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// When it was applied.
    pub at: Stamp,
    /// The caller, as the admin listener identified them.
    pub by: Arc<str>,
    /// What changed, in words, without any key or value.
    pub what: Arc<str>,
}
