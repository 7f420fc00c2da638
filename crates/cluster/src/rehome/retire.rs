//! Retires a region that will not return: its nodes are banned, and its shards are recreated empty on this node.
//!
//! The planner finds the new groups, puts them into the map and adds replicas. Invariant: a shard is recreated only after
//! all its nodes are permanently banned, and only if no other node has a replica of it. Otherwise two groups could have the
//! same id.

use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, FeatureLevels, Refusal, Reply};
use leasehold_model::{Epoch, ShardId};
use leasehold_placement::{NodeState, ShardMap};
use leasehold_router::RequestError;

use super::Rehomer;
use crate::inspect::report::{self, GroupReport, ReplicaReport, Report};

/// Longer than for other reports, because a node that answers late would be barred for good. The CLI waits 5 s.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// What is lost by retiring a region.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retirement {
    /// The names of its nodes.
    pub nodes: Vec<Arc<str>>,
    /// The shards whose counters are lost.
    pub shards: Vec<ShardId>,
    /// How many shards the cluster has.
    pub shards_total: usize,
}

/// Why a region was not retired. Repeat the command after the fix that the message names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RetireError {
    /// No node is in the region.
    #[error("there is no region {0:?}; `leasehold members` lists each node's region")]
    NoSuchRegion(String),
    /// A node of the region is still running.
    #[error(
        "{0} is in that region and is running. To remove a running region, run `leasehold decommission` on each of its nodes"
    )]
    Running(Arc<str>),
    /// An unreachable node of another region may hold replicas of the lost shards.
    #[error("{0} is unreachable and not in that region; start it, or declare it dead")]
    Unreachable(Arc<str>),
    /// The control group has lost its quorum.
    #[error(
        "the control group has no quorum; start the nodes that are down, or restore a snapshot with `leasehold snapshot restore`"
    )]
    NoControlQuorum,
    /// A shard lost its quorum, but not all its replicas.
    #[error(
        "shard {0} has no leader, but has replicas outside that region; restore a snapshot with `leasehold snapshot restore`"
    )]
    PartlyLost(ShardId),
    /// Another node has begun to recreate the shards.
    #[error("{0} has begun to retire that region; repeat the command there")]
    Claimed(Arc<str>),
    /// The control group refused.
    #[error("{0}")]
    Refused(Refusal),
    /// The control group did not answer.
    #[error("{0}")]
    Unanswered(#[from] RequestError),
    /// A new replica could not be created.
    #[error("shard {0} could not be created on this node: {1}")]
    Create(ShardId, String),
}

// The `Rehomer` migrates counters between shards when the set of regions changes.
impl Rehomer {
    /// Retires `region` and reports what is lost. `by` is the author for the audit log; without it, this is a dry run.
    pub(crate) async fn retire(&self, region: &str, by: Option<Arc<str>>) -> Result<Retirement, RetireError> {
        let retirement = plan(&report::gather_within(&self.context, false, STATUS_TIMEOUT).await, region)?;
        let Some(by) = by else { return Ok(retirement) };
        let claim = self.claim(region, &retirement.shards)?;
        for command in claim.into_iter().chain([Command::Retire { region: region.into(), by }]) {
            if let Reply::Refused(refusal) = self.command(command).await? {
                return Err(RetireError::Refused(refusal));
            }
        }
        for &shard in &retirement.shards {
            let created = self.context.runner.recreate_group(GroupId::of_shard(shard)).await;
            created.map_err(|error| RetireError::Create(shard, error.to_string()))?;
        }
        Ok(retirement)
    }

    /// Claims the lost shards by making this node their preferred leader. Only one of two concurrent claims succeeds. An
    /// earlier claim holds even if its node is down, because that node may have recreated the shards.
    fn claim(&self, region: &str, shards: &[ShardId]) -> Result<Option<Command>, RetireError> {
        let (control, me) = (self.context.control(), self.context.node);
        let mut map = control.map().clone();
        for (_, placement) in
            (0..).map(ShardId).zip(&mut map.shards).filter(|(shard, _)| shards.contains(shard))
        {
            let other = placement
                .leader
                .replace(me)
                .filter(|&node| node != me)
                .and_then(|node| control.nodes().get(&node));
            if let Some(other) = other.filter(|other| *other.region != *region && !other.is_retired()) {
                return Err(RetireError::Claimed(Arc::clone(&other.name)));
            }
        }
        Ok((map != *control.map())
            .then(|| Command::SetMap { map: ShardMap { epoch: Epoch(map.epoch.0 + 1), ..map } }))
    }
}

fn plan(report: &Report, region: &str) -> Result<Retirement, RetireError> {
    let (inside, outside): (Vec<_>, Vec<_>) =
        report.members.iter().partition(|member| *member.record.region == *region);
    if inside.is_empty() || region.is_empty() {
        return Err(RetireError::NoSuchRegion(region.to_owned()));
    }
    if let Some(member) = inside.iter().find(|member| member.answered) {
        return Err(RetireError::Running(Arc::clone(&member.record.name)));
    }
    if report.control.leader.is_none() {
        return Err(RetireError::NoControlQuorum);
    }
    if let Some(member) =
        outside.iter().find(|member| !member.answered && member.record.standing != NodeState::Dead)
    {
        return Err(RetireError::Unreachable(Arc::clone(&member.record.name)));
    }
    if report.feature_level < FeatureLevels::REGION_SHARES {
        return Err(RetireError::Refused(Refusal::NeedsLevel(FeatureLevels::REGION_SHARES)));
    }
    let lost = |group: &GroupReport| {
        let shard = group.shard.filter(|_| group.leader.is_none())?;
        let is_inside =
            |replica: &ReplicaReport| inside.iter().any(|member| member.record.id == replica.node);
        // A shard without a replica there was lost with another region.
        let is_lost_here = group.replicas.iter().any(is_inside);
        is_lost_here.then(|| {
            if group.replicas.iter().all(is_inside) { Ok(shard) } else { Err(RetireError::PartlyLost(shard)) }
        })
    };
    Ok(Retirement {
        shards: report.shards.iter().filter_map(lost).collect::<Result<_, _>>()?,
        nodes: inside.iter().map(|member| Arc::clone(&member.record.name)).collect(),
        shards_total: report.shards.len(),
    })
}
