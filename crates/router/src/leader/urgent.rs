//! Refuses the [urgent](late) checks that do not fit behind the queued ones, without waiting for their commit. A whole burst
//! would otherwise fail open on a slow disk.
//!
//! Invariant: nothing is admitted here. Only urgent checks count as ahead, because they pass even if their entry is lost.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use leasehold_limit::Operation;
use leasehold_model::Stamp;
use leasehold_shard::{Acquire, Batch, Command, LimitSpec, Reply};

use super::prediction::{SEARCHED_MAX, cost_max};
use super::{Leader, Replica, Waiter, may_wait_for_regions};
use crate::late;

/// A command that waits for its commit, with its limits and the timestamp at which it is expected to be decided.
type Ahead<'a> = (&'a [LimitSpec], &'a Command, Stamp);

impl<T> Leader<T> {
    /// Adds those refusals to `replies`. A message is answered as a whole, so if any check has a reply, the rest are returned.
    pub(super) fn answer_urgent(
        &mut self,
        replica: Replica<'_>,
        batch: &Arc<Batch>,
        replies: &mut [Option<Reply>],
        deadline: Stamp,
    ) {
        let mut hits = Vec::new();
        for (position, command) in batch.commands.iter().enumerate() {
            let (None, Command::Acquire(acquire)) = (&replies[position], command) else { continue };
            let operations = || acquire.demands.iter().map(|demand| demand.operation(&batch.limits));
            let counts_refusals = operations().all(|operation| operation == Operation::Count);
            let is_plain = operations().all(|operation| {
                matches!(operation, Operation::Check | Operation::CheckWithin(_) | Operation::Overdraw)
            });
            if !(is_plain || counts_refusals)
                || acquire.remember_denial
                || may_wait_for_regions(&batch.limits, acquire)
            {
                continue;
            }
            replies[position] = self.refusal(replica, batch, &replies[..position], acquire);
            if counts_refusals && self.checks_ahead(replica, [].into_iter(), acquire).is_some() {
                hits.push((position, acquire));
            }
        }
        if replies.iter().any(Option::is_some) {
            self.queue_hits(batch, &hits, replies, deadline);
            replies
                .iter_mut()
                .filter(|reply| reply.is_none())
                .for_each(|reply| *reply = Some(late::SEND_AGAIN));
        }
    }

    /// A ratelimit file counts refused hits too. They must not overtake the returned ones, so those are queued with them, if they
    /// have an id by which their second copy finds the reply. Behind one without an id, a refused hit is not counted.
    fn queue_hits(
        &mut self,
        batch: &Arc<Batch>,
        hits: &[(usize, &Acquire)],
        replies: &[Option<Reply>],
        deadline: Stamp,
    ) {
        if hits.is_empty() {
            return;
        }
        let (mut skipped, mut returned_keys) = (vec![Some(late::SEND_AGAIN); replies.len()], BTreeSet::new());
        for &(position, acquire) in hits {
            let mut keys = acquire.demands.iter().map(|demand| demand.key);
            if acquire.id.is_none() && replies[position].is_none() {
                returned_keys.extend(keys);
            } else if keys.all(|key| !returned_keys.contains(&key)) {
                skipped[position] = None;
            }
        }
        if skipped.contains(&None) {
            self.queue(Waiter {
                ticket: None,
                batch: Arc::clone(batch),
                replies: skipped,
                deadline,
                has_short_timeout: false,
            });
        }
    }

    /// `earlier` has the replies of the commands before `acquire` in its batch.
    fn refusal(
        &mut self,
        replica: Replica<'_>,
        batch: &Batch,
        earlier: &[Option<Reply>],
        acquire: &Acquire,
    ) -> Option<Reply> {
        let (Replica { shard, at, .. }, limits) = (replica, &batch.limits);
        let ahead = self.checks_ahead(replica, unanswered(batch, earlier, at), acquire)?;
        let Reply::Acquired(alone) = self.uncommitted.preview(shard, limits, acquire, at) else {
            return None;
        };
        let has_room = acquire.demands.iter().zip(&alone.decisions).all(|(demand, decision)| {
            let taken: u128 = ahead.iter().map(|(_, command, _)| cost_max(command, demand.key)).sum();
            taken == 0 || (decision.wait.is_none() && taken <= decision.remaining.into())
        });
        if alone.admitted && has_room {
            return None;
        }
        let projected = self.uncommitted.projected(shard, &ahead, (limits, acquire, at))?;
        let actual = mem::replace(&mut self.uncommitted, projected);
        let reply = self.preview(replica, limits, acquire);
        self.uncommitted = actual;
        Some(reply)
    }

    /// The urgent checks that share a counter with `acquire`. `None` if it has to wait for its turn: behind a copy of itself, a
    /// command that returns tokens, or too many to search.
    fn checks_ahead<'a>(
        &'a self,
        replica: Replica<'_>,
        in_batch: impl Iterator<Item = Ahead<'a>>,
        acquire: &Acquire,
    ) -> Option<Vec<Ahead<'a>>> {
        // The shard has an entry a moment before its leader is told.
        let in_flight = self.in_flight.iter().filter(|(entry, _)| replica.shard.last() < entry.at);
        let waiters = in_flight
            .flat_map(|(entry, waiters)| waiters.iter().map(|waiter| (waiter, entry.at)))
            .chain(self.waiting.iter().map(|waiter| (waiter, replica.at)));
        let mut queued =
            waiters.flat_map(|(waiter, at)| unanswered(&waiter.batch, &waiter.replies, at)).chain(in_batch);
        let (mut ahead, mut ids) = (Vec::new(), BTreeSet::new());
        for (limits, command, at) in queued.by_ref().take(SEARCHED_MAX) {
            match command {
                _ if !command.keys().any(|key| acquire.demands.iter().any(|demand| demand.key == key)) => {}
                Command::Acquire(other) if other.id.is_some() && other.id == acquire.id => return None,
                Command::Acquire(other)
                    if late::is_urgent(limits) && other.id.is_none_or(|id| ids.insert(id)) =>
                {
                    ahead.push((limits, command, at))
                }
                Command::Acquire(_) | Command::Lease(_) => {}
                Command::Refund(_) | Command::Reset(_) => return None,
            }
        }
        queued.next().is_none().then_some(ahead)
    }
}

fn unanswered<'a>(
    batch: &'a Batch,
    replies: &'a [Option<Reply>],
    at: Stamp,
) -> impl Iterator<Item = Ahead<'a>> {
    batch
        .commands
        .iter()
        .zip(replies)
        .filter(|(_, reply)| reply.is_none())
        .map(move |(command, _)| (&batch.limits[..], command, at))
}
