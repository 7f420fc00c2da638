//! Leader balancing: returns shards to their preferred leaders, and transfers all leaderships before shutdown.
//!
//! Invariant: leadership goes only to a voter that is caught up and agrees to lead. A transfer pauses its shard briefly, so
//! balancing makes one at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control, Refusal, Reply};
use leasehold_model::{Epoch, NodeId, ShardId};
use leasehold_placement::{NodeState, Placement, prefer_leader};
use leasehold_task::Staggered;
use leasehold_wire::peer::{Change, ChangeReply, ChangeRequest, ReplicaStatus};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;
use crate::rebalance::change;

/// The pause between two handovers of a node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A preferred leader must be connected for this long first. Otherwise a flapping node would cause repeated pauses.
const CONNECTED_MIN: Duration = Duration::from_secs(5);
/// A shard stays here for at least this long, because its previous leader may be about to stop. One that is led outside
/// its home region does not.
const LED_MIN: Duration = Duration::from_secs(8);
/// The delay before a failed transfer is retried, so that other shards get a turn.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Concurrent transfers before shutdown. They share disk syncs and the shutdown deadline.
const TRANSFERS_MAX: usize = 16;
/// A head start for the better of two successors: more than a round trip between regions.
const ASK_NEXT_AFTER: Duration = Duration::from_millis(300);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times a new preferred leader is proposed while the map keeps changing, before giving up.
const MAP_TRIES_MAX: usize = 8;

/// The timers that decide when a transfer is due.
#[derive(Debug, Default)]
struct TransferTimers {
    connected_since: BTreeMap<NodeId, Instant>,
    /// When this node became each group's leader.
    led_since: BTreeMap<GroupId, Instant>,
    transfer_tried_at: BTreeMap<GroupId, Instant>,
}

/// Returns shards to their preferred leaders, one at a time. Never returns.
pub(crate) async fn run(context: Arc<Context>) {
    let mut timers = TransferTimers::default();
    loop {
        sleep(POLL_INTERVAL).await;
        let now = Instant::now();
        let peers = context.transport.peers().into_iter().filter(|(_, up)| *up).map(|(node, _)| node);
        track_since(&mut timers.connected_since, peers.collect(), now);
        let led = context.runner.groups().into_iter().filter(|group| context.runner.is_leader(*group));
        track_since(&mut timers.led_since, led.collect(), now);
        if let Some((group, to)) = timers.due_transfer(&context.control(), context.node, now) {
            timers.transfer_tried_at.insert(group, now);
            transfer_to_preferred(&context, group, to).await;
        }
    }
}

/// Drops the keys that are no longer present, and records `now` for new ones.
fn track_since<K: Ord>(since: &mut BTreeMap<K, Instant>, present: BTreeSet<K>, now: Instant) {
    since.retain(|key, _| present.contains(key));
    for key in present {
        since.entry(key).or_insert(now);
    }
}

impl TransferTimers {
    /// The shard that should be given to its preferred leader now, or back to its home region while that node is down.
    fn due_transfer(&self, control: &Control, me: NodeId, now: Instant) -> Option<(GroupId, NodeId)> {
        let has_lasted = |since: Option<&Instant>, least: Duration| {
            since.is_some_and(|since| now.saturating_duration_since(*since) >= least)
        };
        let shards = (0..).map(ShardId).zip(&control.map().shards);
        let due = shards.filter_map(|(shard, placement)| {
            let group = GroupId::of_shard(shard);
            let preferred = placement.leader.filter(|node| *node != me)?;
            let goes_home =
                |node: &NodeId| is_at_home(control, placement, *node) && !is_at_home(control, placement, me);
            let at_home = placement.replicas.iter().copied().filter(goes_home);
            let to = std::iter::once(preferred)
                .chain(at_home)
                .find(|node| has_lasted(self.connected_since.get(node), CONNECTED_MIN))?;
            let may_retry =
                self.transfer_tried_at.get(&group).is_none_or(|at| has_lasted(Some(at), RETRY_AFTER));
            let led_min = if goes_home(&to) { Duration::ZERO } else { LED_MIN };
            let due = has_lasted(self.led_since.get(&group), led_min)
                && !control.moves().contains_key(&shard)
                && may_retry;
            due.then_some((group, to))
        });
        due.min_by_key(|(group, _)| self.transfer_tried_at.get(group).copied())
    }
}

fn is_at_home(control: &Control, placement: &Placement, node: NodeId) -> bool {
    control.nodes().get(&node).is_some_and(|record| placement.home.as_ref() == Some(&record.region))
}

async fn transfer_to_preferred(context: &Context, group: GroupId, to: NodeId) {
    let Some(status) = context.runner.status(group).await else { return };
    if !ready(context, &status).contains(&to)
        || change::check_willing_to_lead(context, group, to).await.is_err()
    {
        return;
    }
    match context.leaders.transfer_leadership(group, to, TRANSFER_TIMEOUT).await {
        Ok(()) => tracing::debug!(group = group.0, %to, "gave a group to its preferred leader"),
        Err(error) => tracing::debug!(group = group.0, %to, %error, "leadership transfer failed"),
    }
}

/// Other voters that could lead at once, while the voters aren't changing.
fn ready(context: &Context, status: &ReplicaStatus) -> Vec<NodeId> {
    let [voters] = status.voters.as_slice() else { return Vec::new() };
    let is_ready = |node: &&NodeId| {
        let matched = status.matched.get(node).copied().flatten();
        **node != context.node && context.connected(**node) && is_nearly_caught_up(matched, status.committed)
    };
    voters.iter().filter(is_ready).copied().collect()
}

/// The group is paused while the new leader catches up, so its lag must be small.
fn is_nearly_caught_up(matched: Option<u64>, committed: Option<u64>) -> bool {
    const LAG_MAX: u64 = 256;
    matched.unwrap_or_default().saturating_add(LAG_MAX) >= committed.unwrap_or_default()
}

/// Hands all groups that this node leads to the best other voter of each, many at once.
pub(crate) async fn hand_over(context: &Arc<Context>, within: Duration) {
    let permits = Arc::new(Semaphore::new(TRANSFERS_MAX));
    let mut transfers = JoinSet::new();
    for group in context.runner.groups() {
        let (context, permits) = (Arc::clone(context), Arc::clone(&permits));
        transfers.spawn(async move {
            let _permit = permits.acquire().await;
            if context.runner.is_leader(group) {
                hand_over_one(&context, group).await;
            }
        });
    }
    if timeout(within, async { while transfers.join_next().await.is_some() {} }).await.is_err() {
        tracing::info!("not all groups were handed over in time; the rest will hold elections");
    }
}

/// Returns whether another voter has taken over.
pub(super) async fn hand_over_one(context: &Context, group: GroupId) -> bool {
    let Some(status) = context.runner.status(group).await else { return false };
    let control = context.control();
    let placement = group.shard().and_then(|shard| control.map().shards.get(usize::try_from(shard.0).ok()?));
    let stays =
        |node: NodeId| control.nodes().get(&node).is_some_and(|record| record.standing == NodeState::Active);
    let preferred = |node: NodeId| placement.is_some_and(|placement| placement.leader == Some(node));
    let at_home = |node: NodeId| placement.is_some_and(|placement| is_at_home(&control, placement, node));
    let mut best = ready(context, &status);
    best.sort_by_key(|node| {
        Reverse((stays(*node), preferred(*node), at_home(*node), status.matched.get(node).copied().flatten()))
    });
    let ask = |to| async move { (to, change::check_willing_to_lead(context, group, to).await) };
    // A silent node must not use up the time for a shutdown.
    let mut answers = Staggered::new(best.into_iter().map(ask), ASK_NEXT_AFTER);
    while let Some((to, willing)) = answers.next().await {
        if willing.is_err() {
            continue;
        }
        match context.leaders.transfer_leadership(group, to, TRANSFER_TIMEOUT).await {
            Ok(()) => return true,
            Err(error) => tracing::debug!(group = group.0, %to, %error, "a group wasn't handed over"),
        }
    }
    false
}

/// Transfers a shard's leadership to `to`, and makes that its preferred leader.
pub(crate) async fn move_leader(context: &Context, shard: ShardId, to: NodeId) -> Result<(), String> {
    let control = context.control();
    let index = usize::try_from(shard.0).unwrap_or(usize::MAX);
    let Some(placement) = control.map().shards.get(index) else {
        return Err(format!("there is no shard {shard}: the cluster has {}", control.map().shards.len()));
    };
    if !placement.replicas.contains(&to) {
        let replicas: Vec<String> = placement.replicas.iter().map(ToString::to_string).collect();
        return Err(format!(
            "node {to} has no replica of shard {shard}: choose one of {}",
            replicas.join(", ")
        ));
    }
    let group = GroupId::of_shard(shard);
    change::check_willing_to_lead(context, group, to).await?;
    if placement.home.is_some() && !prefer_leader(&mut control.map().clone(), &control.members(), shard, to) {
        return Err(format!("node {to} can't lead shard {shard}: choose an active node of its home region"));
    }
    let first = context.runner.leader(group).unwrap_or(to);
    let request = ChangeRequest { group: group.0, change: Change::Transfer(to) };
    match change::send_to_leader(context, first, &request).await {
        ChangeReply::Done => {}
        ChangeReply::NotLeader { .. } => return Err("the shard has no leader now: try again".to_owned()),
        ChangeReply::Refused(reason) => return Err(reason),
        ChangeReply::Unknown => return Err(format!("node {to} didn't take over in time")),
    }
    prefer(context, shard, to).await
}

/// Records the preferred leader in the map, so that balancing does not undo the transfer. Another shard may change its
/// leader in exchange.
async fn prefer(context: &Context, shard: ShardId, to: NodeId) -> Result<(), String> {
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    for _ in 0..MAP_TRIES_MAX {
        let control = context.control();
        let mut map = control.map().clone();
        if !prefer_leader(&mut map, &control.members(), shard, to) {
            return Err(format!(
                "node {to} leads now, but not for long: it has left the shard or is being drained"
            ));
        }
        if map == *control.map() {
            return Ok(());
        }
        map.epoch = Epoch(map.epoch.0 + 1);
        match (context.submit_command)(Command::SetMap { map }, deadline).await {
            // This node may not have seen the newest map yet.
            Ok(Reply::Refused(Refusal::MapConflict(_))) => sleep(Duration::from_millis(100)).await,
            Ok(Reply::Refused(refusal)) => return Err(refusal.to_string()),
            Ok(Reply::Done | Reply::Map(_) | Reply::Rules(_)) => return Ok(()),
            Err(error) => return Err(format!("node {to} leads now, but not for long: {error}")),
        }
    }
    Err(format!("node {to} leads now, but not for long: the shard map is changing"))
}

#[cfg(test)]
mod tests;
