//! What this node does as the leader of a group: whether it serves, what the time is there, what is put into the log.
//!
//! Invariant: a stamp is only taken by a replica that serves, since only that one knows where the group's line stands.

use std::any::Any;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::runner::{ProposeError, Runner};
use leasehold_consensus::types::GroupId;
use leasehold_model::{NodeId, Stamp};
use leasehold_router::AttemptError;
use leasehold_shard::Ground;
use tokio::time::{Instant, sleep};

use crate::machine::{ControlMachine, ShardMachine};
use crate::router::catch_up::CatchUp;
use crate::router::lines::Lines;

/// An entry that isn't applied after so long is given up: its asks are asked again, maybe of another leader. Beyond what a
/// slow disk takes.
pub(crate) const APPLIED_MAX: Duration = Duration::from_secs(2);
/// How often a proposal under way looks whether its replica still serves. One that doesn't may never be told.
const SERVES_EVERY: Duration = Duration::from_millis(50);

/// The groups of this node, as far as it leads them.
#[derive(Debug)]
pub(crate) struct LocalGroups {
    pub(crate) node: NodeId,
    pub(crate) runner: Runner,
    pub(crate) lines: Lines,
    pub(crate) catch_up: CatchUp,
}

impl LocalGroups {
    /// Whether this node answers for the group now.
    pub(crate) fn serves(&self, group: GroupId) -> bool {
        self.runner.is_leader(group)
    }

    /// The other node that leads, as far as this one knows.
    pub(crate) fn hint(&self, group: GroupId) -> Option<NodeId> {
        self.runner.leader(group).filter(|leader| *leader != self.node)
    }

    /// Whether this node leads the group, with or without its Raft lease.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.runner.term_led(group).is_some()
    }

    /// The term and the timestamp of what is proposed or read now. None when this node doesn't serve the group, or is still
    /// reading the other replicas' clocks.
    pub(crate) fn serving(&self, group: GroupId) -> Option<(u64, Stamp)> {
        let term = self.runner.term_led(group)?;
        let stamp = match self.lines.known(group, term) {
            Some(stamp) => stamp,
            None => {
                let ground = self.ground(group)?;
                self.lines.stamp(group, term, || ground)
            }
        };
        // After the timestamp: the process may have been suspended in between.
        self.serves(group).then_some((term, stamp?))
    }

    fn ground(&self, group: GroupId) -> Option<Ground> {
        let (ground, live) = match group.shard() {
            Some(_) => self
                .runner
                .with_machine(group, |machine: &ShardMachine| (machine.ground(), machine.is_live())),
            None => self
                .runner
                .with_machine(group, |machine: &ControlMachine| (machine.ground(), machine.is_live())),
        }?;
        // An ordinary failover continues by the boot clock, even if every wall clock has stepped.
        if live { Some(ground) } else { self.catch_up.resume(group, &self.runner.voters(group), ground) }
    }

    /// Proposes an entry, whose answer is an `A`, and gives it up early when the replica loses its lease: it may be committed
    /// nevertheless.
    pub(crate) async fn propose<A: Any>(
        &self,
        group: GroupId,
        entry: Bytes,
        deadline: Instant,
    ) -> Result<A, AttemptError> {
        // A rule file can take longer to replicate, and a retry would append it again.
        let deadline =
            if group == GroupId::CONTROL { deadline } else { deadline.min(Instant::now() + APPLIED_MAX) };
        let mut proposal = pin!(self.runner.propose(group, entry, deadline));
        loop {
            tokio::select! {
                outcome = &mut proposal => {
                    let answer = outcome.map_err(attempt_error)?.downcast();
                    return Ok(*answer.expect("the group's machine answers so"));
                }
                () = sleep(SERVES_EVERY) => {
                    if !self.serves(group) && !self.runner.is_changing_leader(group) {
                        return Err(AttemptError::Unknown);
                    }
                }
            }
        }
    }
}

const fn attempt_error(error: ProposeError) -> AttemptError {
    match error {
        ProposeError::NotLeader { .. } | ProposeError::NoGroup => AttemptError::NotLeader,
        ProposeError::Overloaded | ProposeError::TooLarge => AttemptError::Overloaded,
        ProposeError::Unknown { .. } => AttemptError::Unknown,
    }
}
