//! Reconciles this node with the control state: peer addresses, local replicas and preferred leaders.
//!
//! Invariant: only the nodes in the first shard map create a group, with that map's voters. Any other replica starts empty
//! and waits for its leader. A replica is removed only if neither the map nor a move names this node, and the group's
//! leader has just confirmed that it is not a member. The local control state may be stale, and so may a reply from before
//! a suspend.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::runner::{CreateError, Runner};
use leasehold_consensus::transport::Transport;
use leasehold_consensus::types::GroupId;
use leasehold_control::{Control, FeatureLevels, NodeRecord};
use leasehold_model::{Nanos, NodeId, ShardId};
use leasehold_placement::{self as placement, Layout, NodeState, ShardMap, Shards};
use leasehold_wire::peer::{BootstrapRecord, StatusReply, StatusRequest};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock::Clock;
use crate::data::{DataDir, on_blocking_thread};
use crate::error::StartError;
use crate::peers::calls::STATUS;

/// How often to reconcile when nothing changes, which retries failed steps.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum age of the leader's confirmation when a replica is removed. Becoming a voter again takes longer: the planner
/// must start a move, the replica must catch up, and the group must change its voters.
const ANSWER_AGE_MAX: Nanos = Nanos::from_millis(1_500);

/// What to do about the replica of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Create the group with these voters.
    Create(GroupId, BTreeSet<NodeId>),
    /// Start an empty replica, which waits for the group's leader.
    StartEmpty(GroupId),
    /// Remove the replica, if the group's leader agrees.
    Remove(GroupId),
}

/// A fatal error during reconciliation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReconcileError {
    /// The cluster runs at a level that this program doesn't support.
    #[error("{0}")]
    Level(StartError),
    /// A replica can't be started.
    #[error("a replica can't be started: {0}")]
    Replica(#[from] CreateError),
    /// A replica can't be removed.
    #[error("a replica can't be removed: {0}")]
    Remove(std::io::Error),
}

/// Computes the first shard map from the bootstrap record. Every initial member gets the same result.
pub(crate) fn first_map(bootstrap_record: &BootstrapRecord) -> Option<ShardMap> {
    let layout = Layout {
        shards: Shards::new(bootstrap_record.cluster.shards).ok()?,
        replicas: usize::try_from(bootstrap_record.cluster.replicas).ok()?,
    };
    let members: Vec<_> = bootstrap_record.founders.iter().map(NodeRecord::member).collect();
    placement::first_map(&layout, &members).ok()
}

/// The actions that bring the replicas on `me` in line with the map.
///
/// An assigned replica can be missing because this initial member never created it, or because the node saw the map without
/// the move that led to it. An initial voter creates the group, since it may not exist anywhere else either.
pub(crate) fn replica_actions(
    control: &Control,
    initial_map: Option<&ShardMap>,
    me: NodeId,
    local_groups: &BTreeSet<GroupId>,
) -> Vec<Action> {
    let action_for = |(shard, placement): (ShardId, &leasehold_placement::Placement)| {
        let group = GroupId::of_shard(shard);
        let moving = control.moves().get(&shard);
        let incoming = moving.is_some_and(|moving| moving.to == Some(me));
        let outgoing = moving.is_some_and(|moving| moving.from == Some(me));
        let assigned = placement.replicas.contains(&me);
        match (local_groups.contains(&group), assigned, incoming) {
            (true, false, false) if !outgoing => Some(Action::Remove(group)),
            (true, _, _) | (false, false, false) => None,
            (false, _, true) => Some(Action::StartEmpty(group)),
            (false, true, false) => Some(initial_voters(control, initial_map, shard).map_or(
                Action::StartEmpty(group),
                |voters| {
                    if voters.contains(&me) {
                        Action::Create(group, voters)
                    } else {
                        Action::StartEmpty(group)
                    }
                },
            )),
        }
    };
    (0..).map(ShardId).zip(&control.map().shards).filter_map(action_for).collect()
}

fn initial_voters(
    control: &Control,
    initial_map: Option<&ShardMap>,
    shard: ShardId,
) -> Option<BTreeSet<NodeId>> {
    let map = if control.epoch().0 == 1 { Some(control.map()) } else { initial_map };
    let placement = map?.shards.get(usize::try_from(shard.0).ok()?)?;
    Some(placement.replicas.iter().copied().collect())
}

/// Whether the replica is still unassigned, and the leader's confirmation is recent enough to act on.
pub(crate) fn may_remove(
    control: &Control,
    initial_map: Option<&ShardMap>,
    me: NodeId,
    group: GroupId,
    answer_age: Nanos,
) -> bool {
    let unwanted =
        replica_actions(control, initial_map, me, &BTreeSet::from([group])).contains(&Action::Remove(group));
    unwanted && answer_age <= ANSWER_AGE_MAX
}

/// Whether the node is being decommissioned and its shards have moved, or are about to finish moving.
pub(crate) fn is_leaving_with_shards_moved(control: &Control, node: NodeId) -> bool {
    let stays = |(shard, placement): (ShardId, &placement::Placement)| {
        placement.replicas.contains(&node)
            && control.moves().get(&shard).is_none_or(|moving| moving.from != Some(node))
    };
    control.nodes().get(&node).is_some_and(|record| record.standing == NodeState::Leaving)
        && !(0..).map(ShardId).zip(&control.map().shards).any(stays)
}

/// Whether the node is being decommissioned, and the map gives it no replica any more.
pub(crate) fn is_leaving_and_empty(control: &Control, node: NodeId) -> bool {
    control.nodes().get(&node).is_some_and(|record| record.standing == NodeState::Leaving)
        && !holds_shards(control, node)
}

fn holds_shards(control: &Control, node: NodeId) -> bool {
    control.map().shards.iter().any(|shard| shard.replicas.contains(&node))
}

/// The addresses of all other nodes that are not dead.
pub(crate) fn peer_addresses(control: &Control, me: NodeId) -> BTreeMap<NodeId, Arc<str>> {
    let others = control.nodes().values().filter(|node| node.id != me && node.standing != NodeState::Dead);
    others.map(|node| (node.id, Arc::clone(&node.peer_address))).collect()
}

/// The reconciliation loop.
pub(crate) struct Reconciler {
    pub(crate) me: NodeId,
    pub(crate) data: Arc<DataDir>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runner: Runner,
    pub(crate) transport: Transport,
    pub(crate) control: watch::Receiver<Arc<Control>>,
    pub(crate) initial_map: Option<ShardMap>,
    /// Whether the disk is full, in which case the node does not seek leadership.
    pub(crate) disk_full: watch::Receiver<bool>,
    /// The feature levels that this program supports.
    pub(crate) levels: FeatureLevels,
    /// The feature level last stored in the metadata.
    pub(crate) stored_level: u32,
    /// Set when this node's decommission has finished.
    pub(crate) decommissioned: watch::Sender<bool>,
    /// Whether the node was being decommissioned in the previous pass.
    pub(crate) was_leaving: bool,
    /// The addresses that this gave the transport last. One is given again only when it changes, so a rediscovered one stays.
    pub(crate) known_addresses: BTreeMap<NodeId, Arc<str>>,
    /// The addresses in the control state of the previous pass.
    pub(crate) registered_addresses: Option<BTreeMap<NodeId, Arc<str>>>,
    /// Whether the control state has caught up since this node started.
    pub(crate) is_caught_up: Box<dyn Fn() -> bool + Send + Sync>,
    /// The leadership preferences last given to the runner.
    pub(crate) prefers_to_lead: BTreeMap<GroupId, bool>,
}

impl Reconciler {
    /// Reconciles until the control group's replica is gone, or this node was decommissioned.
    ///
    /// # Errors
    /// A [`ReconcileError`] is fatal.
    pub(crate) async fn run(mut self) -> Result<(), ReconcileError> {
        loop {
            let control = Arc::clone(&self.control.borrow_and_update());
            if control.cluster().is_some() {
                self.check_level(&control).await?;
                if self.has_left(&control) {
                    self.decommissioned.send_replace(true);
                    return Ok(());
                }
                self.follow(&control).await?;
            }
            let changed = async {
                tokio::select! {
                    changed = self.control.changed() => changed.is_ok(),
                    changed = self.disk_full.changed() => changed.is_ok(),
                }
            };
            if let Ok(false) = timeout(POLL_INTERVAL, changed).await {
                return Ok(());
            }
        }
    }

    /// Fails if this binary does not support the cluster's feature level. Otherwise stores the level for the next start.
    async fn check_level(&mut self, control: &Control) -> Result<(), ReconcileError> {
        let level = control.feature_level();
        if !self.levels.contains(level) {
            return Err(ReconcileError::Level(StartError::Level { level, supported: self.levels }));
        }
        if level != self.stored_level {
            match on_blocking_thread(&self.data, move |data| data.set_level(level)).await {
                Ok(()) => self.stored_level = level,
                // The next pass retries. The level is also in the Raft log.
                Err(error) => tracing::warn!(%error, "the feature level could not be stored"),
            }
        }
        Ok(())
    }

    /// Whether this node's decommission has finished. A node that is dead for another reason keeps its replicas running:
    /// it may be reinstated, or be replaying the log from before it was.
    fn has_left(&mut self, control: &Control) -> bool {
        let standing = control.nodes().get(&self.me).map(|node| node.standing);
        if standing != Some(NodeState::Dead) {
            self.was_leaving = standing == Some(NodeState::Leaving);
            return false;
        }
        self.was_leaving && !holds_shards(control, self.me)
    }

    async fn follow(&mut self, control: &Control) -> Result<(), ReconcileError> {
        self.update_addresses(control).await;
        let local_groups = self.runner.groups().into_iter().collect();
        let (removals, rest): (Vec<_>, Vec<_>) =
            replica_actions(control, self.initial_map.as_ref(), self.me, &local_groups)
                .into_iter()
                .partition(|action| matches!(action, Action::Remove(_)));
        for action in rest {
            self.execute(control, action).await?;
        }
        self.update_preferred(control);
        for action in removals {
            self.execute(control, action).await?;
        }
        Ok(())
    }

    /// After a restart the control state is that of a snapshot, and the stored addresses are newer. Without them, the voters
    /// that have joined since could elect no leader. Until the state has caught up, only its changes are followed.
    async fn update_addresses(&mut self, control: &Control) {
        let (mut peer_addresses, is_caught_up) = (peer_addresses(control, self.me), (self.is_caught_up)());
        let previous = self
            .registered_addresses
            .replace(peer_addresses.clone())
            .unwrap_or_else(|| peer_addresses.clone());
        for (node, stored) in self.known_addresses.iter().filter(|_| !is_caught_up) {
            if previous.get(node) == peer_addresses.get(node) {
                peer_addresses.insert(*node, Arc::clone(stored));
            }
        }
        // A restored node has none until it starts.
        peer_addresses.retain(|_, address| !address.is_empty());
        let known: BTreeSet<NodeId> = self.transport.peers().into_iter().map(|(node, _)| node).collect();
        for (node, address) in &peer_addresses {
            if self.known_addresses.get(node) != Some(address) || !known.contains(node) {
                self.transport.set_peer(*node, address);
            }
        }
        let is_gone = |node: &&NodeId| {
            !peer_addresses.contains_key(node) && (is_caught_up || previous.contains_key(node))
        };
        for gone in known.iter().filter(is_gone) {
            self.transport.remove_peer(*gone);
        }
        if self.known_addresses != peer_addresses {
            let peers: Vec<_> = peer_addresses.iter().map(|(node, at)| (*node, Arc::clone(at))).collect();
            match on_blocking_thread(&self.data, move |data| data.set_peers(&peers)).await {
                Ok(()) => self.known_addresses = peer_addresses,
                // The next pass retries. Until then, a restart falls back to the seeds.
                Err(error) => tracing::warn!(%error, "the peers' addresses could not be stored"),
            }
        }
    }

    async fn execute(&mut self, control: &Control, action: Action) -> Result<(), ReconcileError> {
        tracing::debug!(?action, epoch = control.epoch().0, "replica");
        let outcome = match action {
            Action::Create(group, voters) => self.runner.create_group(group, &voters).await,
            Action::StartEmpty(group) => self.runner.join_group(group).await,
            Action::Remove(group) => {
                self.remove(control, group).await?;
                Ok(())
            }
        };
        match outcome {
            Ok(()) | Err(CreateError::Exists) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes a replica if the group's leader confirms. If the confirmation is too old, the next pass retries.
    async fn remove(&mut self, control: &Control, group: GroupId) -> Result<(), ReconcileError> {
        let asked_at = self.clock.boot();
        if !self.leader_confirms_removal(control, group).await {
            return Ok(());
        }
        let now = Arc::clone(&self.control.borrow());
        let answer_age = self.clock.boot().since(asked_at);
        if !may_remove(&now, self.initial_map.as_ref(), self.me, group, answer_age) {
            tracing::debug!(group = group.0, age = answer_age.0, "a replica stays: the answer is too old");
            return Ok(());
        }
        self.runner.remove_group(group).await.map_err(ReconcileError::Remove)?;
        self.prefers_to_lead.remove(&group);
        Ok(())
    }

    /// Whether the group's leader reports that this node is neither a voter nor a learner.
    async fn leader_confirms_removal(&self, control: &Control, group: GroupId) -> bool {
        let replicas = group.shard().and_then(|shard| usize::try_from(shard.0).ok());
        let replicas = replicas.and_then(|shard| control.map().shards.get(shard));
        for node in replicas.iter().flat_map(|placement| &placement.replicas) {
            let request = StatusRequest { groups: vec![group.0], hash: false }.encode();
            let answer = self.transport.call(*node, STATUS, GroupId::CONTROL, request, STATUS_TIMEOUT).await;
            let Some(reply) = answer.ok().and_then(|answer| StatusReply::decode(answer).ok()) else {
                continue;
            };
            let led = reply.replicas.into_iter().find(|replica| replica.group == group.0 && replica.serving);
            if let Some(led) = led {
                let votes = led.voters.iter().any(|voters| voters.contains(&self.me));
                return !votes && !led.learners.contains(&self.me);
            }
        }
        false
    }

    fn update_preferred(&mut self, control: &Control) {
        let disk_full = *self.disk_full.borrow_and_update();
        let drained = control.nodes().get(&self.me).is_some_and(|node| node.standing == NodeState::Draining);
        for (shard, placement) in (0..).map(ShardId).zip(&control.map().shards) {
            let group = GroupId::of_shard(shard);
            let prefers_to_lead = placement.leader == Some(self.me) && !disk_full && !drained;
            if self.runner.leadership(group).is_none() {
                self.prefers_to_lead.remove(&group);
            } else if self.prefers_to_lead.insert(group, prefers_to_lead) != Some(prefers_to_lead) {
                self.runner.prefer(group, prefers_to_lead);
            }
        }
    }
}

#[cfg(test)]
mod tests;
