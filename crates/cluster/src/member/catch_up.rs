//! Holds readiness back after a start until it is safe to stop the next node.
//!
//! Invariant: a node first becomes ready when its replicas have what their leaders had committed, and the replicas of dead
//! nodes that can be rebuilt have been. The result is latched, so later elections and moves do not affect readiness.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_model::{NodeId, ShardId};
use leasehold_placement::NodeState;
use tokio::time::{Instant, sleep};

use super::replicas::{REPEATED_ALARM_DURATION, STUCK_AFTER};
use super::{Inner, contact, drain, each_second};
use crate::inspect::group_view::GroupView;
use crate::inspect::status::{self, Statuses};
use crate::warnings::alarms::Alarm;

/// The pause between two checks while the node catches up.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// A node that takes longer to report its replicas counts as down in that check.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shard without a quorum, or a rebuild on other nodes, delays readiness. Afterwards the node serves what it can.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub(super) async fn watch(inner: Arc<Inner>) {
    let Some(services) = inner.services.get() else { return };
    let mut tick = each_second();
    loop {
        tick.tick().await;
        // A region serves without the control group, so its nodes must know the rules and the shard map after
        // a restart. A checkpoint stores them in a snapshot.
        if inner.control.borrow().share_map().is_some_and(|map| map.regions() > 1) {
            services.runner.checkpoint(GroupId::CONTROL).await;
        }
        let mut progress = Progress {
            me: inner.data.node(),
            targets: BTreeMap::new(),
            follows_control_leader: false,
            control_caught_up_at: None,
            was_empty: false,
        };
        let began = Instant::now();
        while !inner.readiness.is_caught_up() && !inner.readiness.is_dead() {
            // The coordinator asks every node.
            let statuses = services.coordinator.statuses(STATUS_TIMEOUT).await;
            let control = Arc::clone(&inner.control.borrow());
            let may_serve_alone = began.elapsed() >= QUORUM_WAIT_MAX && contact::has_regional_quorums(&inner);
            let mut state = progress.check(&control, &statuses, may_serve_alone, Instant::now());
            if progress.follows_control_leader {
                state = state.and(drain::check_earlier_drain(&inner, &control));
            }
            if let Some(why) = state.as_ref().err().filter(|_| began.elapsed() >= STUCK_AFTER) {
                inner.alarms.raise(
                    Alarm::Lagging,
                    format!("not ready after {} s: {why}", began.elapsed().as_secs()),
                    REPEATED_ALARM_DURATION,
                );
            }
            if progress.control_caught_up_at.is_some() {
                inner.readiness.set_control_caught_up();
            }
            inner.readiness.set_caught_up(state);
            sleep(CHECK_EVERY).await;
        }
    }
}

struct Progress {
    me: NodeId,
    /// Each group's commit index when it was first checked. A fixed target is reached under any load.
    targets: BTreeMap<GroupId, u64>,
    /// As of the last check.
    follows_control_leader: bool,
    /// When the control group's replica had caught up.
    control_caught_up_at: Option<Instant>,
    /// Whether the node has been without shards since then, as a new node is at first.
    was_empty: bool,
}

impl Progress {
    /// The error says what the node is waiting for. A node that `may_serve_alone` needs no control leader.
    fn check(
        &mut self,
        control: &Control,
        statuses: &Statuses,
        may_serve_alone: bool,
        now: Instant,
    ) -> Result<(), String> {
        let leaders = status::leader_views(statuses);
        let follows =
            leaders.get(&GroupId::CONTROL).map(|view| self.follows(GroupId::CONTROL, view, statuses));
        self.follows_control_leader = follows == Some(true);
        let current = follows.unwrap_or(may_serve_alone);
        if !current || !control.nodes().contains_key(&self.me) || is_dead(control, self.me) {
            return Err("this node is catching up with the control group".to_owned());
        }
        let waited = now.saturating_duration_since(*self.control_caught_up_at.get_or_insert(now));
        let may_elect = |replicas: &[NodeId]| has_quorum(replicas, statuses) || waited < QUORUM_WAIT_MAX;
        self.was_empty |= control.map().shards.iter().all(|shard| !shard.replicas.contains(&self.me));
        let mut behind = 0;
        for (shard, placement) in (0..).map(ShardId).zip(&control.map().shards) {
            let group = GroupId::of_shard(shard);
            behind += usize::from(match leaders.get(&group) {
                Some(view) => votes(view, self.me) && !self.follows(group, view, statuses),
                None => placement.replicas.contains(&self.me) && may_elect(&placement.replicas),
            });
        }
        if behind > 0 {
            return Err(format!("this node is catching up with {behind} of its shards"));
        }
        let has_voter = |node: NodeId| {
            leaders.values().any(|view| votes(view, node))
                || control
                    .map()
                    .shards
                    .iter()
                    .any(|shard| shard.replicas.contains(&node) && may_elect(&shard.replicas))
        };
        match self.awaited_dead(control, statuses, waited).find(|node| has_voter(*node)) {
            Some(node) => Err(format!("the replicas of dead node {node} are being rebuilt")),
            None => Ok(()),
        }
    }

    /// Whether the local replica is in contact with the leader and has reached its target.
    fn follows(&mut self, group: GroupId, view: &GroupView, statuses: &Statuses) -> bool {
        let target = *self.targets.entry(group).or_insert(view.committed);
        let mut own = statuses.get(&self.me).into_iter().flat_map(|reply| &reply.replicas);
        own.find(|replica| replica.group == group.0).is_some_and(|replica| {
            // A quorum needs only the log, but the shard map and the rules have to be applied.
            let reached = if group == GroupId::CONTROL { replica.applied } else { replica.last_log };
            replica.leader == Some(view.leader) && reached >= Some(target)
        })
    }

    /// The dead nodes whose replacement this node waits for: those with its name, and all others unless an
    /// outage may stall the rebuild. None if there are too few nodes to take the replicas.
    fn awaited_dead<'a>(
        &self,
        control: &'a Control,
        statuses: &Statuses,
        waited: Duration,
    ) -> impl Iterator<Item = NodeId> + use<'a> {
        let replica_hosts = || control.nodes().values().filter(|node| node.member().eligible());
        let has_enough_nodes =
            control.layout().is_some_and(|layout| replica_hosts().count() >= layout.replicas);
        let no_outage = replica_hosts().all(|node| statuses.contains_key(&node.id))
            && control.map().shards.iter().all(|shard| has_quorum(&shard.replicas, statuses));
        // Without a bound, restarting all nodes during a rebuild would leave none of them ready.
        let awaits_all = no_outage && (self.was_empty || waited < QUORUM_WAIT_MAX);
        let name = control.nodes().get(&self.me).map(|node| &node.name);
        let dead = control.nodes().values().filter(|node| node.standing == NodeState::Dead);
        dead.filter(move |node| has_enough_nodes && (awaits_all || Some(&node.name) == name))
            .map(|node| node.id)
    }
}

fn has_quorum(replicas: &[NodeId], statuses: &Statuses) -> bool {
    replicas.iter().filter(|node| statuses.contains_key(node)).count() * 2 > replicas.len()
}

fn votes(view: &GroupView, node: NodeId) -> bool {
    view.voters.iter().any(|voters| voters.contains(&node))
}

pub(super) fn is_dead(control: &Control, node: NodeId) -> bool {
    control.nodes().get(&node).is_some_and(|record| record.standing == NodeState::Dead)
}
