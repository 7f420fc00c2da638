//! Admin API types for members, shards and the audit log. They are plain data, so this crate does not depend on `cluster`.

use std::sync::Arc;
use std::time::Duration;

use leasehold_model::{Epoch, NodeId, RulesVersion, ShardId, Stamp};
pub use leasehold_wire::peer::{Role, StateHash};

/// A cluster's status, which the responding node collects from its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus {
    /// A random id, generated at bootstrap.
    pub id: u128,
    /// The configured cluster name.
    pub name: String,
    /// The responding node.
    pub node: NodeId,
    /// Version of the shard map.
    pub epoch: Epoch,
    /// Version of the rules.
    pub rules_version: RulesVersion,
    /// Replicas that a shard should have.
    pub replicas: u32,
    /// The feature level that it runs at.
    pub feature_level: u32,
    /// The highest level that all nodes support that aren't dead.
    pub feature_level_max: u32,
    /// The group that keeps members, rules and the shard map.
    pub control: GroupStatus,
    /// Ascending by name, dead ones last.
    pub members: Vec<MemberStatus>,
    /// In order of shard id.
    pub shards: Vec<GroupStatus>,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Where peers reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// Its failure domain, such as an availability zone.
    pub zone: String,
    /// Its region.
    pub region: String,
    /// Its share of replicas and load, relative to other nodes.
    pub weight: u32,
    /// Its lifecycle state.
    pub standing: NodeState,
    /// Whether it responded to this status request.
    pub answers: bool,
    /// Whether gossip considers it alive.
    pub live: bool,
    /// Whether it votes in the control group.
    pub votes: bool,
    /// Replicas that the shard map gives it.
    pub replicas: u32,
    /// Shards that it leads.
    pub leads: u32,
    /// Counters in all its replicas, including followers. `None` if it did not respond.
    pub keys: Option<u64>,
    /// Its active rules version. `None` if it did not respond.
    pub rules_version: Option<RulesVersion>,
    /// The round-trip time from the responding node, if known.
    pub round_trip: Option<Duration>,
    /// The lowest and the highest feature level that its program supports.
    pub feature_levels: (u32, u32),
    /// Its warnings for operators. Empty if it did not respond.
    pub warnings: Vec<String>,
}

/// A node's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It may hold replicas and lead shards.
    Active,
    /// It keeps its replicas, leads no shard, and reports that it is not ready.
    Draining,
    /// It is being decommissioned, and serves its replicas until they have moved.
    Leaving,
    /// It was unreachable for too long, and its replicas are rebuilt elsewhere.
    Dead,
}

/// The replicas of a shard, or of the control group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The leader, if it responded.
    pub leader: Option<NodeId>,
    /// The preferred leader.
    pub preferred: Option<NodeId>,
    /// The region that holds its replicas, if it is pinned to one.
    pub home: Option<String>,
    /// The number of counters on the leader, if there is one.
    pub keys: Option<u64>,
    /// Ascending by node.
    pub replicas: Vec<ReplicaStatus>,
    /// The replica move in progress, if any.
    pub moving: Option<MoveStatus>,
}

/// One replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The node that holds it.
    pub node: NodeId,
    /// Its Raft role. `None` if the node did not respond or lacks the replica.
    pub role: Option<Role>,
    /// The index of its last applied entry, if the node reported it.
    pub applied: Option<u64>,
    /// How many entries it lags behind the leader's commit index. `None` without a leader.
    pub behind: Option<u64>,
    /// Its state hash, if that was requested and reported.
    pub hash: Option<StateHash>,
}

/// A replica move in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveStatus {
    /// The destination node.
    pub to: Option<NodeId>,
    /// The source node.
    pub from: Option<NodeId>,
    /// `learning` (catching up), `changing` (changing the voters) or `retiring` (removing the old replica).
    pub phase: &'static str,
}

/// An entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// The timestamp on the cluster's clock, which follows wall time.
    pub at: Stamp,
    /// The caller, as the listener identified it.
    pub by: Arc<str>,
    /// What changed.
    pub what: Arc<str>,
}

impl MemberStatus {
    /// The round trip in whole microseconds.
    #[must_use]
    pub fn round_trip_micros(&self) -> Option<u64> {
        self.round_trip.map(|took| u64::try_from(took.as_micros()).unwrap_or(u64::MAX))
    }
}

impl NodeState {
    /// The name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Leaving => "leaving",
            Self::Dead => "dead",
        }
    }

    /// The inverse of [`Self::name`].
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Active, Self::Draining, Self::Leaving, Self::Dead]
            .into_iter()
            .find(|standing| standing.name() == name)
    }
}

/// What is lost when a region is retired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retired {
    /// The names of its nodes.
    pub nodes: Vec<Arc<str>>,
    /// The shards that start again empty.
    pub lost_shards: Vec<ShardId>,
    /// The cluster's shard count.
    pub shards: usize,
}

/// The former name of [`NodeState`].
pub use NodeState as Standing;
