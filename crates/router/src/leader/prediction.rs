//! Predicts what a check will be answered after the commands that are queued before it.
//!
//! Invariant: nothing is admitted by a prediction.

use std::collections::BTreeSet;

use leasehold_limit::Operation;
use leasehold_model::{Key, Stamp};
use leasehold_shard::{Acquire, Acquired, Batch, Command, LimitSpec, QueuedCommand, Reply};

use super::{Leader, Replica, Waiter};
use crate::preview::fingerprint;

/// Only this many commands at the front of the queue are searched.
pub(super) const SEARCHED_MAX: usize = 1 << 10;

impl<T> Leader<T> {
    /// A preview that is admitted only if the check is queued and is sure to fit, so that its router can go on to the next shard.
    pub(super) fn predict(
        &mut self,
        replica: Replica<'_>,
        limits: &[LimitSpec],
        acquire: &Acquire,
        wanted: u64,
    ) -> Reply {
        self.follow_replica(replica);
        if let Some(reply) = self.withheld_reply(wanted) {
            return reply.clone();
        }

        let queued = sharing_a_counter(self.queued(replica), acquire);
        let is_wanted = |queued: &QueuedCommand<'_>, has_id: bool| {
            let Command::Acquire(other) = queued.command else { return false };
            other.id.is_some() == has_id && fingerprint(other) == wanted
        };
        // Under an id the first copy decides. Without one, it can be any of the equal checks.
        let first_copy = queued.iter().position(|queued| is_wanted(queued, true));
        let position = first_copy.or_else(|| queued.iter().rposition(|queued| is_wanted(queued, false)));
        let mut reply = self.uncommitted.preview(replica.shard, limits, acquire, replica.at);
        if let Reply::Acquired(alone) = &mut reply {
            alone.admitted =
                position.is_some_and(|position| fits_behind(&queued[..position], acquire, alone));
        }
        reply
    }

    /// The reply from memory to a check with this fingerprint, while the rest of its message waits for a commit.
    fn withheld_reply(&self, wanted: u64) -> Option<&Reply> {
        let waiters = self.in_flight.iter().flat_map(|(_, waiters)| waiters).chain(&self.waiting);
        waiters.flat_map(|waiter| waiter.batch.commands.iter().zip(&waiter.replies)).take(SEARCHED_MAX).find_map(|(command, reply)| {
            reply.as_ref().filter(|_| matches!(command, Command::Acquire(other) if other.id.is_some() && fingerprint(other) == wanted))
        })
    }

    /// The commands that the shard has yet to apply, in order.
    pub(super) fn queued<'a>(&'a self, replica: Replica<'a>) -> impl Iterator<Item = QueuedCommand<'a>> {
        self.queued_of(replica, |_| true)
    }

    /// The same for some of the waiting batches.
    pub(super) fn queued_of<'a>(
        &'a self,
        replica: Replica<'a>,
        is_wanted: fn(&Waiter<T>) -> bool,
    ) -> impl Iterator<Item = QueuedCommand<'a>> {
        // The shard has an entry a moment before its leader is told.
        let in_flight = self.in_flight.iter().filter(|(entry, _)| replica.shard.last() < entry.at);
        in_flight
            .flat_map(|(entry, waiters)| waiters.iter().map(|waiter| (waiter, entry.at)))
            .chain(self.waiting.iter().map(move |waiter| (waiter, replica.at)))
            .filter(move |(waiter, at)| waiter.deadline > *at && is_wanted(waiter))
            .flat_map(|(waiter, at)| unanswered(&waiter.batch, &waiter.replies, at))
    }
}

/// The commands of a batch that have no reply, as far as `replies` goes.
pub(super) fn unanswered<'a>(
    batch: &'a Batch,
    replies: &'a [Option<Reply>],
    at: Stamp,
) -> impl Iterator<Item = QueuedCommand<'a>> {
    let commands = batch.commands.iter().zip(replies).filter(|(_, reply)| reply.is_none());
    commands.map(move |(command, _)| QueuedCommand { limits: &batch.limits, command, at })
}

/// The commands that name a counter of `acquire`.
pub(super) fn sharing_a_counter<'a>(
    queued: impl Iterator<Item = QueuedCommand<'a>>,
    acquire: &Acquire,
) -> Vec<QueuedCommand<'a>> {
    let is_named = |key| acquire.demands.iter().any(|demand| demand.key == key);
    queued.take(SEARCHED_MAX).filter(|queued| queued.command.keys().any(is_named)).collect()
}

/// The commands that the answer to `check` depends on: those that share a counter with it, or with a later one of them.
pub(super) fn dependencies<'a>(
    queued: impl Iterator<Item = QueuedCommand<'a>>,
    check: &Command,
) -> Vec<QueuedCommand<'a>> {
    let mut keys: BTreeSet<_> = check.keys().collect();
    let mut found: Vec<_> = queued.take(SEARCHED_MAX).collect();
    found.reverse();
    found.retain(|queued| {
        let is_needed = queued
            .command
            .keys()
            .any(|key| keys.contains(&key) && (!stores_refusal(queued) || locks_out(queued, key)));
        keys.extend(queued.command.keys().filter(|_| is_needed));
        is_needed
    });
    found.reverse();
    found
}

/// Whether a check that is answered `alone` now still has enough after the most that the commands `ahead` can take.
pub(super) fn fits_behind(ahead: &[QueuedCommand<'_>], acquire: &Acquire, alone: &Acquired) -> bool {
    alone.admitted
        && acquire.demands.iter().zip(&alone.decisions).all(|(demand, decision)| {
            let taken = ahead
                .iter()
                .filter(|queued| !stores_refusal(queued))
                .map(|queued| cost_max(queued.command, demand.key))
                .sum::<u128>();
            // A peek takes no token, but needs one.
            let needed = taken + u128::from(taken > 0 && demand.ask.is_peek());
            demand.shadow
                || (u128::from(decision.remaining) >= needed
                    && !ahead.iter().any(|queued| locks_out(queued, demand.key)))
        })
}

pub(super) fn stores_refusal(queued: &QueuedCommand<'_>) -> bool {
    matches!(queued.command, Command::Acquire(acquire) if acquire.demands.iter().any(|demand| matches!(demand.operation(queued.limits), Operation::Refuse(_))))
}

/// Whether it stores a refusal that starts the lockout of a counter.
fn locks_out(queued: &QueuedCommand<'_>, key: Key) -> bool {
    queued.counters().any(|(named, LimitSpec { limit, .. })| {
        named == key && matches!(limit.operation(), Operation::Refuse(_)) && limit.block_for().is_some()
    })
}

/// The most that a command can take from a counter.
fn cost_max(command: &Command, key: Key) -> u128 {
    match command {
        Command::Acquire(acquire) => acquire
            .demands
            .iter()
            .filter(|demand| demand.key == key)
            .map(|demand| u128::from(demand.ask.max))
            .sum(),
        Command::Lease(lease) if lease.ask.key == key => {
            u128::from(lease.ask.need) + u128::from(lease.ask.want)
        }
        Command::Lease(_) | Command::Refund(_) | Command::Reset(_) => 0,
    }
}
