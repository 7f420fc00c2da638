//! The owner's *review* of replies before it sends them: it marks denials as provisional if leased
//! tokens could overturn them, and queues notices for holders. See [`leasehold_lease::recall`].
//!
//! Invariant: a review only reads the shard. It is no part of `apply`, so replicas and replays do not depend on it.

use std::collections::BTreeMap;
use std::slice;

use leasehold_lease::recall::{Counter, PROVISIONAL, Recalls};
use leasehold_limit::late::WhenLate;
use leasehold_limit::{Algorithm, CommitMode, Decision, Limit, Operation, RetryAfter, TokenRequest};
use leasehold_model::{Key, RequestId, Stamp};

use crate::{Acquire, Batch, Command, LimitSpec, Reply, Shard, Uncommitted};

/// The timestamp of a deferred denial, which decides nothing.
const DEFERRED: Stamp = Stamp::ZERO;

impl Shard {
    /// Reviews the replies to a batch that was applied at `at`.
    pub fn review(&self, recalls: &mut Recalls, batch: &Batch, replies: &mut [Reply], at: Stamp) {
        let mut refunded = BTreeMap::<Key, (u64, Option<&LimitSpec>)>::new();
        for (command, reply) in batch.commands.iter().zip(replies) {
            for (key, units, spec) in refunds(&batch.limits, command, reply) {
                let (sum, _) = refunded.entry(key).or_insert((0, spec));
                *sum = sum.saturating_add(units);
            }
            // As after a refund, holders must drop their cached denials, whose retry time predates the report.
            reported_while_empty(&batch.limits, command, reply).for_each(|key| recalls.refunded(key, at));
            self.review_reply(recalls, &batch.limits, command, reply, at);
            if ignores_leases(&batch.limits, command) {
                command.keys().for_each(|key| self.recall_outdated(recalls, key, at));
            }
        }
        for (key, (units, spec)) in refunded {
            // Only an empty counter has cached denials. Both amounts are rounded down, hence the
            // extra unit.
            let spec = self.table.get(key).map(|counter| &self.limits.get(counter.limit).spec).or(spec);
            let spec = spec.filter(|spec| needs_credit_notice(&spec.limit));
            let left = spec.and_then(|spec| self.counter_at(key, spec, at)).map(|(counter, _)| counter.left);
            if units > 0 && left.is_some_and(|left| left <= units.saturating_add(1)) {
                recalls.refunded(key, at);
            }
        }
    }

    /// Recalls a counter's leases if reported usage has taken their tokens, or if a refund or reset found too little
    /// usage to credit, and is pending until holders report what they spent.
    fn recall_outdated(&self, recalls: &mut Recalls, key: Key, at: Stamp) {
        if self.is_leased(key)
            && let Some(stored) = self.table.get(key)
            && let Some((counter, _)) = self.counter_at(key, &self.limits.get(stored.limit).spec, at)
            && (counter.left == 0 || self.has_new_pending_credit(key, at))
        {
            recalls.recall(counter);
        }
    }

    /// Applies and reviews a batch in one step, for an owner without a log. A lone command may be [deferred](Shard::defer).
    pub fn apply_reviewed(&mut self, recalls: &mut Recalls, batch: &Batch, at: Stamp) -> Vec<Reply> {
        if let [command] = &batch.commands[..]
            && let Some(reply) = self.defer(recalls, &batch.limits, command, at)
        {
            return vec![reply];
        }
        let mut replies = self.apply(batch, at);
        self.review(recalls, batch, &mut replies, at);
        replies
    }

    /// Reviews one reply that was decided at `at`.
    pub fn review_reply(
        &self,
        recalls: &mut Recalls,
        limits: &[LimitSpec],
        command: &Command,
        reply: &mut Reply,
        at: Stamp,
    ) {
        match (command, reply) {
            (Command::Acquire(acquire), reply) => {
                self.review_acquire(recalls, limits, acquire, reply, at, None)
            }
            (Command::Lease(lease), Reply::Leased(leased))
                if leased.sync < lease.ask.need || leased.gate.is_some() =>
            {
                let spec = usize::try_from(lease.limit).ok().and_then(|index| limits.get(index));
                if let Some((counter, peek)) = spec.and_then(|spec| self.counter_at(lease.ask.key, spec, at))
                {
                    // A request that was cut to its fair share has the gate as its retry time, and others have taken the rest.
                    if leased.retry_after.is_some() && !peek.allowed {
                        (leased.retry_after, leased.remaining) = (peek.retry_after, 0);
                    }
                    recalls.review_lease(counter, lease.ask.need, leased);
                    // A holder that only prefetches would tell its callers to retry when its gate ends. For a region's share, a retry
                    // time would start a transfer.
                    let is_used_up = leased.remaining == 0 && !self.is_leased(lease.ask.key);
                    if is_used_up
                        && lease.ask.need == 0
                        && leased.gate.is_some()
                        && counter.limit.region_share().is_none()
                    {
                        leased.retry_after = peek.retry_after;
                    }
                }
            }
            (Command::Reset(reset), Reply::Reset(_)) => reset.keys.iter().for_each(|&key| recalls.reset(key)),
            _ => {}
        }
    }

    /// Whether any of an acquire's counters has leases that could be recalled.
    #[must_use]
    pub fn has_leases_of(&self, acquire: &Acquire) -> bool {
        acquire.demands.iter().any(|demand| self.is_leased(demand.key))
    }

    /// [`Shard::preview`], reviewed.
    pub fn reviewed_preview(
        &self,
        recalls: &mut Recalls,
        limits: &[LimitSpec],
        acquire: &Acquire,
        at: Stamp,
    ) -> Reply {
        let mut reply = self.preview(limits, acquire, at);
        self.review_acquire(recalls, limits, acquire, &mut reply, at, None);
        reply
    }

    /// The reply to send instead of applying a command whose request id would record a provisional denial for good.
    /// The sender has to submit the command again: see [`Reply::is_deferred`].
    pub fn defer(
        &self,
        recalls: &mut Recalls,
        limits: &[LimitSpec],
        command: &Command,
        at: Stamp,
    ) -> Option<Reply> {
        let Command::Acquire(acquire) = command else { return None };
        let id = acquire.id.filter(|_| acquire.remember_denial)?;
        if !self.has_leases_of(acquire) {
            return None;
        }
        let mut reply = self.reviewed_preview(recalls, limits, acquire, at);
        reply.mark_deferred();
        (reply.is_provisional(limits, acquire) && recalls.defer(self.attempt_id(id, acquire, at), at))
            .then_some(reply)
    }

    /// The id under which a denial is [deferred once](Recalls::defer). It changes with the leases of the acquire's counters,
    /// because other requests may have taken the tokens that came back.
    #[must_use]
    pub fn attempt_id(&self, id: RequestId, acquire: &Acquire, at: Stamp) -> RequestId {
        let leases = acquire.demands.iter().flat_map(|demand| self.ledger.outstanding(demand.key, at).due());
        let state = leases.flat_map(|lease| [lease.at.0, lease.units]);
        RequestId { seq: state.fold(id.seq, |seq, word| seq.wrapping_mul(0x100_0000_01b3) ^ word), ..id }
    }

    /// Reviews an acquire's denials, against the counters with their `uncommitted` usage.
    pub(crate) fn review_acquire(
        &self,
        recalls: &mut Recalls,
        limits: &[LimitSpec],
        acquire: &Acquire,
        reply: &mut Reply,
        at: Stamp,
        uncommitted: Option<&Uncommitted>,
    ) {
        let Reply::Acquired(acquired) = reply else { return };
        // A retry gets the recorded reply, whatever has become of the counter since.
        if acquired.at < at {
            return;
        }
        // Only a leader's answer from memory is sure to be unrecorded, and only from level 10 does it know of short timeouts.
        let may_correct_retry = !acquired.admitted
            && uncommitted.is_some()
            && self.replication.has_feature_level_10()
            && acquired.decisions.iter().filter(|decision| !decision.allowed).count() == 1;
        let decided = acquire.demands.iter().zip(&mut acquired.decisions).enumerate();
        for (index, (demand, decision)) in decided.filter(|(_, (_, decision))| !decision.allowed) {
            let meets_leases =
                |operation| demand.operation(limits) == operation && self.is_leased(demand.key);
            let is_leased_count = meets_leases(Operation::Count);
            // Leases can outlast the rule that allowed them.
            let spec = demand
                .spec(limits)
                .filter(|spec| spec.limit.is_leasable() || is_leased_count || meets_leases(Operation::Check));
            if let Some((counter, _)) =
                spec.and_then(|spec| self.counter_with(uncommitted, demand.key, spec, at))
            {
                let same = acquire.demands[..=index].iter().filter(|other| other.key == demand.key);
                let need = same.fold(0_u64, |sum, other| sum.saturating_add(other.ask.min.max(1)));
                let mut reviewed = *decision;
                recalls.review_denial(counter, need, &mut reviewed);
                if need > 1 && may_correct_retry && !demand.shadow && has_time_for_recall(limits, acquire) {
                    recalls.recall_for_retry_time(counter, &mut reviewed);
                }
                // Holders cache an empty counter's denial for cheaper requests too, which its leased tokens may cover.
                if counter.left == 0
                    && (1..need).contains(&self.ledger.outstanding(demand.key, counter.at).units())
                    && let RetryAfter::In(at_once) = PROVISIONAL
                {
                    reviewed.next_unit_after = at_once;
                }
                if !is_leased_count {
                    *decision = reviewed;
                } else if counter.left == 0 {
                    // A refused count has been charged, and may have taken the leased tokens.
                    recalls.recall(counter);
                }
            }
        }
    }

    /// The counter as a command under `spec` finds it, and the answer to a peek.
    pub(crate) fn counter_at<'a>(
        &'a self,
        key: Key,
        spec: &'a LimitSpec,
        at: Stamp,
    ) -> Option<(Counter<'a>, Decision)> {
        self.counter_with(None, key, spec, at)
    }

    fn counter_with<'a>(
        &'a self,
        uncommitted: Option<&Uncommitted>,
        key: Key,
        spec: &'a LimitSpec,
        at: Stamp,
    ) -> Option<(Counter<'a>, Decision)> {
        let (LimitSpec { limit, .. }, peek) = self.peek_with(uncommitted, key, spec, at)?;
        let at = self.time.read(at);
        Some((Counter { key, limit, left: peek.remaining, ledger: &self.ledger, at }, peek))
    }

    /// The limit that decides a command under `spec`, and the answer to a peek.
    pub(crate) fn peek_with<'a>(
        &'a self,
        uncommitted: Option<&Uncommitted>,
        key: Key,
        spec: &'a LimitSpec,
        at: Stamp,
    ) -> Option<(&'a LimitSpec, Decision)> {
        let at = self.time.read(at);
        let with_uncommitted = uncommitted.and_then(|uncommitted| uncommitted.load(self, key, 0, spec, at));
        let loaded = with_uncommitted.unwrap_or_else(|| self.load(key, 0, spec, at));
        let deciding @ LimitSpec { limit, .. } = self.spec_of(loaded.limit_ref, slice::from_ref(spec));
        let peek = match &loaded.state {
            Some(state) => {
                limit.decide_with_leases(state, at, TokenRequest::PEEK, self.ledger.outstanding(key, at))
            }
            None => limit.decide(self.table.get(key)?.state.get(), at, TokenRequest::PEEK),
        };
        Some((deciding, peek))
    }
}

impl Reply {
    /// Whether this denies `acquire` only for lack of tokens that are being recalled, and recorded no usage.
    /// False if another shard has refused the request (`BindRefused`).
    #[must_use]
    pub fn is_provisional(&self, limits: &[LimitSpec], acquire: &Acquire) -> bool {
        let Self::Acquired(acquired) = self else { return false };
        let mut decided = acquire.demands.iter().zip(&acquired.decisions);
        !acquired.admitted
            && !decided.clone().any(|(demand, decision)| {
                demand.operation(limits).is_unconditional()
                    && !crate::replication::is_pending(limits, demand, decision)
            })
            && !acquire.demands.iter().any(|demand| demand.operation(limits) == Operation::BindRefused)
            && acquired.decisions.iter().any(|decision| decision.retry_after == Some(PROVISIONAL))
            && decided.all(|(demand, decision)| {
                demand.shadow || decision.allowed || decision.retry_after == Some(PROVISIONAL)
            })
    }

    /// Whether this denial waits for other regions, and is not recorded under its request id.
    #[must_use]
    pub fn may_pass_on_retry(&self, limits: &[LimitSpec], acquire: &Acquire) -> bool {
        matches!(self, Self::Acquired(acquired) if crate::apply::may_pass_on_retry(limits, acquire, acquired))
    }

    /// Whether this denial waits for other regions, and is recorded only by an attempt with a short timeout.
    #[must_use]
    pub fn awaits_last_attempt(&self, limits: &[LimitSpec], acquire: &Acquire) -> bool {
        matches!(self, Self::Acquired(acquired) if crate::apply::awaits_last_attempt(limits, acquire, acquired))
    }

    /// Marks a provisional denial as one that was not recorded under its request id.
    pub const fn mark_deferred(&mut self) {
        if let Self::Acquired(acquired) = self {
            acquired.at = DEFERRED;
        }
    }

    /// Whether this came from [`Shard::defer`], so that nothing is recorded under the request id yet.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        matches!(self, Self::Acquired(acquired) if !acquired.admitted && acquired.at == DEFERRED)
    }
}

/// Holders cache no denials of a log that commits first, which is how slots are counted. Each release would otherwise go to
/// all of them.
fn needs_credit_notice(limit: &Limit) -> bool {
    limit.commit_mode() != CommitMode::WriteThrough
        || *limit.algorithm() != Algorithm::SlidingLog
        || limit.region_share().is_some()
}

/// Whether it has a long timeout, and can be submitted again after a recall.
fn has_time_for_recall(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire.demands.iter().filter_map(|demand| demand.spec(limits)).all(|LimitSpec { limit, .. }| {
        let operation = limit.operation();
        limit.when_late() == WhenLate::Unspecified
            && !limit.is_strict()
            && !operation.is_unconditional()
            && !matches!(operation, Operation::BindRefused | Operation::Refuse(_))
    })
}

/// Whether a command changes its counters whatever is leased of them.
fn ignores_leases(limits: &[LimitSpec], command: &Command) -> bool {
    match command {
        Command::Acquire(acquire) => {
            acquire.demands.iter().any(|demand| demand.operation(limits).is_unconditional())
        }
        Command::Reset(_) => true,
        Command::Lease(_) | Command::Refund(_) => false,
    }
}

/// The most units that a command gave back, by counter, with its limit if the command names it.
fn refunds<'a>(
    limits: &'a [LimitSpec],
    command: &Command,
    reply: &Reply,
) -> Vec<(Key, u64, Option<&'a LimitSpec>)> {
    match (command, reply) {
        // A bucket's reply is rounded down, and so 0 for one token of which a little has refilled.
        (Command::Refund(refund), Reply::Refunded(_)) => {
            refund.items.iter().map(|item| (item.key, item.cost, None)).collect()
        }
        (Command::Acquire(acquire), Reply::Acquired(_)) => {
            let refunds = acquire.demands.iter().filter(|demand| {
                matches!(demand.operation(limits), Operation::Refund | Operation::Settle { .. })
            });
            refunds.map(|demand| (demand.key, demand.ask.min, demand.spec(limits))).collect()
        }
        _ => Vec::new(),
    }
}

/// The leasable counters that were used up already when a command reported more usage.
fn reported_while_empty(limits: &[LimitSpec], command: &Command, reply: &Reply) -> impl Iterator<Item = Key> {
    let (demands, decisions) = match (command, reply) {
        (Command::Acquire(acquire), Reply::Acquired(acquired)) => {
            (&acquire.demands[..], &acquired.decisions[..])
        }
        _ => Default::default(),
    };
    let is_report = |spec: &LimitSpec| {
        spec.limit.operation() == Operation::Report && spec.limit.commit_mode() == CommitMode::WriteBehind
    };
    demands
        .iter()
        .zip(decisions)
        .filter(move |(demand, decision)| !decision.allowed && demand.spec(limits).is_some_and(is_report))
        .map(|(demand, _)| demand.key)
}
