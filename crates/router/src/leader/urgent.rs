//! Refuses the [urgent](late) checks that do not fit behind the queued ones, without waiting for their commit. A whole burst
//! would otherwise fail open on a slow disk.
//!
//! Invariant: nothing is admitted here. A refusal that changes the shard (under a request id, by starting a lockout or as a hit of a
//! ratelimit file) is marked as deferred, and its router [stores it](late::refusal_to_store) by a second call.

use leasehold_limit::Operation;
use leasehold_shard::{Acquire, Batch, Command, LimitSpec, QueuedCommand, Reply, Shard};

use super::prediction::{fits_behind, sharing_a_counter, stores_refusal, unanswered};
use super::{Leader, Replica, may_wait_for_regions};
use crate::late;

impl<T> Leader<T> {
    /// Adds those refusals to `replies`. A message is answered as a whole, so if any check has a reply, the rest are returned.
    pub(super) fn answer_urgent(
        &mut self,
        replica: Replica<'_>,
        batch: &Batch,
        replies: &mut [Option<Reply>],
    ) {
        for position in 0..replies.len() {
            if replies[position].is_none() {
                replies[position] = self.refusal(replica, batch, &replies[..position]);
            }
        }
        if replies.iter().any(Option::is_some) {
            replies
                .iter_mut()
                .filter(|reply| reply.is_none())
                .for_each(|reply| *reply = Some(late::SEND_AGAIN));
        }
    }

    /// The refusal of the command that follows those with the replies `earlier`.
    fn refusal(&mut self, replica: Replica<'_>, batch: &Batch, earlier: &[Option<Reply>]) -> Option<Reply> {
        let (limits, command, at) = (&batch.limits[..], &batch.commands[earlier.len()], replica.at);
        let acquire = match command {
            Command::Acquire(acquire) if may_refuse_early(limits, acquire) => acquire,
            Command::Acquire(_) | Command::Lease(_) | Command::Refund(_) | Command::Reset(_) => return None,
        };
        let mut ahead =
            sharing_a_counter(self.queued(replica).chain(unanswered(batch, earlier, at)), acquire)?;
        // A retry gets the reply of its first attempt, which is known only if that is a refusal.
        if ahead.iter().any(|queued| is_copy(queued, acquire) && !stores_refusal(queued)) {
            return None;
        }
        ahead.retain(|queued| !stores_refusal(queued) || is_copy(queued, acquire));
        let projected =
            self.project(replica.shard, &ahead, QueuedCommand { limits, command, at }, acquire)?;
        let mut reply = projected.reviewed_preview(&mut self.recalls, limits, acquire, at);
        if !matches!(&reply, Reply::Acquired(acquired) if !acquired.admitted) {
            return None;
        }
        if !acquire.remember_denial && projected.settled(limits, acquire, at).is_some() {
            return Some(reply);
        }
        reply.mark_deferred();
        (!reply.is_provisional(limits, acquire)).then_some(reply)
    }

    /// The counters that `check` will find, unless it is sure to pass.
    fn project(
        &self,
        shard: &Shard,
        ahead: &[QueuedCommand<'_>],
        check: QueuedCommand<'_>,
        acquire: &Acquire,
    ) -> Option<Shard> {
        let Reply::Acquired(alone) = self.uncommitted.preview(shard, check.limits, acquire, check.at) else {
            return None;
        };
        // A shaper also refuses a wait that is too long.
        let may_wait = !ahead.is_empty() && alone.decisions.iter().any(|decision| decision.wait.is_some());
        (may_wait || ahead.iter().any(stores_refusal) || !fits_behind(ahead, acquire, &alone))
            .then(|| self.uncommitted.projected(shard, ahead, check))
    }
}

fn may_refuse_early(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    let is_plain = acquire.demands.iter().all(|demand| {
        matches!(
            demand.operation(limits),
            Operation::Check | Operation::CheckWithin(_) | Operation::Overdraw | Operation::Bind
        )
    });
    (is_plain || late::only_counts_hits(limits, acquire)) && !may_wait_for_regions(limits, acquire)
}

fn is_copy(queued: &QueuedCommand<'_>, acquire: &Acquire) -> bool {
    matches!(queued.command, Command::Acquire(other) if other.id.is_some() && other.id == acquire.id)
}
