//! The leader of one shard: it answers what it can from memory, and puts the rest into one log entry at a time.
//!
//! Invariant: a command is answered before a commit only if it changes nothing, registers a request id, or is under this
//! leader's own standing lease. Whenever uncommitted usage may be lost, the leader takes a new
//! holder id, so its next entry is a takeover.
//!
//! The acquires of a batch are independent, and may be decided out of order. A batch with a refund or a reset is not.
//!
//! A *credit* lowers a counter's usage, as after a transfer.

mod answer;
mod busy;
mod defer;
mod entries;
mod lockouts;
mod prediction;
mod registrations;
mod reports;
mod retry;
mod urgent;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_lease::recall::{Notice, Recalls};
use leasehold_limit::late::is_short;
use leasehold_model::{Nanos, Stamp};
use leasehold_shard::{
    Acquire, Batch, Bounds, Charge, Command, Entry, Exchange, Frame, LimitSpec, RefillLease, Reply, Shard,
    Streams, Topology, Transfer, Transfers, Uncommitted,
};

use self::busy::BusyCounters;
use self::lockouts::PendingLockouts;
use self::registrations::Registrations;
pub(crate) use self::registrations::is_registration;
use crate::merge::{BATCH_COMMANDS_MAX, COMMANDS_WAITING_MAX};
use crate::{AttemptError, Count, Meters, late};

/// This many charges are committed without waiting for the interval.
const FLUSH_CHARGES: usize = 2 << 10;
/// How long [`Leader::close`] keeps the standing lease closed if the handover does not happen.
const CLOSED_FOR: Nanos = Nanos::from_secs(2);
/// After an entry of several batches that took [`SLOW_COMMIT`], the next one waits this long, so that the
/// callers just answered can join it. Otherwise the callers would split into two groups that commit
/// alternately. It does not wait if a deadline is near.
const BATCH_DELAY: Nanos = Nanos::from_millis(1);
/// From this duration on, waiting for a commit takes much of a proxy's timeout.
const SLOW_COMMIT: Nanos = Nanos::from_millis(2);

/// A replica that serves its shard: it leads, holds its Raft lease, and has applied all earlier terms.
#[derive(Clone, Copy, Debug)]
pub struct Replica<'a> {
    /// The applied state.
    pub shard: &'a Shard,
    /// The Raft term.
    pub term: u64,
    /// The shard's clock. It never runs backwards between two calls of a leader in one term.
    pub at: Stamp,
    /// The cluster's feature level.
    pub level: u32,
    /// Whether the cluster has nodes in several regions. It is read only below [`FeatureLevels::REPLICATED_USAGE`].
    pub spans_regions: bool,
}

/// What became of a submitted batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Submitted {
    /// It is finished.
    Done(Result<Vec<Reply>, AttemptError>),
    /// Its ticket comes back from [`Leader::take_finished`].
    Waiting,
}

/// What a leader's host does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Proposes this entry, and reports [`Leader::applied`] or [`Leader::failed`].
    Propose(Arc<Entry>),
    /// Polls again at this timestamp, or when the leader [has work](Leader::has_work).
    At(Stamp),
    /// Polls again when the leader has work.
    Idle,
}

/// A shard leader's unreplicated state. `T` is the ticket by which the host identifies a waiting
/// batch.
#[derive(Debug)]
pub struct Leader<T> {
    bounds: Bounds,
    meters: Arc<Meters>,
    term: u64,
    /// This leader's id as the holder of a standing lease.
    holder: u64,
    /// Whether the newest proposed entry renews the standing lease.
    lease_renewed: bool,
    closed_until: Stamp,
    /// When the last two checks arrived that can use a standing lease.
    recent_checks: [Option<Stamp>; 2],
    uncommitted: Uncommitted,
    busy: BusyCounters,
    /// A busy counter has used up its allowance since the last entry, so the next does not wait for the flush round.
    wants_flush: bool,
    /// Whether the last entry took [`SLOW_COMMIT`].
    is_slow: bool,
    is_cpu_scarce: bool,
    lockouts: PendingLockouts,
    registrations: Registrations,
    recalls: Recalls,
    /// The usage streams to and from the shard's peers.
    streams: Streams,
    /// For the next entry.
    topology: Option<Topology>,
    /// The cross-region part of the entry in flight, and the shard's overshoot before that entry.
    exchange: (Exchange, u64),
    transfers: Transfers,
    /// The refill lease under which `transfers` began.
    refill: Option<RefillLease>,
    /// For the next entry.
    next_refill: Option<RefillLease>,
    waiting: VecDeque<Waiter<T>>,
    commands_waiting: usize,
    /// An entry was applied since `waiting` was last tried from memory.
    should_retry: bool,
    wants_tick: bool,
    in_flight: Option<(Arc<Entry>, Vec<Waiter<T>>)>,
    proposed_at: Stamp,
    /// One of the periodic times at which all of the node's leaders *flush*, that is commit, their usage.
    flush_round: Option<Stamp>,
    delayed_until: Stamp,
    /// When the next entry is due, if only unhurried reports wait for it.
    reports_due: Option<Stamp>,
    finished: Vec<(T, Result<Vec<Reply>, AttemptError>)>,
}

#[derive(Debug)]
struct Waiter<T> {
    /// `None` for checks that were [returned](urgent), and get their replies when they are sent again.
    ticket: Option<T>,
    batch: Arc<Batch>,
    /// The replies that need no entry, by position.
    replies: Vec<Option<Reply>>,
    deadline: Stamp,
    /// Never true of the retry that precedes a rollback, whose first attempt may have been applied.
    has_short_timeout: bool,
}

impl<T> Leader<T> {
    /// A leader that puts the shard's resource limits, `bounds`, into its entries. `seed` is random, and
    /// differs after every restart.
    #[must_use]
    pub fn new(bounds: Bounds, seed: u64, meters: Arc<Meters>) -> Self {
        Self {
            bounds,
            meters,
            term: 0,
            holder: seed,
            lease_renewed: false,
            closed_until: Stamp::ZERO,
            recent_checks: [None; 2],
            uncommitted: Uncommitted::default(),
            busy: BusyCounters::default(),
            wants_flush: false,
            is_slow: false,
            is_cpu_scarce: false,
            lockouts: PendingLockouts::default(),
            registrations: Registrations::default(),
            recalls: Recalls::default(),
            streams: Streams::default(),
            topology: None,
            exchange: Default::default(),
            transfers: Transfers::default(),
            refill: None,
            next_refill: None,
            waiting: VecDeque::new(),
            commands_waiting: 0,
            should_retry: false,
            wants_tick: false,
            in_flight: None,
            proposed_at: Stamp::ZERO,
            flush_round: None,
            delayed_until: Stamp::ZERO,
            reports_due: None,
            finished: Vec::new(),
        }
    }

    /// Answers a batch at once, or queues what it cannot answer for an entry. After `timeout` nothing more is done for it.
    pub fn submit(
        &mut self,
        replica: Replica<'_>,
        mut batch: Arc<Batch>,
        timeout: Duration,
        ticket: impl FnOnce() -> T,
    ) -> Submitted {
        if self.commands_waiting + batch.commands.len() > COMMANDS_WAITING_MAX {
            return Submitted::Done(Err(AttemptError::Overloaded));
        }
        self.follow_replica(replica);
        self.lockouts.review(&mut batch);
        let is_ordered =
            batch.commands.iter().any(|command| matches!(command, Command::Refund(_) | Command::Reset(_)));
        if is_ordered {
            self.registrations.withdraw(&batch.settled);
        }
        let mut replies = Vec::with_capacity(batch.commands.len());
        for command in &batch.commands {
            let mut reply = if is_ordered { None } else { self.answer(replica, &batch.limits, command) };
            if let (None, Command::Acquire(acquire)) = (&reply, command) {
                reply = self.uncommitted.enqueue(&batch.limits, acquire, replica.at);
                let all_rules_write_behind = replica.level >= FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES;
                if acquire.writes_behind(&batch.limits)
                    || (all_rules_write_behind && acquire.may_use_standing_lease(&batch.limits))
                {
                    self.note_check(replica.at);
                }
            }
            replies.push(reply);
        }
        let is_answered = late::is_urgent(&batch.limits) && self.answer_urgent(replica, &batch, &mut replies);
        // An empty batch moves the shard's time, which takes an entry.
        if !replies.is_empty() && replies.iter().all(Option::is_some) {
            return Submitted::Done(Ok(replies.into_iter().flatten().collect()));
        }
        let (ticket, submitted) = if is_answered {
            let answer = replies.iter().map(|reply| reply.clone().unwrap_or(late::SEND_AGAIN)).collect();
            (None, Submitted::Done(Ok(answer)))
        } else {
            (Some(ticket()), Submitted::Waiting)
        };
        self.commands_waiting += batch.commands.len();
        self.waiting.push_back(Waiter {
            ticket,
            batch,
            replies,
            deadline: replica.at.after(Nanos::from(timeout)),
            has_short_timeout: is_short(timeout),
        });
        submitted
    }

    /// Requests an entry even without commands, so that the shard evicts fresh counters and empty
    /// shares start transfers.
    pub const fn tick(&mut self) {
        self.wants_tick = true;
    }

    /// Sets the refill lease that its next entries carry. Call it before each [`Self::poll`].
    pub const fn set_refill(&mut self, lease: Option<RefillLease>) {
        self.next_refill = lease;
    }

    /// Sets the shard's [region and the keys that it replicates](crate::peers::topology). A host that does so
    /// must log the [exchange](Self::exchange) with each entry, and deliver [frames](Self::take_frames).
    pub const fn set_topology(&mut self, topology: Option<Topology>) {
        self.topology = topology;
    }

    /// Aligns the flushes of usage with `flush_round`. Shards that flush together share their messages and disk syncs.
    pub const fn set_round(&mut self, flush_round: Stamp) {
        self.flush_round = Some(flush_round);
    }

    /// While CPU is scarce, that is why commits are slow. Early flushes would make them slower, and are left out.
    pub const fn set_cpu_scarce(&mut self, is_scarce: bool) {
        self.is_cpu_scarce = is_scarce;
    }

    /// What the entry in flight carries about other regions.
    #[must_use]
    pub const fn exchange(&self) -> &Exchange {
        &self.exchange.0
    }

    /// The frames for peers that were built since the last call, each with its region.
    pub fn take_frames(&mut self) -> Vec<(u8, Frame)> {
        self.streams.take_frames()
    }

    /// A peer's frame has arrived.
    pub fn receive(&mut self, replica: Replica<'_>, frame: Frame) {
        self.follow_replica(replica);
        self.streams.receive(replica.shard, frame, replica.at);
    }

    /// Stops answering from memory and commits what is left, so that a successor has nothing to charge. Returns whether
    /// that is complete; until then, poll and call it again.
    pub fn close(&mut self, replica: Replica<'_>) -> bool {
        self.close_for(replica, CLOSED_FOR)
    }

    /// As [`Self::close`], but answers from memory again `duration` after the last call, unless a handover is under way.
    pub fn close_for(&mut self, replica: Replica<'_>, duration: Nanos) -> bool {
        self.follow_replica(replica);
        self.closed_until = self.closed_until.max(replica.at.after(duration));
        !self.is_ahead_of_log()
            && !self.holds_standing_lease(replica.shard)
            && self.in_flight.as_ref().is_none_or(|(entry, _)| entry.holder.is_none())
    }

    /// Whether to poll now.
    #[must_use]
    pub fn has_work(&self) -> bool {
        let is_unscheduled =
            (!self.waiting.is_empty() && self.reports_due.is_none()) || self.registrations.is_unscheduled();
        self.needs_entry() || (self.in_flight.is_none() && (is_unscheduled || self.streams.has_new_input()))
    }

    fn needs_entry(&self) -> bool {
        self.in_flight.is_none()
            && (self.commands_waiting >= BATCH_COMMANDS_MAX
                || !self.waiting.iter().all(Waiter::is_unhurried)
                || self.wants_tick
                || self.wants_flush
                || self.transfers.has_credits()
                || self.uncommitted.queued().len() >= FLUSH_CHARGES)
    }

    /// What was admitted from memory and is in no entry yet, oldest first.
    #[must_use]
    pub fn uncommitted(&self) -> &[Charge] {
        self.uncommitted.queued()
    }

    /// Whether it has a standing lease to renew or close, or registrations to commit. It must then be polled when its
    /// replica serves again.
    #[must_use]
    pub const fn is_writing_behind(&self) -> bool {
        self.lease_renewed || self.registrations.is_scheduled()
    }

    /// The next entry, if one is due. It also builds the [frames](Self::take_frames) that are due.
    pub fn poll(&mut self, replica: Replica<'_>) -> Next {
        self.follow_replica(replica);
        self.retry_waiting(replica);
        match (self.streams.send(replica.shard, replica.at), self.poll_entry(replica)) {
            (Some(sending), Next::At(due)) => Next::At(due.min(sending)),
            (Some(sending), Next::Idle) => Next::At(sending),
            (_, next) => next,
        }
    }

    /// The entry in flight was applied to `shard` with these replies, `took` after it was proposed.
    pub fn applied(&mut self, shard: &Shard, level: u32, mut replies: Vec<Reply>, took: Nanos) {
        let Some((entry, waiters)) = self.in_flight.take() else { return };
        self.uncommitted.applied();
        self.registrations.end_entry();
        self.transfers.applied();
        self.lockouts.expire(entry.at);
        self.should_retry = true;
        self.follow_refill(shard);
        if !entry.batch.commands.is_empty() || !entry.usage.charges.is_empty() {
            self.meters.count(Count::Entries);
        }
        self.meters.count_all(Count::Commands, entry.batch.commands.len());
        // Recalls, and so reviews, came with this feature level.
        if level >= FeatureLevels::USAGE_REPORTS {
            shard.review(&mut self.recalls, &entry.batch, &mut replies, entry.at);
            let limits = shard.with_refill_rate(&entry.batch.limits);
            for (command, reply) in entry.batch.commands.iter().zip(&mut replies) {
                self.transfers.review(shard, &mut self.recalls, &limits, command, reply, entry.at);
                self.streams.review(shard, &limits, command, reply, entry.at);
            }
            // Small shares keep track of the refill that they had no room for.
            self.transfers.observe(shard, &entry.batch, &replies, entry.at);
            let (exchange, overshoot) = std::mem::take(&mut self.exchange);
            Streams::review_exchange(shard, &mut self.recalls, &exchange, entry.at);
            self.meters.count_overshoot(shard.overshoot().saturating_sub(overshoot));
        }
        let delay_end = entry.at.after(took).after(BATCH_DELAY);
        let has_time = |waiter: &Waiter<T>| {
            !late::is_urgent(&waiter.batch.limits) && waiter.deadline >= delay_end.after(took).after(took)
        };
        self.is_slow = took >= SLOW_COMMIT;
        if waiters.len() > 1 && self.is_slow && self.waiting.iter().all(has_time) {
            self.delayed_until = delay_end;
        }
        let mut logged = replies.into_iter();
        for Waiter { ticket, replies, .. } in waiters {
            let replies: Option<Vec<_>> =
                replies.into_iter().map(|reply| reply.or_else(|| logged.next())).collect();
            self.finish(ticket, replies.ok_or(AttemptError::Unknown));
        }
    }

    /// The entry in flight was refused, or its fate is unknown.
    pub fn failed(&mut self, error: AttemptError) {
        let Some((entry, waiters)) = self.in_flight.take() else { return };
        if entry.holder.is_some() {
            self.abandon_standing_lease();
        }
        self.uncommitted.applied();
        self.registrations.end_entry();
        self.transfers.failed(entry.at);
        waiters.into_iter().for_each(|waiter| self.fail(waiter, error));
    }

    /// Fails the waiting batches because the replica no longer serves. Their routers retry
    /// elsewhere. An entry stays in flight: if it commits after a stall, the standing lease needs no takeover.
    pub fn step_down(&mut self) {
        let unanswered = self.in_flight.as_mut().map(|(_, waiters)| std::mem::take(waiters));
        for waiter in unanswered.into_iter().flatten() {
            self.fail(waiter, AttemptError::Unknown);
        }
        (self.commands_waiting, self.wants_tick, self.reports_due) = (0, false, None);
        for waiter in std::mem::take(&mut self.waiting) {
            self.fail(waiter, AttemptError::NotLeader);
        }
    }

    /// The batches that have finished since the last call.
    pub fn take_finished(&mut self) -> Vec<(T, Result<Vec<Reply>, AttemptError>)> {
        std::mem::take(&mut self.finished)
    }

    /// The notices for lease holders that replies have produced since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.recalls.take_notices()
    }

    /// The transfers to other regions that replies have started since the last call. Report each to [`Self::transferred`].
    pub fn take_transfers(&mut self) -> Vec<Transfer> {
        self.transfers.take_started()
    }

    /// A transfer has ended, with the other region's reply or without one.
    pub fn transferred(&mut self, replica: Replica<'_>, transfer: &Transfer, reply: Option<&Reply>) {
        self.follow_replica(replica);
        self.transfers.answered(&mut self.recalls, transfer, reply, replica.at);
    }

    /// A [`Notice::Credit`] has arrived, which may concern another region's share of a counter here.
    /// `key_high` is the upper half of the key that was reset or refunded.
    pub fn credited(&mut self, replica: Replica<'_>, key_high: u64) {
        self.transfers.credited_elsewhere(key_high, replica.at);
    }

    fn finish(&mut self, ticket: Option<T>, replies: Result<Vec<Reply>, AttemptError>) {
        self.finished.extend(ticket.map(|ticket| (ticket, replies)));
    }

    /// `NotLeader` promises that nothing was charged, also not from memory. An overload stays one, because an unknown outcome
    /// could fail open.
    fn fail(&mut self, waiter: Waiter<T>, error: AttemptError) {
        let is_charge = |reply: &Reply| {
            matches!(reply, Reply::Acquired(acquired)
                if acquired.admitted && acquired.decisions.iter().any(|decision| decision.granted > 0))
        };
        let is_unknown = error == AttemptError::NotLeader && waiter.replies.iter().flatten().any(is_charge);
        self.finish(waiter.ticket, Err(if is_unknown { AttemptError::Unknown } else { error }));
    }

    fn follow_replica(&mut self, replica: Replica<'_>) {
        // Once usage is replicated, holders lease from their own region's copy.
        self.recalls
            .set_spans_regions(replica.spans_regions && replica.level < FeatureLevels::REPLICATED_USAGE);
        if self.term != replica.term {
            (self.term, self.recent_checks) = (replica.term, [None; 2]);
            (self.closed_until, self.delayed_until) = (Stamp::ZERO, Stamp::ZERO);
            self.transfers.clear();
            (self.streams, self.registrations) = Default::default();
            self.abandon_standing_lease();
        }
        self.follow_refill(replica.shard);
    }

    fn follow_refill(&mut self, shard: &Shard) {
        if !RefillLease::has_same_rate(self.refill, shard.standing().refill) {
            self.refill = shard.standing().refill;
            self.transfers.refill_rate_changed(shard);
        }
    }

    fn abandon_standing_lease(&mut self) {
        (self.holder, self.lease_renewed) = (self.holder.wrapping_add(1), false);
        self.uncommitted = Uncommitted::default();
    }

    const fn note_check(&mut self, at: Stamp) {
        self.recent_checks = [self.recent_checks[1], Some(at)];
    }

    /// Whether it may have given answers that are not committed.
    fn is_ahead_of_log(&self) -> bool {
        self.lease_renewed || !self.registrations.is_empty()
    }

    fn holds_standing_lease(&self, shard: &Shard) -> bool {
        shard.standing().lease.is_some_and(|lease| lease.holder == self.holder)
    }
}

fn may_wait_for_regions(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire
        .demands
        .iter()
        .filter_map(|demand| demand.spec(limits))
        .any(|spec| spec.limit.region_share().is_some() || spec.limit.is_strict())
}

/// Below this level the cluster may have nodes that do not know recalls.
const fn supports_recalls(replica: Replica<'_>) -> bool {
    replica.level >= FeatureLevels::USAGE_REPORTS
}

#[cfg(test)]
mod tests;
