//! Predicts whether a check that waits for its commit will pass, so that its router can go on to the next shard.
//!
//! Invariant: this is only a hint. No request is answered by it.

use leasehold_model::Key;
use leasehold_shard::{Acquire, Command, LimitSpec, Reply};

use super::{Leader, Replica};
use crate::preview::fingerprint;

/// Only this many commands at the front of the queue are searched.
pub(super) const SEARCHED_MAX: usize = 1 << 10;

impl<T> Leader<T> {
    /// A preview that is admitted only if the check is queued, and its counters have enough for it and all commands before it.
    pub(super) fn predict(
        &mut self,
        replica: Replica<'_>,
        limits: &[LimitSpec],
        acquire: &Acquire,
        wanted: u64,
    ) -> Reply {
        self.follow_replica(replica);
        let waiters = self.in_flight.iter().flat_map(|(_, waiters)| waiters).chain(&self.waiting);
        let queued =
            waiters.flat_map(|waiter| waiter.batch.commands.iter().zip(&waiter.replies)).take(SEARCHED_MAX);
        let queued: Vec<_> =
            queued.filter(|(_, reply)| reply.is_none()).map(|(command, _)| command).collect();
        let position = queued
            .iter()
            .rposition(|command| matches!(command, Command::Acquire(other) if fingerprint(other) == wanted));
        let mut reply = self.uncommitted.preview(replica.shard, limits, acquire, replica.at);
        if let Reply::Acquired(acquired) = &mut reply {
            acquired.admitted &= position.is_some_and(|position| {
                acquire.demands.iter().zip(&acquired.decisions).all(|(demand, decision)| {
                    let ahead = queued[..position].iter().map(|command| cost_max(command, demand.key));
                    demand.shadow || u128::from(decision.remaining) >= ahead.sum()
                })
            });
        }
        reply
    }
}

/// The most that a command can take from a counter.
pub(super) fn cost_max(command: &Command, key: Key) -> u128 {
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
