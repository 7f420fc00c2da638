//! *Defers* a check under a caller's id: returns its provisional denial without a commit, which would record it for good.
//!
//! Invariant: a check is deferred again only while it [can wait](late::can_wait), or after its counters' leases or credits have changed.
//! A leader cannot tell an overlapping retry from the attempt that it has deferred.

use std::collections::BTreeSet;

use leasehold_model::RequestId;
use leasehold_shard::{Acquire, Command, LimitSpec, QueuedCommand, Reply};

use super::prediction::{dependencies, fits_behind, sharing_a_counter};
use super::{Leader, Replica, Waiter, may_wait_for_regions};
use crate::late;

impl<T> Leader<T> {
    /// As [`leasehold_shard::Shard::defer`], with uncommitted usage and other regions. A request may be deferred again after each
    /// credit, because other requests may have taken its tokens.
    pub(super) fn defer(
        &mut self,
        replica: Replica<'_>,
        limits: &[LimitSpec],
        acquire: &Acquire,
    ) -> Option<Reply> {
        let id = acquire.id.filter(|_| acquire.remember_denial)?;
        let mut reply = self.uncommitted.preview(replica.shard, limits, acquire, replica.at);
        if !matches!(&reply, Reply::Acquired(acquired) if !acquired.admitted) {
            return None;
        }
        self.review_acquire(replica, limits, acquire, &mut reply);
        reply.mark_deferred();
        let credits_so_far = self.transfers.progress(acquire);
        let id = replica.shard.attempt_id(id, acquire, replica.at);
        let attempt = RequestId { session: id.session ^ u128::from(credits_so_far), ..id };
        let is_deferred = reply.is_provisional(limits, acquire)
            && (self.recalls.defer(attempt, replica.at) || late::can_wait(limits, acquire, replica.level));
        is_deferred.then_some(reply)
    }

    /// Defers the checks of the next entry whose tokens were taken while they waited, or go to commands ahead of them.
    pub(super) fn defer_in_entry(&mut self, replica: Replica<'_>, waiters: &mut [Waiter<T>]) {
        let mut commands = waiters.iter().flat_map(|waiter| &waiter.batch.commands);
        if !commands.any(|command| matches!(command, Command::Acquire(acquire) if acquire.remember_denial)) {
            return;
        }
        let (mut ahead, mut requested) = (Vec::new(), BTreeSet::new());
        for Waiter { batch, replies, .. } in waiters {
            for (command, reply) in batch.commands.iter().zip(replies).filter(|(_, reply)| reply.is_none()) {
                let queued = QueuedCommand { limits: &batch.limits, command, at: replica.at };
                if let Command::Lease(lease) = command {
                    requested.insert(lease.ask.key);
                } else if let Command::Acquire(acquire) = command
                    && acquire.remember_denial
                    && (replica.shard.has_leases_of(acquire)
                        || command.keys().any(|key| requested.contains(&key)))
                {
                    *reply = self.defer_behind(replica, &ahead, queued, acquire);
                }
                ahead.extend(reply.is_none().then_some(queued));
            }
        }
    }

    fn defer_behind(
        &mut self,
        replica: Replica<'_>,
        ahead: &[QueuedCommand<'_>],
        check: QueuedCommand<'_>,
        acquire: &Acquire,
    ) -> Option<Reply> {
        let QueuedCommand { limits, command, at } = check;
        let Reply::Acquired(alone) = self.uncommitted.preview(replica.shard, limits, acquire, at) else {
            return None;
        };
        let is_recorded = alone.at < at;
        if is_recorded
            || may_wait_for_regions(limits, acquire)
            || fits_behind(&sharing_a_counter(ahead.iter().copied(), acquire), acquire, &alone)
        {
            return None;
        }
        if !alone.admitted {
            return self.defer(replica, limits, acquire);
        }
        let projected =
            self.uncommitted.projected(replica.shard, &dependencies(ahead.iter().copied(), command), check);
        projected.defer(&mut self.recalls, limits, command, at)
    }
}
