//! Known bugs of the request path, put back for harnesses. Without the feature `planted` none of this is reached.

use leasehold_consensus::types::GroupId;
use leasehold_model::planted::{self, Bug};
use leasehold_model::{ShardId, Stamp};
use leasehold_shard::{Batch, Command, LimitSpec, Reply, Shard};

use super::Hint;
use crate::clock::{Clock, SystemClock};
use crate::machine::ShardMachine;
use crate::router::local_groups::LocalGroups;

/// What a replica that doesn't serve answers from its own state, if that is the bug: always, or when gossip names this node.
pub(super) fn answer_as_follower(
    local: &LocalGroups,
    hint: &Hint,
    shard: ShardId,
    limits: &[LimitSpec],
    command: &Command,
) -> Option<Reply> {
    let group = GroupId::of_shard(shard);
    let is_planted = planted::is(Bug::FollowerGrants)
        || (planted::is(Bug::GossipPicksOwner) && hint(group) == Some(local.node));
    if !is_planted || local.serves(group) {
        return None;
    }
    let batch = Batch { limits: limits.to_vec(), commands: vec![command.clone()], ..Batch::default() };
    let decide = |machine: &ShardMachine| {
        let anchor = machine.ground().anchor?;
        let mut shard = Shard::restore(machine.shard.snapshot(), machine.bounds()).ok()?;
        let at = Stamp(anchor.stamp.0 + SystemClock.boot().0.saturating_sub(anchor.boot.0));
        shard.apply(&batch, at).pop()
    };
    local.runner.with_machine(group, decide)?
}
