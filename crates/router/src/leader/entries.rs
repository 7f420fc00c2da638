//! When a leader proposes its next entry, and what goes into it.

use std::sync::Arc;

use leasehold_control::FeatureLevels;
use leasehold_model::{Nanos, Stamp};
use leasehold_shard::{Acquire, Batch, Command, Entry, RefillLease};

use super::prediction::SEARCHED_MAX;
use super::{Leader, Next, Replica, Waiter, supports_recalls};
use crate::merge::{BATCH_COMMANDS_MAX, BatchSize, Merger};
use crate::{AttemptError, late};

/// Usage is committed, and the standing lease renewed, this often.
const FLUSH_INTERVAL: Nanos = Nanos::from_millis(100);
/// A flush round that comes sooner than this after an entry is skipped.
const FLUSH_GAP_MIN: Nanos = Nanos::from_millis(25);
/// A standing lease is kept while two checks that can use it arrive within this time. Its renewals share their messages and
/// syncs with those of other shards, so only very few checks are cheaper to commit one by one.
const DEMAND_WINDOW: Nanos = Nanos::from_secs(2);

impl<T> Leader<T> {
    pub(super) fn poll_entry(&mut self, replica: Replica<'_>) -> Next {
        let Replica { shard, at, .. } = replica;
        let (earliest, round) =
            (self.proposed_at.after(FLUSH_GAP_MIN), self.flush_round.unwrap_or(self.proposed_at));
        let flush = self.lease_renewed.then(|| next_round(earliest, round, FLUSH_INTERVAL));
        let due = match () {
            () if self.in_flight.is_some() => return Next::Idle,
            () if self.commands_waiting >= BATCH_COMMANDS_MAX
                || (self.is_ahead_of_log() && at < self.closed_until) =>
            {
                at
            }
            () if self.needs_entry() => self.delayed_until,
            () => {
                let registrations =
                    self.registrations.schedule(next_round(at.after(FLUSH_GAP_MIN), round, FLUSH_INTERVAL));
                match [flush, registrations, self.schedule_reports(at), self.streams.entry_due()]
                    .into_iter()
                    .flatten()
                    .min()
                {
                    Some(due) => due,
                    None => return Next::Idle,
                }
            }
        };
        // A takeover must be dated after everything that the former holder can have admitted.
        // `standing()` is the shard's replicated standing lease and refill lease.
        let former_holders_lease = shard.standing().lease.filter(|lease| lease.holder != self.holder);
        let due = former_holders_lease.map_or(due, |lease| due.max(lease.until));
        if at < due { Next::At(due) } else { self.build_entry(replica) }
    }

    fn build_entry(&mut self, replica: Replica<'_>) -> Next {
        let at = replica.at;
        (self.wants_flush, self.reports_due) = (false, None);
        let mut waiters = self.gather(replica);
        if supports_recalls(replica) {
            self.defer_in_entry(replica, &mut waiters);
        }
        if self.wants_tick {
            // Start transfers for shares that are still empty, without waiting for their next request.
            self.transfers.top_up(replica.shard, at);
        }
        let exchange = self.streams.start_entry(replica.shard, self.topology, at);
        if !std::mem::take(&mut self.wants_tick)
            && exchange.is_empty()
            && waiters.is_empty()
            && !self.is_ahead_of_log()
            && !self.transfers.has_credits()
        {
            return self.streams.entry_due().map_or(Next::Idle, Next::At);
        }
        let mut merger = Merger::with_capacity(waiters.iter().map(|waiter| waiter.replies.len()).sum());
        for waiter in &waiters {
            merger.add(&waiter.batch, |position| waiter.replies[position].is_none());
        }
        let mut batch = Batch { bounds: Some(self.bounds), ..merger.finish() };
        let (refill, current) = (self.next_refill, replica.shard.standing().refill);
        // Counters in memory would keep the old rate.
        let keeps_rate = RefillLease::has_same_rate(current, refill.or(current))
            && !current.into_iter().chain(refill).any(|lease| lease.has_expired(at));
        self.transfers.start_entry(&mut batch, at, keeps_rate);
        self.registrations.start_entry(&mut batch);
        let renew = replica.level >= FeatureLevels::WRITE_BEHIND
            && keeps_rate
            && at >= self.closed_until
            && self.recent_checks[0].is_some_and(|check| at.since(check) < DEMAND_WINDOW);
        let holder = (renew || self.lease_renewed).then_some(self.holder);
        let usage = if holder.is_some() { self.uncommitted.start_entry(&batch) } else { Default::default() };
        self.uncommitted.complete_entry(replica.shard, at, exchange.keys());
        self.exchange = (exchange, replica.shard.overshoot());
        (self.lease_renewed, self.proposed_at) = (renew, at);
        let entry = Arc::new(Entry { at, batch, usage, holder, renew, refill });
        self.in_flight = Some((Arc::clone(&entry), waiters));
        Next::Propose(entry)
    }

    /// Whether an acquire with the same generated id is in flight or waits for an entry.
    pub(super) fn is_retry_of_queued(&self, command: &Command) -> bool {
        let Command::Acquire(Acquire { id: id @ Some(_), remember_denial: false, .. }) = command else {
            return false;
        };
        let in_flight = self.in_flight.iter().flat_map(|(entry, _)| &entry.batch.commands);
        let waiting = self.waiting.iter().flat_map(|waiter| &waiter.batch.commands).take(SEARCHED_MAX);
        in_flight.chain(waiting).any(|other| matches!(other, Command::Acquire(other) if other.id == *id))
    }

    /// Drops a waiter whose deadline has passed. No entry may be in flight.
    pub(super) fn expire(&mut self, waiter: Waiter<T>, Replica { shard, at, .. }: Replica<'_>) {
        // A retry would charge the check only to roll it back. That commit would make the counter's next checks late in turn.
        for command in waiter.batch.commands.iter().filter(|_| waiter.has_short_timeout) {
            if let Command::Acquire(acquire) = command
                && late::rolls_back(&waiter.batch.limits, acquire)
                // If an earlier copy was committed, its rollback needs that reply.
                && acquire.id.is_none_or(|id| shard.cached_reply(id).is_none())
            {
                self.uncommitted.abandon(acquire, at);
            }
        }
        self.fail(waiter, AttemptError::Unknown);
    }

    /// The oldest waiters that fit into one entry. Those that have expired are finished instead.
    fn gather(&mut self, replica: Replica<'_>) -> Vec<Waiter<T>> {
        let (at, mut waiters, mut size) = (replica.at, Vec::new(), BatchSize::default());
        while let Some(waiter) =
            self.waiting.pop_front_if(|waiter| waiter.deadline <= at || size.add(&waiter.batch))
        {
            self.commands_waiting -= waiter.batch.commands.len();
            if waiter.deadline <= at {
                self.expire(waiter, replica);
            } else {
                waiters.push(waiter);
            }
        }
        waiters
    }
}

/// The first time from `earliest` on that is a whole number of intervals before or after `round`.
pub(super) const fn next_round(earliest: Stamp, round: Stamp, Nanos(interval): Nanos) -> Stamp {
    earliest.after(Nanos((interval + round.0 % interval - earliest.0 % interval) % interval))
}
