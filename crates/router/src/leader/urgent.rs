//! Refuses the [urgent](late) checks that do not fit behind the queued ones, without waiting for their commit. A whole burst
//! would otherwise fail open on a slow disk.
//!
//! Invariant: nothing is admitted here. A refusal that changes the shard (under a request id, by starting a lockout or as a hit of a
//! ratelimit file) is marked as deferred, and its router [stores it](late::refusal_to_store) by a second call.

use leasehold_limit::Operation;
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, QueuedCommand, Reply};

use super::prediction::{dependencies, fits_behind, sharing_a_counter, stores_refusal, unanswered};
use super::{Leader, Replica, may_wait_for_regions};
use crate::late;

impl<T> Leader<T> {
    /// Adds those refusals to `replies`, and returns whether the message is answered now. It is answered as a whole, so if any
    /// check has a reply, the rest are returned. Those that a lockout could overtake on their way back are also queued.
    pub(super) fn answer_urgent(
        &mut self,
        replica: Replica<'_>,
        batch: &Batch,
        replies: &mut [Option<Reply>],
    ) -> bool {
        for position in 0..replies.len() {
            if replies[position].is_none() {
                replies[position] = self.refusal(replica, batch, &replies[..position]);
            }
        }
        let is_answered = replies.iter().any(Option::is_some);
        for (command, reply) in batch.commands.iter().zip(replies).filter(|(_, reply)| reply.is_none()) {
            match command {
                Command::Acquire(acquire)
                    if !is_answered
                        || (acquire.id.is_some() && self.lockouts.has_new(acquire, replica.at)) =>
                {
                    self.uncommitted.reserve(acquire);
                }
                Command::Acquire(_) | Command::Lease(_) | Command::Refund(_) | Command::Reset(_) => {
                    *reply = is_answered.then_some(late::SEND_AGAIN);
                }
            }
        }
        is_answered
    }

    /// The refusal of the command that follows those with the replies `earlier`.
    fn refusal(&mut self, replica: Replica<'_>, batch: &Batch, earlier: &[Option<Reply>]) -> Option<Reply> {
        let (limits, command, at) = (&batch.limits[..], &batch.commands[earlier.len()], replica.at);
        let acquire = match command {
            Command::Acquire(acquire) if may_refuse_early(limits, acquire) => acquire,
            Command::Acquire(_) | Command::Lease(_) | Command::Refund(_) | Command::Reset(_) => return None,
        };
        let check = QueuedCommand { limits, command, at };
        let queued = || self.queued(replica).chain(unanswered(batch, earlier, at));
        let ahead = sharing_a_counter(queued(), acquire);
        let Reply::Acquired(alone) = self.uncommitted.preview(replica.shard, limits, acquire, at) else {
            return None;
        };
        let replayed = match ahead.iter().find(|queued| is_copy(queued, acquire)) {
            // A retry gets the reply of its first attempt, which is known only if that is a refusal.
            Some(&first) => vec![Some(first).filter(stores_refusal)?],
            None if !alone.admitted && ahead.iter().all(only_charges) => Vec::new(),
            None if passes_behind(&ahead, limits, acquire, &alone) => return None,
            None => dependencies(queued(), command),
        };
        let projected = self.uncommitted.projected(replica.shard, &replayed, check);
        let mut reply = projected.reviewed_preview(&mut self.recalls, limits, acquire, at);
        if !matches!(&reply, Reply::Acquired(acquired) if !acquired.admitted) {
            return None;
        }
        if !acquire.remember_denial && projected.settled(limits, acquire, at).is_some() {
            return Some(reply);
        }
        for (key, shortfall) in projected.lockout_shortfalls(limits, acquire, at) {
            self.lockouts.add(key, shortfall, at);
        }
        reply.mark_deferred();
        (!reply.is_provisional(limits, acquire)).then_some(reply)
    }
}

pub(super) fn may_refuse_early(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire.demands.iter().all(|demand| is_check(demand.operation(limits)))
        && !may_wait_for_regions(limits, acquire)
}

const fn is_check(operation: Operation) -> bool {
    use Operation::{Bind, Check, CheckWithin, Count, Hold, Overdraw, Refuse};
    matches!(operation, Check | CheckWithin(_) | Overdraw | Count | Hold | Bind | Refuse(_))
}

fn only_charges(queued: &QueuedCommand<'_>) -> bool {
    matches!(queued.command, Command::Acquire(acquire) if acquire.demands.iter().all(|demand| is_check(demand.operation(queued.limits))))
}

/// As [`fits_behind`], unless a shaper could refuse it for a long wait although its queue has room.
pub(super) fn passes_behind(
    ahead: &[QueuedCommand<'_>],
    limits: &[LimitSpec],
    acquire: &Acquire,
    alone: &Acquired,
) -> bool {
    let bounds_wait = |demand: &Demand| matches!(demand.operation(limits), Operation::CheckWithin(_));
    fits_behind(ahead, acquire, alone) && (ahead.is_empty() || !acquire.demands.iter().any(bounds_wait))
}

fn is_copy(queued: &QueuedCommand<'_>, acquire: &Acquire) -> bool {
    matches!(queued.command, Command::Acquire(other) if other.id.is_some() && other.id == acquire.id)
}
