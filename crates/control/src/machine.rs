//! Applies commands to the control group's state, and provides read access to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use leasehold_model::planted::{self, Bug};
use leasehold_model::{Epoch, MonotonicTime, NodeId, RulesVersion, ShardId, Stamp};
use leasehold_placement::{Layout, Member, Move, NodeState, ShardMap, Shards, ShareMap};

use crate::refill::Refills;
use crate::{
    AuditEntry, Cluster, Command, FeatureLevels, NodeRecord, Refusal, Reply, RulesChange, RulesText,
};

/// The control group's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Control {
    pub(crate) clock: MonotonicTime,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) nodes: BTreeMap<NodeId, NodeRecord>,
    pub(crate) rules: BTreeMap<Arc<str>, RulesText>,
    pub(crate) rules_version: RulesVersion,
    pub(crate) rules_since: Stamp,
    pub(crate) map: ShardMap,
    pub(crate) moves: BTreeMap<ShardId, Move>,
    /// 0 before the cluster is created.
    pub(crate) level: u32,
    pub(crate) audit: VecDeque<AuditEntry>,
    /// The state of the regions' refill leases.
    pub(crate) refills: Refills,
}

impl Control {
    /// Audit entries kept. The oldest is dropped, but not for as long as it says why a node is dead.
    pub const AUDIT_MAX: usize = 1_000;
    /// Nodes known, dead ones included; a further one is refused until dead ones are forgotten.
    pub const NODES_MAX: usize = 1_000;
    /// Domains with rules; a further one is refused.
    pub const DOMAINS_MAX: usize = 1_000;
    /// Follows the author, in the audit log, when a node is declared dead at the end of its decommission or during it.
    pub const DECOMMISSION_MARK: &str = ": it was decommissioned";

    /// The empty state, before [`Command::Create`].
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one command at `max(at, last)`.
    pub fn apply(&mut self, command: Command, at: Stamp) -> Reply {
        let at = self.clock.advance(at);
        let outcome = match command {
            Command::Create { cluster, nodes, map } => self.create(cluster, nodes, map, at),
            _ if self.cluster.is_none() => Err(Refusal::NotCreated),
            _ if command.level() > self.feature_level() => Err(Refusal::NeedsLevel(command.level())),
            Command::Register(record) => self.register(record, at),
            Command::Reinstate(record) => self.reinstate(record, at),
            Command::SetStanding { node, standing, by } => self.set_standing(node, standing, &by, at),
            Command::Forget { node, by } => self.forget(node, &by, at),
            Command::Retire { region, by } => Ok(self.retire(&region, &by, at)),
            Command::Rules(change) => self.change_rules(change, at),
            Command::Moving { shard, moving } => {
                self.moves.insert(shard, moving);
                Ok(Reply::Done)
            }
            Command::Moved { shard } => {
                self.moves.remove(&shard);
                Ok(Reply::Done)
            }
            Command::RaiseLevel { level, by } => self.raise_level(level, &by, at),
            Command::SetMap { map } => self.set_map(map),
        };
        outcome.unwrap_or_else(Reply::Refused)
    }

    fn create(
        &mut self,
        cluster: Cluster,
        nodes: Vec<NodeRecord>,
        map: ShardMap,
        at: Stamp,
    ) -> Result<Reply, Refusal> {
        if let Some(existing) = &self.cluster {
            return if *existing == cluster { Ok(Reply::Done) } else { Err(Refusal::Exists) };
        }
        if nodes.len() > Self::NODES_MAX {
            return Err(Refusal::TooMany(Self::NODES_MAX));
        }
        let highest = nodes.iter().map(|record| record.levels.max).min();
        self.level = highest.unwrap_or(FeatureLevels::FIRST.max).max(FeatureLevels::FIRST.max);
        self.append_audit(
            at,
            "founding nodes",
            format!("cluster {} of {} nodes created", cluster.id, nodes.len()),
        );
        self.cluster = Some(cluster);
        self.nodes = nodes.into_iter().map(|record| (record.id, record)).collect();
        self.map = map;
        Ok(Reply::Done)
    }

    fn register(&mut self, record: NodeRecord, at: Stamp) -> Result<Reply, Refusal> {
        if self.nodes.get(&record.id).is_some_and(|known| known.standing == NodeState::Dead) {
            // `Replaced` is the refusal for any node that was declared dead.
            return Err(Refusal::Replaced(record.id));
        }
        self.store_record(record, at)
    }

    /// Registers a node, and makes it active again if it was declared dead.
    fn reinstate(&mut self, record: NodeRecord, at: Stamp) -> Result<Reply, Refusal> {
        let (node, name) = (record.id, Arc::clone(&record.name));
        self.store_record(record, at)?;
        if let Some(known) = self.nodes.get_mut(&node).filter(|known| known.standing == NodeState::Dead) {
            known.standing = NodeState::Active;
            self.append_audit(at, &name, format!("node {node} rejoined"));
        }
        Ok(Reply::Done)
    }

    fn store_record(&mut self, record: NodeRecord, at: Stamp) -> Result<Reply, Refusal> {
        self.check_not_retired(record.id)?;
        if !record.levels.contains(self.feature_level()) {
            return Err(Refusal::OtherLevel(self.feature_level()));
        }
        let same_name = self.nodes.values().find(|known| {
            known.name == record.name && known.id != record.id && known.standing != NodeState::Dead
        });
        if let Some(known) = same_name {
            return Err(Refusal::NameTaken(known.id));
        }
        let full = self.nodes.len() >= Self::NODES_MAX;
        match self.nodes.get_mut(&record.id) {
            Some(known) => *known = NodeRecord { standing: known.standing, ..record },
            None if full => return Err(Refusal::TooMany(Self::NODES_MAX)),
            None => {
                self.append_audit(at, &record.name, format!("node {} joined", record.id));
                self.nodes.insert(record.id, record);
            }
        }
        Ok(Reply::Done)
    }

    fn set_standing(
        &mut self,
        node: NodeId,
        standing: NodeState,
        by: &str,
        at: Stamp,
    ) -> Result<Reply, Refusal> {
        let known = self.nodes.get_mut(&node).ok_or(Refusal::NoSuchNode(node))?;
        if known.standing == standing {
            return Ok(Reply::Done);
        }
        if known.standing == NodeState::Dead {
            return Err(Refusal::Replaced(node));
        }
        let ends_decommission = known.standing == NodeState::Leaving && standing == NodeState::Dead;
        known.standing = standing;
        let needs_mark = ends_decommission
            && self.feature_level() >= FeatureLevels::FINAL_REMOVALS
            && !by.ends_with(Self::DECOMMISSION_MARK);
        let mark = if needs_mark { Self::DECOMMISSION_MARK } else { "" };
        self.append_audit(at, &format!("{by}{mark}"), node_state_text(node, standing));
        Ok(Reply::Done)
    }

    fn forget(&mut self, node: NodeId, by: &str, at: Stamp) -> Result<Reply, Refusal> {
        if !self.nodes.contains_key(&node) {
            return Err(Refusal::NoSuchNode(node));
        }
        if self.map.shards.iter().any(|placement| placement.replicas.contains(&node)) {
            return Err(Refusal::StillHolds(node));
        }
        self.check_not_retired(node)?;
        self.nodes.remove(&node);
        self.append_audit(at, by, format!("node {node} forgotten"));
        Ok(Reply::Done)
    }

    /// Declares a region's nodes dead for good. A marker in place of their address keeps them from rejoining.
    fn retire(&mut self, region: &str, by: &str, at: Stamp) -> Reply {
        for node in self.nodes.values_mut().filter(|node| *node.region == *region) {
            (node.standing, node.peer_address) = (NodeState::Dead, NodeRecord::RETIRED.into());
        }
        self.append_audit(at, by, format!("region {region} retired"));
        Reply::Done
    }

    fn check_not_retired(&self, node: NodeId) -> Result<(), Refusal> {
        if self.nodes.get(&node).is_some_and(NodeRecord::is_retired) {
            Err(Refusal::Replaced(node))
        } else {
            Ok(())
        }
    }

    fn change_rules(&mut self, change: RulesChange, at: Stamp) -> Result<Reply, Refusal> {
        let RulesChange { domain, text, expected, by } = change;
        if expected.is_some_and(|expected| expected != self.rules_version) {
            return Err(Refusal::RulesConflict(self.rules_version));
        }
        let known = self.rules.get(&domain);
        if known.map(|known| &known.text) == text.as_ref() {
            return Ok(Reply::Rules(self.rules_version));
        }
        if known.is_none() && self.rules.len() >= Self::DOMAINS_MAX {
            return Err(Refusal::TooMany(Self::DOMAINS_MAX));
        }
        self.rules_version = RulesVersion(self.rules_version.0 + 1);
        self.rules_since = at;
        let version = self.rules_version;
        self.append_audit(
            at,
            &by,
            format!(
                "rules of {domain} {}, version {version}",
                if text.is_some() { "set" } else { "removed" }
            ),
        );
        match text {
            Some(text) => self.rules.insert(domain, RulesText { text, version }),
            None => self.rules.remove(&domain),
        };
        Ok(Reply::Rules(version))
    }

    fn raise_level(&mut self, level: u32, by: &str, at: Stamp) -> Result<Reply, Refusal> {
        let now = self.feature_level();
        if level <= now {
            return if level == now { Ok(Reply::Done) } else { Err(Refusal::LevelHigher(now)) };
        }
        if let Some(node) = self.node_without(level) {
            return Err(Refusal::MemberBehind(node));
        }
        self.bump_rules_version_if_keys_change(|control| control.level = level);
        self.append_audit(at, by, format!("feature level {level}"));
        Ok(Reply::Done)
    }

    fn set_map(&mut self, map: ShardMap) -> Result<Reply, Refusal> {
        if map == self.map {
            return Ok(Reply::Map(map.epoch));
        }
        if map.epoch.0 != self.map.epoch.0 + 1 || map.shards.len() != self.map.shards.len() {
            return Err(Refusal::MapConflict(self.map.epoch));
        }
        let epoch = if planted::is(Bug::EpochNotBumped) { self.map.epoch } else { map.epoch };
        self.bump_rules_version_if_keys_change(|control| control.map = ShardMap { epoch, ..map });
        Ok(Reply::Map(epoch))
    }

    /// Makes a change. If the same rules then map to other counter keys, they get a new version, so that
    /// nodes and sidecars load them again.
    fn bump_rules_version_if_keys_change(&mut self, change: impl FnOnce(&mut Self)) {
        let (map, shares) = (self.map.clone(), self.share_map());
        change(self);
        if self.share_map() != shares || (shares.is_some() && !self.map.has_homes_of(&map)) {
            self.rules_version = RulesVersion(self.rules_version.0 + 1);
            self.reset_refills();
        }
    }

    pub(crate) fn append_audit(&mut self, at: Stamp, by: &str, what: String) {
        if self.audit.len() >= Self::AUDIT_MAX {
            let index = self.audit_entry_to_drop();
            self.audit.remove(index);
        }
        self.audit.push_back(AuditEntry { at, by: by.into(), what: what.into() });
    }

    /// The oldest entry that does not record the death of a dead node. Those decide whether it may rejoin.
    fn audit_entry_to_drop(&self) -> usize {
        if self.feature_level() < FeatureLevels::FINAL_REMOVALS {
            return 0;
        }
        let dead = self.nodes.values().filter(|record| record.standing == NodeState::Dead);
        let needed: BTreeSet<String> =
            dead.map(|record| node_state_text(record.id, NodeState::Dead)).collect();
        self.audit.iter().position(|entry| !needed.contains(&*entry.what)).unwrap_or(0)
    }

    /// The cluster's constants, once it was created.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// The shard and replica counts, once the cluster was created.
    #[must_use]
    pub fn layout(&self) -> Option<Layout> {
        let cluster = self.cluster.as_ref()?;
        Some(Layout {
            shards: Shards::new(cluster.shards).ok()?,
            replicas: usize::try_from(cluster.replicas).ok()?,
        })
    }

    /// Every node, by id.
    #[must_use]
    pub const fn nodes(&self) -> &BTreeMap<NodeId, NodeRecord> {
        &self.nodes
    }

    /// Every node, as placement sees it.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.nodes.values().map(NodeRecord::member).collect()
    }

    /// Every domain's rules.
    #[must_use]
    pub const fn rules(&self) -> &BTreeMap<Arc<str>, RulesText> {
        &self.rules
    }

    /// The version of the whole rule set.
    #[must_use]
    pub const fn rules_version(&self) -> RulesVersion {
        self.rules_version
    }

    /// When that version became active, on the control group's clock.
    #[must_use]
    pub const fn rules_since(&self) -> Stamp {
        self.rules_since
    }

    /// The shard map in force.
    #[must_use]
    pub const fn map(&self) -> &ShardMap {
        &self.map
    }

    /// Where the regional shares of global limits are. `None`: limits are not divided.
    #[must_use]
    pub fn share_map(&self) -> Option<ShareMap> {
        Self::share_map_at(self.feature_level(), &self.map)
    }

    /// What [`Self::share_map`] is at a feature level and under a shard map.
    #[must_use]
    pub fn share_map_at(level: u32, map: &ShardMap) -> Option<ShareMap> {
        let map = (level >= FeatureLevels::REGION_SHARES).then(|| ShareMap::of(map))??;
        Some(
            if level >= FeatureLevels::REPLICATED_USAGE && map.regions() <= ShareMap::REPLICATED_REGIONS_MAX {
                map.replicated()
            } else {
                map
            },
        )
    }

    /// The epoch of the shard map.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.map.epoch
    }

    /// Replica moves in progress.
    #[must_use]
    pub const fn moves(&self) -> &BTreeMap<ShardId, Move> {
        &self.moves
    }

    /// Whether the map or a move names the node. One of them does for as long as it may vote in a shard.
    #[must_use]
    pub fn may_vote_in_shard(&self, node: NodeId) -> bool {
        self.map.shards.iter().any(|placement| placement.replicas.contains(&node))
            || self.moves.values().any(|moving| moving.to == Some(node) || moving.from == Some(node))
    }

    /// The feature level that the cluster runs at.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.level.max(FeatureLevels::FIRST.max)
    }

    /// The levels that all nodes support that aren't dead; `None` when there is no such level.
    #[must_use]
    pub fn common_levels(&self) -> Option<FeatureLevels> {
        let living = || self.nodes.values().filter(|record| record.standing != NodeState::Dead);
        let (min, max) = (
            living().map(|record| record.levels.min).max()?,
            living().map(|record| record.levels.max).min()?,
        );
        (min <= max).then_some(FeatureLevels { min, max })
    }

    /// A node that is not dead and does not support `level`.
    #[must_use]
    pub fn node_without(&self, level: u32) -> Option<NodeId> {
        let mut living = self.nodes.values().filter(|record| record.standing != NodeState::Dead);
        living.find(|record| !record.levels.contains(level)).map(|record| record.id)
    }

    /// Who changed what and when, oldest first.
    pub fn audit(&self) -> impl DoubleEndedIterator<Item = &AuditEntry> {
        self.audit.iter()
    }

    /// Who last declared the node dead, as long as the audit log has that entry.
    #[must_use]
    pub fn declared_dead_by(&self, node: NodeId) -> Option<&str> {
        let what = node_state_text(node, NodeState::Dead);
        self.audit.iter().rfind(|entry| *entry.what == what).map(|entry| &*entry.by)
    }

    /// The latest timestamp applied.
    #[must_use]
    pub const fn last(&self) -> Stamp {
        self.clock.last()
    }
}

fn node_state_text(node: NodeId, standing: NodeState) -> String {
    let word = match standing {
        NodeState::Active => "active",
        NodeState::Draining => "draining",
        NodeState::Leaving => "leaving",
        NodeState::Dead => "dead",
    };
    format!("node {node} is {word}")
}

#[cfg(test)]
mod tests;
