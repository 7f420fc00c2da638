//! Answers queued checks from memory once the entry that they waited for is applied. Otherwise they would wait for a second
//! commit, which would in turn hold up their counters' next checks.
//!
//! Invariant: no new check overtakes a queued command that names one of its counters, except a rollback that it passes without.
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
        for mut waiter in mem::take(&mut self.waiting) {
            if waiter.deadline <= replica.at {
                self.commands_waiting -= waiter.batch.commands.len();
                self.expire(waiter, replica);
                continue;
            }
            let (limits, commands) = (&waiter.batch.limits, &waiter.batch.commands);
            for (command, reply) in
                commands.iter().zip(&mut waiter.replies).filter(|(_, reply)| reply.is_none())
            {
                if let Command::Acquire(acquire) = command {
                    let is_in = |keys: &BTreeSet<_>| command.keys().any(|key| keys.contains(&key));
                    let passes = || {
                        let preview = self.uncommitted.preview(replica.shard, limits, acquire, replica.at);
                        matches!(preview, Reply::Acquired(acquired) if acquired.admitted)
                    };
                    let has_turn = if acquire.id.is_some_and(|id| replica.shard.cached_reply(id).is_some()) {
                        // A rollback may revoke the reply that this retry would get.
                        !is_in(&rolled_back)
                    } else {
                        !acquire.remember_denial && !is_in(&named) && (!is_in(&rolled_back) || passes())
                    };
                    if has_turn {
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
