//! The router's access to this node's Raft replicas: leadership checks, timestamps and proposals.
//!
//! Invariant: only a serving leader issues timestamps, because only it knows the group's current time.

use std::any::Any;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::runner::{ProposeError, Runner};
use leasehold_consensus::types::GroupId;
use leasehold_model::{NodeId, Stamp};
use leasehold_router::AttemptError;
use leasehold_shard::ClockOrigin;
use tokio::time::{Instant, sleep};

use crate::machine::{ControlMachine, ShardMachine};
use crate::router::catch_up::ClockCatchUp;
use crate::router::group_clocks::GroupClocks;

/// The timeout of a proposal, longer than a slow disk takes. The entry's requests are then retried, possibly
/// at another leader.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a pending proposal checks that this node still serves the group. A deposed leader may never
/// learn the outcome.
const LEADERSHIP_POLL: Duration = Duration::from_millis(50);

/// This node's Raft replicas, and the clocks of the groups that it leads.
#[derive(Debug)]
pub(crate) struct LocalGroups {
    pub(crate) node: NodeId,
    pub(crate) runner: Runner,
    pub(crate) clocks: GroupClocks,
    /// Advances a group's clock to the majority's wall time after an outage.
    pub(crate) catch_up: ClockCatchUp,
}

impl LocalGroups {
    /// Whether this node leads the group and holds its Raft lease.
    pub(crate) fn serves(&self, group: GroupId) -> bool {
        self.runner.is_leader(group)
    }

    /// The group's last known leader, unless that is this node.
    pub(crate) fn remote_leader(&self, group: GroupId) -> Option<NodeId> {
        self.runner.leader(group).filter(|leader| *leader != self.node)
    }

    /// Whether this node leads the group, with or without its Raft lease.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.runner.term_led(group).is_some()
    }

    /// The current term and timestamp, for a proposal or a read. `None` when this node doesn't serve the
    /// group, or is still reading the other replicas' clocks.
    pub(crate) fn term_and_stamp(&self, group: GroupId) -> Option<(u64, Stamp)> {
        let term = self.runner.term_led(group)?;
        let stamp = self.clocks.stamp(group, term, || self.clock_origin(group))?;
        // Check the Raft lease after taking the timestamp: the process may have been suspended in between.
        self.serves(group).then_some((term, stamp))
    }

    /// The point from which a new leader's clock starts.
    fn clock_origin(&self, group: GroupId) -> Option<ClockOrigin> {
        let (clock_origin, has_entry_since_start) = match group.shard() {
            Some(_) => self.runner.with_machine(group, |machine: &ShardMachine| {
                (machine.clock_origin(), machine.has_entry_since_start())
            }),
            None => self.runner.with_machine(group, |machine: &ControlMachine| {
                (machine.clock_origin(), machine.has_entry_since_start())
            }),
        }?;
        // An ordinary failover continues by the boot clock, even if every wall clock has stepped.
        if has_entry_since_start {
            Some(clock_origin)
        } else {
            self.catch_up.advance_to_majority_time(group, &self.runner.voters(group), clock_origin)
        }
    }

    /// Proposes an entry, and returns the state machine's reply of type `A`. If the replica loses its Raft
    /// lease first, it waits on while `on_lapse` returns true. After that the outcome is unknown: the entry may still commit.
    pub(crate) async fn propose<A: Any>(
        &self,
        group: GroupId,
        entry: Bytes,
        deadline: Instant,
        on_lapse: impl Fn() -> bool,
    ) -> Result<A, AttemptError> {
        // A rule file can take longer to replicate, and a retry would append it again.
        let deadline =
            if group == GroupId::CONTROL { deadline } else { deadline.min(Instant::now() + APPLY_TIMEOUT) };
        let mut proposal = pin!(self.runner.propose(group, entry, deadline));
        loop {
            tokio::select! {
                outcome = &mut proposal => {
                    let answer = outcome.map_err(attempt_error)?.downcast();
                    return Ok(*answer.expect("the group's machine answers so"));
                }
                () = sleep(LEADERSHIP_POLL) => {
                    if !self.serves(group) && !self.runner.is_changing_leader(group) && !on_lapse() {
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
