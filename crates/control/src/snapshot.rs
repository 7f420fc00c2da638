//! The control state as plain values, for encoding in snapshots and backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_model::{Epoch, MonotonicTime, NodeId, RulesVersion, ShardId, Stamp};
use leasehold_placement::{Move, ShardMap, Shards};

use crate::refill::Refills;
use crate::{AuditEntry, Cluster, ClusterId, Control, NodeRecord, RulesText};

/// Everything a [`Control`] holds, except for the state of its [refill leases](Control::refills).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The latest timestamp applied.
    pub last: Stamp,
    /// The cluster's constants.
    pub cluster: Option<Cluster>,
    /// Every node, ascending by id.
    pub nodes: Vec<NodeRecord>,
    /// Every domain's rules, ascending by domain.
    pub rules: Vec<(Arc<str>, RulesText)>,
    /// The version of the whole rule set.
    pub rules_version: RulesVersion,
    /// When that version came into force.
    pub rules_since: Stamp,
    /// The shard map.
    pub map: ShardMap,
    /// Replica moves in progress, ascending by shard.
    pub moves: Vec<(ShardId, Move)>,
    /// The feature level; 0 before the cluster is created.
    pub level: u32,
    /// Oldest first.
    pub audit: Vec<AuditEntry>,
}

/// Why a snapshot is inconsistent. It is damaged, or was written by another program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// A shard count that no cluster can have.
    #[error("{0} shards are not a power of two up to {max}", max = Shards::MAX)]
    Shards(u32),
    /// The map's length isn't the cluster's.
    #[error("the map holds {map} shards, the cluster {cluster}")]
    MapLength {
        /// Shards in the map.
        map: usize,
        /// Shards of the cluster.
        cluster: u32,
    },
    /// A node id appears twice.
    #[error("node {0} is listed twice")]
    Twice(NodeId),
    /// A domain's version is newer than the whole set's.
    #[error("rules of {0} are newer than the rule set")]
    Newer(Arc<str>),
}

impl Snapshot {
    /// Turns a backup into the initial state of a new cluster with only `node`, and advances its clock to at least `at`. The
    /// rules, the key secret and the shards' home regions stay. `what` goes into the audit log.
    pub fn prepare_for_new_cluster(&mut self, id: ClusterId, node: NodeRecord, at: Stamp, what: &str) {
        self.last = self.last.max(at);
        // By this time, sidecars tell these rules from higher versions that were lost.
        self.rules_since = self.rules_since.max(at);
        if let Some(cluster) = &mut self.cluster {
            cluster.id = id;
        }
        self.map.epoch = Epoch(self.map.epoch.0.saturating_add(1));
        for placement in &mut self.map.shards {
            placement.replicas = vec![node.id];
            placement.leader = Some(node.id);
        }
        self.moves.clear();
        let excess = (self.audit.len() + 1).saturating_sub(Control::AUDIT_MAX);
        self.audit.drain(..excess);
        self.audit.push(AuditEntry { at: self.last, by: Arc::clone(&node.name), what: what.into() });
        self.nodes = vec![node];
    }
}

impl Control {
    /// Exports the state as plain values.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            last: self.last(),
            cluster: self.cluster.clone(),
            nodes: self.nodes.values().cloned().collect(),
            rules: self.rules.iter().map(|(domain, rules)| (domain.clone(), rules.clone())).collect(),
            rules_version: self.rules_version,
            rules_since: self.rules_since,
            map: self.map.clone(),
            moves: self.moves.iter().map(|(shard, moving)| (*shard, *moving)).collect(),
            level: self.level,
            audit: self.audit.iter().cloned().collect(),
        }
    }

    /// A machine that continues from `snapshot`.
    ///
    /// # Errors
    /// [`RestoreError`] names what contradicts itself.
    pub fn restore(snapshot: Snapshot) -> Result<Self, RestoreError> {
        if let Some(cluster) = &snapshot.cluster {
            Shards::new(cluster.shards).map_err(|_| RestoreError::Shards(cluster.shards))?;
            if usize::try_from(cluster.shards) != Ok(snapshot.map.shards.len()) {
                return Err(RestoreError::MapLength {
                    map: snapshot.map.shards.len(),
                    cluster: cluster.shards,
                });
            }
        }
        let mut seen = BTreeSet::new();
        if let Some(node) = snapshot.nodes.iter().find(|node| !seen.insert(node.id)) {
            return Err(RestoreError::Twice(node.id));
        }
        if let Some((domain, _)) =
            snapshot.rules.iter().find(|(_, rules)| rules.version > snapshot.rules_version)
        {
            return Err(RestoreError::Newer(domain.clone()));
        }
        Ok(Self {
            clock: MonotonicTime::from(snapshot.last),
            cluster: snapshot.cluster,
            nodes: snapshot.nodes.into_iter().map(|node| (node.id, node)).collect(),
            rules: snapshot.rules.into_iter().collect(),
            rules_version: snapshot.rules_version,
            rules_since: snapshot.rules_since,
            map: snapshot.map,
            moves: snapshot.moves.into_iter().collect(),
            level: snapshot.level,
            audit: snapshot.audit.into(),
            refills: Refills::default(),
        })
    }
}
