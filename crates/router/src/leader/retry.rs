//! Answers queued checks from memory once the entry that they waited for is applied. Otherwise they would wait for a second
//! commit, which would in turn hold up their counters' next checks.
//!
//! Invariant: no check overtakes a queued command that names one of its counters, except a rollback that it passes without.
//! Behind that it could be late and be rolled back in turn, and so could every check after it.

use std::collections::BTreeSet;
use std::mem;

use leasehold_shard::{Command, Reply};

use super::{Leader, Replica};

impl<T> Leader<T> {
    /// Finishes the batches that no longer need an entry. [`Self::poll`] begins with this.
    pub fn retry_waiting(&mut self, replica: Replica<'_>) {
        if !mem::take(&mut self.should_retry) {
            return;
        }
        let (mut named, mut rolled_back) = (BTreeSet::new(), BTreeSet::new());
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
                    let is_in = |keys: &BTreeSet<_>| command.keys().any(|key| keys.contains(&key));
                    let passes = || {
                        let preview = self.uncommitted.preview(replica.shard, limits, acquire, replica.at);
                        matches!(preview, Reply::Acquired(acquired) if acquired.admitted)
                    };
                    if !is_in(&named) && (!is_in(&rolled_back) || passes()) {
                        self.uncommitted.dequeue(acquire);
                        *reply = self.answer(replica, limits, command);
                    }
                    *reply = reply.take().or_else(|| self.uncommitted.enqueue(limits, acquire, replica.at));
                }
                let keys = if matches!(command, Command::Refund(_)) { &mut rolled_back } else { &mut named };
                keys.extend(command.keys().filter(|_| reply.is_none()));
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
