//! Rewrites a regional share's replies to describe the whole limit, and starts transfers when they
//! show that the share is low.
//!
//! Invariant: a review changes only `remaining` and the waits in a reply, never a grant.
//!
//! A small share's *surplus* is tokens that it had no room for.

use leasehold_lease::LeaseReply;
use leasehold_lease::recall::{PROVISIONAL, Recalls};
use leasehold_limit::{Decision, Operation, RetryAfter, TransferableUsage};
use leasehold_model::{Key, Nanos, Stamp};

use super::key::{ShareBalance, TrackedShare};
use super::peer::{LONG_RETRY_TIME, SHORT_RETRY_TIME, TRANSFER_RETRY_DELAY};
use super::{TRACKED_SHARES_MAX, Transfers};
use crate::{Acquire, Acquired, Batch, Command, LimitSpec, Reply, Shard};

/// The reply of this region's share alone.
#[derive(Clone, Copy, Debug)]
struct LocalReply {
    balance: ShareBalance,
    /// Tokens granted.
    granted: u64,
    /// When the share has the needed tokens.
    retry_after: Option<RetryAfter>,
}

impl Transfers {
    /// Reviews one reply that was decided at `at`, after [`Shard::review_reply`].
    pub fn review(
        &mut self,
        shard: &Shard,
        recalls: &mut Recalls,
        limits: &[LimitSpec],
        command: &Command,
        reply: &mut Reply,
        at: Stamp,
    ) {
        match (command, reply) {
            (Command::Acquire(acquire), Reply::Acquired(acquired)) => {
                self.review_acquire(shard, recalls, limits, acquire, acquired, at)
            }
            (Command::Lease(lease), Reply::Leased(leased)) => {
                if let Some(spec) = usize::try_from(lease.limit).ok().and_then(|index| limits.get(index)) {
                    self.review_lease(shard, lease.ask.key, spec, leased, at);
                }
            }
            _ => {}
        }
    }

    /// The same for the reply to an acquire or its preview.
    pub fn review_acquire(
        &mut self,
        shard: &Shard,
        recalls: &mut Recalls,
        limits: &[LimitSpec],
        acquire: &Acquire,
        acquired: &mut Acquired,
        at: Stamp,
    ) {
        // A retry gets the recorded decision, which no transfer can overturn.
        let is_recorded = acquired.at < at;
        for (demand, decision) in acquire.demands.iter().zip(&mut acquired.decisions) {
            let Some(spec) = demand.spec(limits).filter(|spec| spec.limit.region_share().is_some()) else {
                continue;
            };
            let operation = spec.limit.operation();
            // `TransferIn` charges this share with another region's usage. `TransferOut` credits usage that has moved away.
            if let Operation::TransferIn { keep } = operation {
                shard.review_transfer(recalls, demand.key, spec, keep, decision, at);
                self.review_incoming_transfer(demand.key, decision, at);
            } else if !matches!(operation, Operation::TransferOut(_)) {
                let same = acquire.demands.iter().filter(|other| other.key == demand.key);
                let need = same.fold(0_u64, |sum, other| sum.saturating_add(other.ask.min.max(1)));
                let may_fit = matches!(decision.retry_after, Some(RetryAfter::In(_))) && !is_recorded;
                let need = may_fit.then_some(if operation == Operation::Check { need } else { 1 });
                let balance = ShareBalance { left: decision.remaining, need, at };
                let local =
                    LocalReply { balance, granted: decision.granted, retry_after: decision.retry_after };
                (decision.remaining, decision.retry_after) =
                    self.review_share(shard, demand.key, spec, local);
                decision.next_unit_after = match decision.retry_after {
                    _ if decision.remaining > 0 => Nanos::ZERO,
                    Some(RetryAfter::In(wait)) => decision.next_unit_after.min(wait),
                    Some(RetryAfter::Never) | None => decision.next_unit_after,
                };
            }
        }
    }

    /// Updates the surpluses of the small shares in an entry with timestamp `at`. Call it after reviewing the entry's replies.
    pub fn observe(&mut self, shard: &Shard, batch: &Batch, replies: &[Reply], at: Stamp) {
        if self.keys.is_empty() {
            return;
        }
        for (command, reply) in batch.commands.iter().zip(replies) {
            match (command, reply) {
                (Command::Acquire(acquire), Reply::Acquired(acquired)) => {
                    for (demand, decision) in acquire.demands.iter().zip(&acquired.decisions) {
                        let is_admission = acquired.admitted
                            && acquired.at == at
                            && demand.operation(&batch.limits) == Operation::Check;
                        let admitted = if is_admission { decision.granted } else { 0 };
                        self.observe_share(shard, demand.key, admitted, at);
                    }
                }
                (Command::Lease(lease), Reply::Leased(leased)) => {
                    let admitted = if leased.at == at { leased.sync } else { 0 };
                    self.observe_share(shard, lease.ask.key, admitted, at);
                }
                _ => {}
            }
        }
    }

    fn observe_share(&mut self, shard: &Shard, key: Key, admitted: u64, at: Stamp) {
        let Some(tracked) = self.keys.get_mut(&key) else { return };
        let Some(surplus) = &mut tracked.surplus else { return };
        let is_leased = shard.ledger.outstanding(key, at).units() > 0;
        surplus.observe(
            at,
            shard.transferable_usage(key, &tracked.spec, at).filter(|_| !is_leased),
            admitted,
        );
        if surplus.has_credit() {
            self.credits_due.insert(key);
        }
    }

    /// Starts transfers for counters that are still empty, without waiting for their next request. Call it about once a second.
    pub fn top_up(&mut self, shard: &Shard, at: Stamp) {
        let to_top_up = self
            .keys
            .iter_mut()
            .filter(|(key, tracked)| tracked.wants_top_up(at) && !self.credit_in_flight.contains(key));
        for (&key, tracked) in to_top_up {
            let spec = tracked.spec.clone();
            if let Some((counter, _)) = shard.counter_at(key, &spec, at) {
                // A full share may still want a token for its surplus, and then poses as empty.
                let left = if tracked.wants_spare_token(at) { 0 } else { counter.left };
                let balance = ShareBalance { left, need: None, at };
                tracked.start_needed_transfers(key, balance, &mut self.outbox, || {
                    shard.transferable_usage(key, &spec, at)
                });
            }
        }
    }

    /// After another region's transfer to this share.
    fn review_incoming_transfer(&mut self, key: Key, decision: &mut Decision, at: Stamp) {
        if decision.granted > 0 {
            // The sender's share gains these tokens, so it may no longer be empty.
            self.credited_elsewhere(key.high, at);
            self.keys.entry(key).and_modify(TrackedShare::note_tokens_given);
        }
        let expects_tokens = self.credit_in_flight.contains(&key)
            || self.keys.get(&key).is_some_and(|tracked| tracked.expects_tokens(at));
        if expects_tokens && decision.next_unit_after > SHORT_RETRY_TIME {
            decision.next_unit_after = TRANSFER_RETRY_DELAY;
        }
    }

    fn review_lease(
        &mut self,
        shard: &Shard,
        key: Key,
        spec: &LimitSpec,
        leased: &mut LeaseReply,
        at: Stamp,
    ) {
        // With tokens left, a refusal is a holder's fair share being used up.
        let need = (leased.retry_after.is_some() && leased.remaining == 0).then_some(1);
        let balance = ShareBalance { left: leased.remaining, need, at };
        let local = LocalReply {
            balance,
            granted: leased.granted.saturating_add(leased.sync),
            retry_after: leased.retry_after,
        };
        (leased.remaining, leased.retry_after) = self.review_share(shard, key, spec, local);
        if need.is_some() && leased.retry_after == Some(PROVISIONAL) && local.retry_after != Some(PROVISIONAL)
        {
            leased.gate = None;
        }
    }

    /// The tokens left and the retry time of the whole limit.
    fn review_share(
        &mut self,
        shard: &Shard,
        key: Key,
        spec: &LimitSpec,
        local: LocalReply,
    ) -> (u64, Option<RetryAfter>) {
        let LocalReply { balance: balance @ ShareBalance { left, need, at }, granted, retry_after } = local;
        let Some(share) = spec.limit.region_share().filter(|share| share.regions() > 1) else {
            return (left, retry_after);
        };
        let (cap, whole) = (spec.limit.cap(), spec.limit.whole_cap());
        self.prune(at);
        if self.keys.get(&key).is_some_and(|tracked| {
            tracked.spec.version < spec.version && !tracked.spec.limit.has_same_parameters(&spec.limit)
        }) {
            self.keys.remove(&key);
        }
        let is_low = need.is_some() || left <= cap / 2;
        if is_low && self.keys.len() < TRACKED_SHARES_MAX {
            // A share that was already low has received transfers, or was used under an earlier
            // leader. Assume that the other shares are as low.
            let assumed_left = if left.saturating_add(granted) > cap / 2 { whole } else { left };
            self.keys.entry(key).or_insert_with(|| TrackedShare::new(spec, share, assumed_left, at));
        }
        let Some(tracked) = self.keys.get_mut(&key) else {
            return match need {
                Some(_) => (left, retry_after.min(Some(RetryAfter::In(LONG_RETRY_TIME)))),
                None => (left.saturating_add(whole - cap), retry_after),
            };
        };
        let (has_credit_in_flight, current) = (self.credit_in_flight.contains(&key), tracked.spec.clone());
        let movable =
            || if has_credit_in_flight { None } else { shard.transferable_usage(key, &current, at) };
        tracked.note_request(balance);
        tracked.start_needed_transfers(key, balance, &mut self.outbox, movable);
        let remaining = left.saturating_add(tracked.tokens_elsewhere(&self.outbox, at)).min(whole);
        let (Some(need), Some(RetryAfter::In(wait))) = (need, retry_after) else {
            return (remaining, retry_after);
        };
        let missing = need.saturating_sub(left);
        if retry_after == Some(PROVISIONAL)
            || tracked.is_worth_waiting(missing, has_credit_in_flight, &self.outbox, at)
        {
            return (left, Some(PROVISIONAL));
        }
        (remaining.min(need - 1), Some(RetryAfter::In(tracked.retry_after(missing, wait, &self.outbox, at))))
    }
}

impl Shard {
    /// The usage that can move to other regions. `None` if the counter's limit differs from `spec`.
    fn transferable_usage(&self, key: Key, spec: &LimitSpec, at: Stamp) -> Option<TransferableUsage> {
        let at = self.time.read(at);
        let loaded = self.load(key, 0, spec, at);
        let limit = self.limit_of(loaded.limit_ref, std::slice::from_ref(spec));
        let out = self.ledger.outstanding(key, at).units();
        let movable = match &loaded.state {
            Some(state) => limit.movable(state, at, out),
            None => limit.movable(self.table.get(key)?.state.get(), at, out),
        };
        limit.has_same_parameters(&spec.limit).then_some(movable)
    }

    /// Tells the region that sent a transfer that leased tokens may come back soon. They are recalled if that region has
    /// run out, which it shows by letting this share `keep` no tokens.
    fn review_transfer(
        &self,
        recalls: &mut Recalls,
        key: Key,
        spec: &LimitSpec,
        keep: u64,
        decision: &mut Decision,
        at: Stamp,
    ) {
        if decision.remaining > 0 || self.ledger.outstanding(key, at).units() == 0 {
            return;
        }
        decision.next_unit_after = decision.next_unit_after.min(TRANSFER_RETRY_DELAY);
        if keep == 0
            && let Some((counter, mut peek)) = self.counter_at(key, spec, at)
        {
            recalls.review_denial(counter, 1, &mut peek);
        }
    }
}
