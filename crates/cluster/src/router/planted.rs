//! Deliberate bugs in the request path, which show that the test harnesses catch them. They run only with the
//! feature `planted`.

use leasehold_consensus::types::GroupId;
use leasehold_model::planted::{self, Bug};
use leasehold_model::{ShardId, Stamp};
use leasehold_shard::{Batch, Command, LimitSpec, Reply, Shard};

use super::Hint;
use crate::clock::{Clock, SystemClock};
use crate::machine::ShardMachine;
use crate::router::local_groups::LocalGroups;

/// Answers from a follower's own state: always under `FollowerGrants`, and under `GossipPicksOwner` if gossip
/// names this node as leader.
pub(super) fn answer_as_follower(
    local: &LocalGroups,
    gossiped_leader: &Hint,
    shard: ShardId,
    limits: &[LimitSpec],
    command: &Command,
) -> Option<Reply> {
    let group = GroupId::of_shard(shard);
    let is_planted = planted::is(Bug::FollowerGrants)
        || (planted::is(Bug::GossipPicksOwner) && gossiped_leader(group) == Some(local.node));
    if !is_planted || local.serves(group) {
        return None;
    }
    let batch = Batch::of(limits.to_vec(), command.clone());
    let decide = |machine: &ShardMachine| {
        // The newest applied timestamp, with the boot time at which it arrived.
        let anchor = machine.clock_origin().anchor?;
        let mut shard = Shard::restore(machine.shard.snapshot(), machine.bounds()).ok()?;
        let at = Stamp(anchor.stamp.0 + SystemClock.boot().0.saturating_sub(anchor.boot.0));
        shard.apply(&batch, at).pop()
    };
    local.runner.with_machine(group, decide)?
}
