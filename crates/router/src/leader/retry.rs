//! Answers queued checks from memory once the entry that they waited for is applied. Otherwise they would wait for a second
//! commit, which would in turn hold up their counters' next checks.
//!
//! Invariant: no check overtakes a queued command that names one of its counters.

use std::collections::BTreeSet;
use std::mem;

use leasehold_shard::Command;

use super::{Leader, Replica};

impl<T> Leader<T> {
    /// Finishes the batches that no longer need an entry. [`Self::poll`] begins with this.
    pub fn retry_waiting(&mut self, replica: Replica<'_>) {
        if !mem::take(&mut self.should_retry) {
            return;
        }
        let mut named = BTreeSet::new();
        for _ in 0..self.waiting.len() {
            let Some(mut waiter) = self.waiting.pop_front() else { break };
            if waiter.deadline <= replica.at {
                self.commands_waiting -= waiter.batch.commands.len();
                self.expire(waiter, replica.at);
                continue;
            }
            let (limits, commands) = (&waiter.batch.limits, &waiter.batch.commands);
            for (command, reply) in
                commands.iter().zip(&mut waiter.replies).filter(|(_, reply)| reply.is_none())
            {
                if let Command::Acquire(acquire) = command
                    && !acquire.remember_denial
                {
                    if command.keys().all(|key| !named.contains(&key)) {
                        self.uncommitted.dequeue(acquire);
                        *reply = self.answer(replica, limits, command);
                    }
                    *reply = reply.take().or_else(|| self.uncommitted.enqueue(limits, acquire, replica.at));
                }
                named.extend(command.keys().filter(|_| reply.is_none()));
            }
            if !commands.is_empty() && waiter.replies.iter().all(Option::is_some) {
                self.commands_waiting -= commands.len();
                self.finish(waiter.ticket, Ok(waiter.replies.into_iter().flatten().collect()));
            } else {
                self.waiting.push_back(waiter);
            }
        }
    }
}
