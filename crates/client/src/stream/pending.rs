//! Tracks pending requests and chooses which to send next. It does no I/O and reads no clock.
//!
//! Invariant: a request is open until it is answered or its deadline passes. A usage report stays open for longer, and so
//! does an unsent check that has failed open. If its connection is lost, it is resent unchanged under the same id, but only
//! while it is open. Lease requests are deduplicated by id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::late::GRACE;
use leasehold_model::{Key, RequestId, TraceContext};
use leasehold_router::{OpenIds, Pending, Session};
use leasehold_shard::Settled;
use leasehold_wire::lease::{Answer, BATCH_REQUESTS_MAX, Outcome, RequestBatch, UndecidedReason};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::late_checks::{LateChecks, is_followed_up};
use super::pack::{Operation, Packer};
use super::queues::{Abandoned, Queues, StreamChoice};
use super::reachability::Reachability;
use crate::{AnswerSender, Grant, LeaseError, UpstreamAnswer};

/// Further requests fail as overloaded. This is a few seconds of a node's throughput, and a later response would be
/// useless.
const OPEN_REQUESTS_MAX: usize = 64 << 10;
/// Sessions with an unsent [`Settled`] watermark, the sequence number below which nothing will be
/// retried. Further updates are dropped until the next message, which only makes the node keep its
/// cached replies longer.
const UNSENT_WATERMARKS_MAX: usize = 512;

/// A usage report stays open this long after its deadline. With a node's own retries, that is within the default retry window.
const REPORT_KEPT_FOR: Duration = Duration::from_secs(20);
/// A report that a node could not confirm is sent again after this long.
const REPORT_PAUSE: Duration = Duration::from_millis(250);
/// Its id stays unacknowledged this long after it is confirmed, because the node may still be retrying the earlier copy.
const COPIES_END_WITHIN: Duration = Duration::from_secs(1);
/// No report is kept beside this many open requests, so that checks have half of a stream's window after an outage.
const KEPT_REPORTS_MAX: usize = 2 << 10;
/// No check is kept beside this many. Under overload it would hold up those whose callers still wait.
const KEPT_CHECKS_MAX: usize = KEPT_REPORTS_MAX / 2;
/// No rollback is repeated beside this many, which leaves room for those two.
const KEPT_ROLLBACKS_MAX: usize = KEPT_CHECKS_MAX / 2;

/// While the primary node reaches no owner, one check in this many skips the direct streams. That node may otherwise
/// get only the checks of a failed shard, and be wrongly abandoned.
const PROBE_EVERY: u64 = 16;

#[derive(Debug)]
pub(super) struct PendingRequests {
    next_tag: u64,
    /// The session for ids generated here, for requests that have none.
    session: Arc<Session>,
    /// Keyed by tag, a serial number that the response echoes. Boxed, because a removal moves its neighbours.
    open: Pending<Instant, Box<OpenRequest>>,
    /// When the expiry task wakes by itself.
    timer: Option<Instant>,
    /// Tags of open lease requests.
    leases: BTreeMap<RequestId, u64>,
    /// Tags of paused refunds and resets whose callers still wait.
    awaited_refunds: BTreeSet<u64>,
    late_checks: LateChecks,
    pub(super) queues: Queues,
    /// Per session, the [`Settled`] watermark that has yet to be sent.
    unsent_watermarks: BTreeMap<u128, u64>,
    reachability: Reachability,
}

#[derive(Debug)]
struct OpenRequest {
    id: RequestId,
    operation: Operation,
    trace: Option<TraceContext>,
    /// `None` once it has been sent, and may have been applied.
    unsent_since: Option<Instant>,
    /// It was in flight on a connection that was lost.
    had_unknown_outcome: bool,
    deadline: Instant,
    /// `None` once its caller has been answered at its deadline.
    responder: Option<Responder>,
    stage: Stage,
    /// Keeps its id from being acknowledged, if that was generated here.
    generated: Option<OpenIds>,
}

impl OpenRequest {
    /// Keeps a report or rollback open without its caller, who must be answered now. Nobody waits for a rollback, so its
    /// deadline already allows for retries.
    fn release_caller(&mut self) -> Option<Responder> {
        let kept_for = if self.operation.is_rollback() { Duration::ZERO } else { REPORT_KEPT_FOR };
        self.responder.take().inspect(|_| self.deadline += kept_for)
    }
}

/// Only a usage report or rollback gets beyond the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    First,
    /// A node has not confirmed it, or the charge that it refunds. It is in no queue until it is due.
    Paused,
    Repeated,
    /// It is in no queue, and only keeps its id from being acknowledged.
    Confirmed,
}

/// Where a response is delivered.
#[derive(Debug)]
pub(super) enum Responder {
    /// A channel shared by many lease requests.
    LeaseChannel { id: RequestId, answers: AnswerSender },
    /// A caller that waits for this response alone.
    Caller(oneshot::Sender<Outcome>),
}

impl Responder {
    /// Ignores a receiver that has been dropped.
    pub(super) fn respond(self, outcome: Outcome) {
        match self {
            Self::LeaseChannel { id, answers } => {
                let _ = answers.send(UpstreamAnswer { id, outcome: grant(outcome) });
            }
            Self::Caller(caller) => {
                let _ = caller.send(outcome);
            }
        }
    }
}

fn grant(outcome: Outcome) -> Result<Grant, LeaseError> {
    use UndecidedReason::{Overloaded, Unreachable};
    match outcome {
        // This holder gets `1 / slot_parts` of its fallback slot's share.
        Outcome::Leased { leased, slot_parts } => Ok(Grant { leased, slot_parts }),
        Outcome::Refused(refusal) => Err(LeaseError::Refused(refusal)),
        Outcome::Unanswered(Overloaded) => Err(LeaseError::Overloaded),
        // A response of the wrong type counts as no response.
        Outcome::Unanswered(Unreachable)
        | Outcome::Acquired(_)
        | Outcome::Refunded(_)
        | Outcome::Reset(_) => Err(LeaseError::Unreachable),
    }
}

impl PendingRequests {
    /// `session` must be random. It is used to generate request ids.
    pub(super) fn new(session: u128) -> Self {
        Self {
            next_tag: 1,
            session: Session::new(session),
            open: Pending::default(),
            timer: None,
            leases: BTreeMap::new(),
            awaited_refunds: BTreeSet::new(),
            late_checks: LateChecks::default(),
            queues: Queues::default(),
            unsent_watermarks: BTreeMap::new(),
            reachability: Reachability::default(),
        }
    }

    /// Queues a request, or returns the responder if the queue is full. Generates an id if there is none. The duplicate
    /// of a lease request only extends its deadline.
    pub(super) fn enqueue(
        &mut self,
        id: Option<RequestId>,
        operation: Operation,
        trace: Option<TraceContext>,
        (now, deadline): (Instant, Instant),
        responder: Responder,
    ) -> Result<(), Responder> {
        let lease_id = id.filter(|_| matches!(operation, Operation::Lease { .. }));
        if let Some(&tag) = lease_id.and_then(|id| self.leases.get(&id)) {
            let mut open = self.open.remove(tag).expect("an indexed request is open");
            open.deadline = open.deadline.max(deadline);
            self.open.insert(tag, open.deadline, open);
            return Ok(());
        }
        if self.open.count() >= OPEN_REQUESTS_MAX {
            return Err(responder);
        }
        let mut generated = None;
        let id = id.unwrap_or_else(|| generated.insert(self.session.open()).next_id());
        let tag = self.next_tag;
        self.next_tag += 1;
        let is_probe = self.reachability.is_failing() && tag.is_multiple_of(PROBE_EVERY);
        let key = operation.routing_key().filter(|_| !is_probe);
        let via = key.map_or(StreamChoice::Primary, |key| self.queues.route(key, now));
        let (responder, stage) = (Some(responder), Stage::First);
        let open = Box::new(OpenRequest {
            id,
            operation,
            trace,
            unsent_since: Some(now),
            had_unknown_outcome: false,
            deadline,
            responder,
            stage,
            generated,
        });
        if self.follows_late_charge(tag, &open, now)
            && open.operation.has_no_check()
            && self.open.count() < KEPT_REPORTS_MAX
        {
            self.pause(tag, open, now);
            return Ok(());
        }
        self.open.insert(tag, deadline, open);
        self.leases.extend(lease_id.map(|id| (id, tag)));
        let queue = self.queues.of(via);
        // The stream's task drains the queue, so only the first request needs to wake it.
        if queue.unsent.is_empty() {
            queue.wake.notify_one();
        }
        queue.unsent.insert(tag);
        Ok(())
    }

    /// Records that a session will not retry requests below a sequence number. The next message tells the node.
    pub(super) fn settle(&mut self, settled: Settled) {
        if settled.below == 0 || self.unsent_watermarks.len() >= UNSENT_WATERMARKS_MAX {
            return;
        }
        let below = self.unsent_watermarks.entry(settled.session).or_default();
        *below = settled.below.max(*below);
    }

    /// Requeues the open requests of a lost connection.
    ///
    /// The old node may still be processing one of them, so the session's watermark stops advancing
    /// and a new session begins. Otherwise a shard that had forgotten the request could deny the
    /// late copy, which would refund what another shard charged for the admitted one.
    pub(super) fn requeue_after_disconnect(&mut self, via: StreamChoice) {
        let in_flight: Vec<_> = self.queues.of(via).in_flight.keys().copied().collect();
        for tag in in_flight {
            let Some(open) = self.open.get_mut(tag) else { continue };
            open.had_unknown_outcome = true;
            let id = open.id;
            self.never_acknowledge(id);
        }
        if via == StreamChoice::Primary {
            self.reachability.disconnected();
        }
        self.queues.requeue_after_disconnect(via, |tag| self.open.get(tag).is_some());
    }

    /// Builds a stream's next message, oldest requests first. `None` if the queue is empty or the in-flight limit is
    /// reached.
    pub(super) fn next_batch(
        &mut self,
        via: StreamChoice,
        asks_max: usize,
        now: Instant,
    ) -> Option<RequestBatch> {
        let queue = self.queues.of(via);
        let room =
            asks_max.saturating_sub(queue.in_flight.len()).min(BATCH_REQUESTS_MAX).min(queue.unsent.len());
        let mut packer = Packer::with_capacity(room);
        let (current_session, mut earlier_sessions) =
            (self.session.settled().map(|settled| settled.session), BTreeSet::new());
        for _ in 0..room {
            let tag = *queue.unsent.first()?;
            let OpenRequest { id, operation, trace, unsent_since, deadline, generated, .. } =
                &mut **self.open.get_mut(tag).expect("an unsent request is open");
            if !packer.add(tag, *id, operation, *trace, deadline.saturating_duration_since(now).into()) {
                break;
            }
            *unsent_since = None;
            if generated.is_some() && Some(id.session) != current_session {
                earlier_sessions.insert(id.session);
            }
            queue.unsent.pop_first();
            queue.in_flight.insert(tag, now);
            queue.silent_since.get_or_insert(now);
        }
        let asks = Some(packer.finish()).filter(|asks| !asks.asks.is_empty())?;
        let mut settled = self.take_watermarks(via);
        // These acknowledge nothing. Without them, the node would take a resent check for a caller's, and miss its first reply.
        settled.extend(earlier_sessions.into_iter().map(|session| Settled { session, below: 1 }));
        Some(RequestBatch { settled, ..asks })
    }

    /// The watermarks that this stream's node has not received yet.
    fn take_watermarks(&mut self, via: StreamChoice) -> Vec<Settled> {
        let mut watermarks = if via == StreamChoice::Primary {
            std::mem::take(&mut self.unsent_watermarks)
        } else {
            BTreeMap::new()
        };
        let queue = self.queues.of(via);
        // Send one even before anything is settled: a node treats the ids of an unknown session as supplied by the
        // caller.
        if let Some(Settled { session, below }) = self.session.settled()
            && below > queue.settled_below
        {
            queue.settled_below = below;
            watermarks.insert(session, below);
        }
        watermarks.into_iter().map(|(session, below)| Settled { session, below }).collect()
    }

    /// Updates the primary node's health from a response. Returns whether to switch to another node.
    ///
    /// A lost region says nothing about the node. Leaving it could also move this holder to a third region, and to other
    /// counters of its `scope: region` rules.
    pub(super) fn should_switch_node(
        &mut self,
        answer: &Answer,
        is_in_other_region: impl Fn(Key) -> bool,
        now: Instant,
    ) -> bool {
        let Outcome::Unanswered(why) = &answer.outcome else {
            self.reachability.record_reached(now);
            return false;
        };
        // The node gives up at the request's deadline too, so its answer often finds the request expired.
        let abandoned = self.queues.primary.abandoned.get(&answer.tag).map(|abandoned| &abandoned.operation);
        let operation = self.open.get(answer.tag).map(|open| &open.operation).or(abandoned);
        if operation.is_some_and(|operation| operation.names(is_in_other_region)) {
            return false;
        }
        let sent =
            self.queues.primary.in_flight.get(&answer.tag).filter(|_| *why == UndecidedReason::Unreachable);
        sent.is_some_and(|&sent| self.reachability.record_unreachable(sent, now))
    }

    /// The rollback to send if this is the late admission of a check that its failure mode has refused.
    pub(super) fn take_rollback(&mut self, via: StreamChoice, answer: &Answer) -> Option<Operation> {
        let abandoned = self.queues.of(via).abandoned.remove(&answer.tag).filter(|one| one.rolls_back)?;
        let Outcome::Acquired(acquired) = &answer.outcome else { return None };
        abandoned.operation.rollback(acquired)
    }

    /// Completes a request, and returns its responder, response and latency. `None` if nobody waits for it.
    pub(super) fn answered(
        &mut self,
        via: StreamChoice,
        answer: Answer,
        now: Instant,
    ) -> Option<(Responder, Outcome, Duration)> {
        let queue = self.queues.of(via);
        let sent = queue.in_flight.remove(&answer.tag)?;
        queue.silent_since = (!queue.in_flight.is_empty()).then_some(now);
        queue.overdue_since = None;
        let open = self.close(answer.tag);
        if let Some(open) = open.as_ref().filter(|_| is_followed_up(&answer.outcome)) {
            self.late_checks.record(answer.tag, &open.operation, now);
        }
        if self.late_checks.answered(&answer, now) {
            self.wake_awaited_refunds(now);
        }
        let (mut open, mut outcome) = (open?, answer.outcome);
        let is_unanswered = matches!(outcome, Outcome::Unanswered(_));
        let is_kept = is_unanswered && self.may_keep(&open);
        let node_may_retry = if let Outcome::Acquired(acquired) = &outcome {
            open.operation.has_unconfirmed_usage(&acquired.decisions)
        } else {
            // In an outage, the node keeps retrying its copies for longer than a report stays open.
            (is_unanswered && open.stage == Stage::Repeated)
                || (outcome == Outcome::Unanswered(UndecidedReason::Unreachable)
                    && !is_kept
                    && open.operation.has_unconfirmed_usage(&[]))
        };
        if node_may_retry {
            self.never_acknowledge(open.id);
        }
        let responder = if is_kept { open.release_caller() } else { open.responder.take() };
        if is_kept || (is_unanswered && open.had_unknown_outcome) {
            // `Overloaded` would tell the caller that nothing was done.
            outcome = Outcome::Unanswered(UndecidedReason::Unreachable);
        }
        if responder.is_none() && !is_kept && open.operation.outlasts_deadline() {
            self.wake_awaited_refunds(now);
        }
        if is_kept {
            self.pause(answer.tag, open, now);
        } else if open.stage == Stage::Repeated {
            open.stage = Stage::Confirmed;
            self.open.insert(answer.tag, now + COPIES_END_WITHIN, open);
        }
        Some((responder?, outcome, now - sent))
    }

    /// Returns the responders of expired requests, which may have been applied.
    pub(super) fn take_expired(&mut self, now: Instant) -> Vec<Responder> {
        let mut responders = Vec::new();
        while let Some((_, tag)) = self.open.first_due().filter(|&(deadline, _)| deadline <= now) {
            if self.queues.primary.in_flight.contains_key(&tag) {
                self.queues.primary.overdue_since.get_or_insert(now);
            }
            let mut open = self.close(tag).expect("a due request is open");
            if self.open.count() == 0 {
                // A stream that is closing waits for that.
                self.queues.primary.wake.notify_one();
            }
            if open.responder.is_some() && (open.unsent_since.is_none() || self.is_passing_unsent(&open)) {
                self.late_checks.record(tag, &open.operation, now);
            }
            // A refund or reset that its caller may send again ends with its deadline, even unsent.
            let is_given_up =
                open.deadline <= now && open.responder.is_some() && !open.operation.outlasts_deadline();
            if open.stage == Stage::Paused && !is_given_up {
                if open.deadline <= now {
                    responders.extend(open.release_caller());
                }
                self.resume(tag, open, now);
            } else if open.responder.is_some() && self.may_keep(&open) {
                responders.extend(open.release_caller());
                self.open.insert(tag, open.deadline, open);
            } else if open.responder.is_some() && self.is_passing_unsent(&open) {
                responders.extend(open.responder.take());
                open.deadline = now + GRACE;
                self.open.insert(tag, open.deadline, open);
            } else {
                let is_outcome_unknown = open.unsent_since.is_none() && open.stage != Stage::Confirmed;
                if is_outcome_unknown && open.operation.has_unconfirmed_usage(&[]) {
                    self.never_acknowledge(open.id);
                }
                responders.extend(open.responder);
                self.queues.all().any(|queue| queue.unsent.remove(&tag));
                if let Some(queue) = self.queues.all().find(|queue| queue.in_flight.contains_key(&tag)) {
                    let rolls_back = open.generated.is_some() && open.operation.rolls_back_if_late();
                    queue.abandoned.insert(tag, Abandoned { operation: open.operation, rolls_back });
                }
            }
        }
        responders
    }

    /// Removes all requests at shutdown and returns their responders.
    pub(super) fn clear(&mut self) -> Vec<Responder> {
        let mut responders = Vec::new();
        while let Some(deadline) = self.next_deadline() {
            responders.extend(self.take_expired(deadline));
        }
        responders
    }

    /// When the expiry task must wake next. The timer stays if that request is answered: waking too early once costs less
    /// than moving it for every request.
    pub(super) fn set_timer(&mut self) -> Option<Instant> {
        self.timer = self.next_deadline();
        self.timer
    }

    /// Whether a request is due before the timer, so that the expiry task must be woken.
    pub(super) fn timer_is_late(&self) -> bool {
        self.next_deadline().is_some_and(|due| self.timer.is_none_or(|timer| due < timer))
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.open.first_due().map(|(deadline, _)| deadline)
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.count()
    }

    /// Whether a late answer can still need a rollback.
    pub(super) fn may_need_rollback(&mut self) -> bool {
        self.queues.all().any(|queue| queue.abandoned.values().any(|one| one.rolls_back))
    }

    /// If `id` is of the current session, begins a new one. Shards then keep its reply for the whole retry window.
    fn never_acknowledge(&mut self, id: RequestId) {
        if self.session.settled().is_some_and(|settled| settled.session == id.session) {
            self.session = Session::new(id.session.wrapping_add(1));
            self.queues.all().for_each(|queue| queue.settled_below = 0);
        }
    }

    fn may_keep(&self, open: &OpenRequest) -> bool {
        let operation = &open.operation;
        (operation.outlasts_deadline() && self.open.count() < KEPT_REPORTS_MAX)
            || (operation.is_rollback() && self.open.count() < KEPT_ROLLBACKS_MAX)
    }

    /// Whether it is an unsent check that fails open. Its caller passes, so it still has to be counted.
    fn is_passing_unsent(&self, open: &OpenRequest) -> bool {
        open.unsent_since.is_some_and(|since| open.operation.is_sent_overdue(open.deadline - since))
            && self.open.count() < KEPT_CHECKS_MAX
    }

    /// Whether it refunds or resets a counter with an earlier report or late check that is still unconfirmed. Sent now, it
    /// could find nothing to credit.
    fn follows_late_charge(&self, tag: u64, open: &OpenRequest, now: Instant) -> bool {
        open.operation.credited_keys().any(|refunded| {
            let kept = self.open.before(tag).filter(|one| {
                one.stage == Stage::Paused || (one.responder.is_none() && one.stage != Stage::Confirmed)
            });
            kept.flat_map(|one| one.operation.keys_under(leasehold_limit::Operation::Report))
                .any(|key| key == refunded)
                || self.late_checks.has_earlier(tag, refunded, now)
        })
    }

    fn pause(&mut self, tag: u64, mut open: Box<OpenRequest>, now: Instant) {
        let mut due = now + REPORT_PAUSE;
        if open.responder.is_some() {
            due = due.min(open.deadline);
            self.awaited_refunds.insert(tag);
        }
        open.stage = Stage::Paused;
        self.open.insert(tag, due, open);
    }

    /// Queues a paused request, unless it has time to wait for an earlier charge.
    fn resume(&mut self, tag: u64, mut open: Box<OpenRequest>, now: Instant) {
        let has_time = open.responder.is_some() || now + REPORT_PAUSE < open.deadline;
        if has_time && self.follows_late_charge(tag, &open, now) {
            return self.pause(tag, open, now);
        }
        self.queues.primary.unsent.insert(tag);
        self.queues.primary.wake.notify_one();
        open.stage = if open.unsent_since.is_some() { Stage::First } else { Stage::Repeated };
        self.open.insert(tag, open.deadline, open);
    }

    /// Makes them due, because a kept report or a late check has ended.
    fn wake_awaited_refunds(&mut self, now: Instant) {
        for tag in std::mem::take(&mut self.awaited_refunds) {
            let open = self.open.remove(tag).expect("an indexed request is open");
            self.open.insert(tag, now, open);
        }
    }

    fn close(&mut self, tag: u64) -> Option<Box<OpenRequest>> {
        let open = self.open.remove(tag)?;
        if let Operation::Lease { .. } = open.operation {
            self.leases.remove(&open.id);
        }
        self.awaited_refunds.remove(&tag);
        Some(open)
    }
}

#[cfg(test)]
mod tests;
