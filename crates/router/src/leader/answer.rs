//! What a leader answers from memory.

use leasehold_shard::{Acquire, Command, LimitSpec, Refusal, Reply};

use super::{Leader, Replica, is_registration, may_wait_for_regions, supports_recalls};
use crate::Count;
use crate::preview::Query;

impl<T> Leader<T> {
    /// The reply to a command that needs no commit first. `None`: nothing was done, and it has to be [submitted](Self::submit).
    pub fn answer(&mut self, replica: Replica<'_>, limits: &[LimitSpec], command: &Command) -> Option<Reply> {
        if let Some((query, acquire)) = Query::of(command) {
            let acquire = Acquire { id: None, ..acquire.clone() };
            return Some(match query {
                Query::Preview => self
                    .refusal_behind_reports(replica, limits, command, &acquire)
                    .unwrap_or_else(|| self.preview(replica, limits, &acquire)),
                Query::Prediction(fingerprint) => self.predict(replica, limits, &acquire, fingerprint),
            });
        }
        self.follow_replica(replica);
        if let Command::Acquire(acquire) = command
            && self.refusal_behind_reports(replica, limits, command, acquire).is_some()
        {
            return None;
        }
        let Replica { shard, at, .. } = replica;
        let limits = &*shard.with_refill_rate(limits);
        let queued = self.uncommitted.queued().len();
        let reply =
            self.uncommitted.answer(shard, self.lease_renewed.then_some(self.holder), limits, command, at);
        if self.uncommitted.queued().len() > queued {
            self.note_check(at);
        }
        if self.is_slow
            && !self.is_cpu_scarce
            && matches!(&reply, Some(Reply::Acquired(acquired)) if acquired.admitted)
        {
            for charge in &self.uncommitted.queued()[queued..] {
                self.wants_flush |=
                    self.uncommitted.has_used_allowance(charge) && self.busy.note(charge.key, at);
            }
        }
        // A refund or a refill may yet let the earlier attempt pass, and nobody would roll that back.
        if matches!(&reply, Some(Reply::Acquired(acquired)) if !acquired.admitted || acquired.is_shadow_refusal())
            && self.is_retry_of_queued(command)
        {
            return None;
        }
        let reply = match (reply, command) {
            (reply, Command::Acquire(acquire)) if is_registration(limits, acquire) => {
                reply.or_else(|| self.register(replica, limits, acquire)).filter(|reply| {
                    *reply != Reply::Refused(Refusal::RequestIdReused) || !self.awaits_withdrawal(acquire)
                })
            }
            (reply, _) if !supports_recalls(replica) => reply,
            (None, Command::Acquire(acquire))
                if may_wait_for_regions(limits, acquire) || shard.has_leases_of(acquire) =>
            {
                self.defer(replica, limits, acquire)
            }
            (None, _) => None,
            (Some(mut reply), Command::Acquire(acquire)) => {
                self.review_acquire(replica, limits, acquire, &mut reply);
                Some(reply)
            }
            (Some(mut reply), _) => {
                shard.review_reply(&mut self.recalls, limits, command, &mut reply, at);
                self.transfers.review(shard, &mut self.recalls, limits, command, &mut reply, at);
                self.streams.review(shard, limits, command, &mut reply, at);
                Some(reply)
            }
        };
        self.streams.count_refusals(limits, command, reply.as_ref()?, at);
        // `Unlogged` counts the commands that are answered without waiting for an entry.
        self.meters.count(Count::Unlogged);
        reply
    }

    /// What an acquire would be answered now.
    pub fn preview(&mut self, replica: Replica<'_>, limits: &[LimitSpec], acquire: &Acquire) -> Reply {
        self.follow_replica(replica);
        let limits = &*replica.shard.with_refill_rate(limits);
        let mut reply = self.uncommitted.preview(replica.shard, limits, acquire, replica.at);
        if supports_recalls(replica) {
            self.review_acquire(replica, limits, acquire, &mut reply);
        }
        reply
    }

    pub(super) fn review_acquire(
        &mut self,
        replica: Replica<'_>,
        limits: &[LimitSpec],
        acquire: &Acquire,
        reply: &mut Reply,
    ) {
        let Replica { shard, at, .. } = replica;
        self.uncommitted.review(shard, &mut self.recalls, limits, acquire, reply, at);
        self.streams.review_acquire(shard, limits, acquire, reply, at);
        if let Reply::Acquired(acquired) = reply {
            self.transfers.review_acquire(shard, &mut self.recalls, limits, acquire, acquired, at);
        }
    }
}
