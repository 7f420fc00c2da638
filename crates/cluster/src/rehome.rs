//! Migrates counters when a cluster begins to divide its global limits among regions, and when a region is added or
//! *retired*, that is, removed for good. A shard's *home* is the region that hosts it, and a *target* is a new counter with
//! the usage that it must get.
//!
//! Both events change the keys of per-region counters. Usage is copied to the new keys before the control
//! group *switches* to the new map or feature level, and what the old counters gained meanwhile is added
//! afterwards. Invariant: only a settlement lowers a counter that is in use, so a step that fails or is repeated can only
//! over-count. If the node stops between the switch and the second copy, usage during the first is forgotten.

mod changes;
mod copy;
mod retire;
mod targets;
mod usage;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control, FeatureLevels, Refusal, Reply};
use leasehold_model::{Epoch, ShardId};
use leasehold_placement::{NodeState, ShardMap, assign, rehome, with_next_homes};
use leasehold_router::{ControlReply, RequestError};
use leasehold_shard::Bounds;
use leasehold_task::block_in_place;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

pub use self::retire::{RetireError, Retirement};
use self::targets::Migration;
use crate::archive::export::Backups;
use crate::context::Context;
use crate::router::Router;
use crate::warnings::alarms::Alarm;

/// How often the control group's leader checks for added or removed regions.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed change, which has read every shard. It doubles with each further failure.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(15);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after the switch nodes may still charge the old counters.
const SWITCH_TIME: Duration = Duration::from_secs(2);
/// How many times new homes are proposed while replica moves keep changing the map, and the pause in between.
const SWITCH_ATTEMPTS: usize = 50;
const SWITCH_PAUSE: Duration = Duration::from_millis(100);

/// Why counters were not moved. Try again when every region is up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RehomeError {
    /// A shard's counters could not be read.
    #[error("the counters of shard {0} could not be read")]
    Read(ShardId),
    /// A shard did not take the copies.
    #[error("shard {0} did not accept the copied counters")]
    Write(ShardId),
    /// The copies would leave a shard no room for new keys.
    #[error(
        "shard {0} has no room for the copied counters; raise counters.keys_per_domain_max and counters.keys_max on all nodes"
    )]
    NoRoom(ShardId),
    /// The control group did not answer.
    #[error("{0}")]
    Unanswered(#[from] RequestError),
}

/// Runs counter migrations. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Rehomer {
    pub(crate) context: Arc<Context>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) router: Router,
    pub(crate) bounds: Bounds,
    /// Held while the feature level is raised. Concurrent migrations would each add the same usage after the
    /// switch.
    pub(crate) level_raise_lock: Arc<Mutex<()>>,
}

impl Rehomer {
    /// Raises the feature level. If that gives global counters new keys, their used quota is carried over.
    pub(crate) async fn raise_level(&self, level: u32, by: Arc<str>) -> Result<Reply, RehomeError> {
        let _raising = self.level_raise_lock.lock().await;
        let control = self.context.control();
        let raise = |level| self.command(Command::RaiseLevel { level, by: Arc::clone(&by) });
        if level <= control.feature_level()
            || Control::share_map_at(level, control.map()) == control.share_map()
        {
            return Ok(raise(level).await?);
        }
        // The control group would refuse too, but only after the copy.
        if let Some(outdated_node) = control.node_without(level) {
            return Ok(Reply::Refused(Refusal::MemberBehind(outdated_node)));
        }
        // First raise it to the level at which shards can store the new counters.
        if control.feature_level() < FeatureLevels::SHARE_FORMATS
            && let refused @ Reply::Refused(_) = raise(FeatureLevels::SHARE_FORMATS).await?
        {
            return Ok(refused);
        }
        self.carry_over_at(level, &control, control.map(), raise(level)).await
    }

    /// While this node leads the control group, reassigns shards when regions are added or removed. Never returns.
    pub(crate) async fn run(self) {
        let mut retry_after = RETRY_AFTER_MIN;
        let (started, mut seen_regions, mut has_logged_wait) = (Instant::now(), BTreeSet::new(), false);
        loop {
            sleep(POLL_INTERVAL).await;
            let (control, term) = (self.context.control(), self.context.runner.term_led(GroupId::CONTROL));
            seen_regions.extend(control.nodes().values().map(|node| Arc::clone(&node.region)));
            // A restored cluster starts as one node. Its other regions would lose their regional counters with their shards.
            let mut homes = control.map().shards.iter().filter_map(|shard| shard.home.as_ref());
            if started.elapsed() < self.context.replace_after
                && let Some(region) = homes.find(|home| !seen_regions.contains(*home))
            {
                if term.is_some() && !std::mem::replace(&mut has_logged_wait, true) {
                    tracing::info!(%region, "regions are not changed until this one has a node, or `replace_after_seconds` pass");
                }
                continue;
            }
            let Some(next) = self.next_homes(&control) else { continue };
            match self.carry_over(&control, &next, self.set_homes(control.map(), &next, term)).await {
                Ok(Reply::Map(_)) => {
                    retry_after = RETRY_AFTER_MIN;
                    continue;
                }
                Ok(reply) => tracing::warn!(?reply, "the shards' home regions were not changed"),
                Err(error @ RehomeError::NoRoom(_)) => {
                    let text = format!("a region cannot be added or removed: {error}");
                    // Lasts until the next attempt has failed, too.
                    self.context.alarms.raise(Alarm::Keys, text, retry_after + RETRY_AFTER_MIN);
                }
                Err(error) => tracing::warn!(%error, "the shards' home regions were not changed"),
            }
            sleep(retry_after).await;
            retry_after = (retry_after * 2).min(RETRY_AFTER_MAX);
        }
    }

    /// `None` unless homes should change, and every shard can be expected to answer.
    fn next_homes(&self, control: &Control) -> Option<ShardMap> {
        if !self.context.runner.is_leader(GroupId::CONTROL)
            || control.feature_level() < FeatureLevels::REGION_SHARES
        {
            return None;
        }
        let next = rehome(control.map(), &control.members(), control.layout()?.replicas)?;
        let living =
            || control.nodes().values().filter(|node| node.standing != NodeState::Dead).map(|node| node.id);
        let all_shards_have_live_replica =
            control.map().shards.iter().all(|shard| living().any(|node| shard.replicas.contains(&node)));
        (all_shards_have_live_replica
            && living().all(|node| self.context.connected(node))
            && !awaits_replicas(control))
        .then_some(next)
    }

    /// Proposes the homes of `next` on the newest map, as long as that has the homes of `old`.
    ///
    /// A later leader than that of `term` runs the change again. Only the node that switches may succeed, because each would add
    /// the same usage afterwards.
    async fn set_homes(
        &self,
        old: &ShardMap,
        next: &ShardMap,
        term: Option<u64>,
    ) -> Result<Reply, RequestError> {
        let mut unanswered = None;
        for _ in 0..SWITCH_ATTEMPTS {
            let mut map = self.context.control().map().clone();
            if map.has_homes_of(next) && unanswered.is_some() {
                return Ok(Reply::Map(map.epoch));
            } else if !map.has_homes_of(old) || self.context.runner.term_led(GroupId::CONTROL) != term {
                break;
            }
            map.epoch = Epoch(map.epoch.0 + 1);
            map.shards
                .iter_mut()
                .zip(&next.shards)
                .for_each(|(shard, next)| shard.home.clone_from(&next.home));
            match self.router.control_reply(Command::SetMap { map }, Instant::now() + COMMAND_TIMEOUT).await {
                Ok(ControlReply { reply: reply @ Reply::Map(_), .. }) => return Ok(reply),
                // It may conflict with a map that follows its own first attempt.
                Ok(ControlReply { repeated: true, .. }) => unanswered = Some(RequestError::Deadline),
                Ok(_) => {}
                Err(error) => unanswered = Some(error),
            }
            sleep(SWITCH_PAUSE).await;
        }
        unanswered
            .map_or_else(|| Ok(Reply::Refused(Refusal::MapConflict(self.context.control().epoch()))), Err)
    }

    /// Copies usage to the counters' keys under the map `next`, and runs `switch` to activate that map.
    async fn carry_over(
        &self,
        control: &Control,
        next: &ShardMap,
        switch: impl Future<Output = Result<Reply, RequestError>>,
    ) -> Result<Reply, RehomeError> {
        self.carry_over_at(control.feature_level(), control, next, switch).await
    }

    /// Like [`Self::carry_over`], for a switch that results in this feature level.
    async fn carry_over_at(
        &self,
        level: u32,
        control: &Control,
        next: &ShardMap,
        switch: impl Future<Output = Result<Reply, RequestError>>,
    ) -> Result<Reply, RehomeError> {
        let migration = Arc::new(Migration::new(control, next, level).ok_or(RequestError::Forming)?);
        tracing::info!(regions = migration.regions(), "copying used quota to the regions' new counters");
        let copied = Arc::new(self.compute_targets(&migration, None).await?);
        self.charge_targets(&migration, &copied, None).await?;
        let reply = switch.await;
        // Without a reply the switch may have happened. If not, the second copy is harmless.
        if matches!(reply, Ok(Reply::Refused(_))) {
            return Ok(reply?);
        }
        sleep(SWITCH_TIME).await;
        let second_pass = async {
            let targets = self.compute_targets(&migration, Some(&copied)).await?;
            let charged = self.charge_targets(&migration, &targets, Some(&copied)).await;
            block_in_place(|| drop((targets, copied)));
            charged
        };
        match second_pass.await {
            Ok(()) => tracing::info!(regions = migration.regions(), "used quota is carried over"),
            Err(error) => tracing::warn!(%error, "usage during the last few seconds was not carried over"),
        }
        Ok(reply?)
    }

    async fn command(&self, command: Command) -> Result<Reply, RequestError> {
        self.router.command(command, Instant::now() + COMMAND_TIMEOUT).await
    }
}

/// Whether a shard of a region that is being removed has yet to arrive in its next home. A retired region is not waited for:
/// its shards are empty, and would admit its keys' limits again meanwhile.
fn awaits_replicas(control: &Control) -> bool {
    let (map, members) = (control.map(), control.members());
    let target = control
        .layout()
        .and_then(|layout| assign(&layout, &members, &with_next_homes(map, &members, layout.replicas)).ok());
    let is_retired =
        |home: &Arc<str>| control.nodes().values().any(|node| node.region == *home && node.is_retired());
    map.shards.iter().zip(target.iter().flat_map(|target| &target.shards)).any(|(shard, target)| {
        shard.home != target.home
            && !shard.home.as_ref().is_some_and(is_retired)
            && !target.replicas.iter().all(|node| shard.replicas.contains(node))
    })
}

#[cfg(test)]
mod tests;
