//! The calls of one node that wait for a leader: batched per group, retried until their deadline, with one timer for all.
//!
//! Invariant: every call is finished once, by its deadline. A call is reported as not applied only
//! if none of its attempts can have been applied. Batching is by back-pressure: what arrives while
//! a group's message is in flight forms the next one. Commands that need a commit have their own
//! queue, so that no check waits for a disk because it shares their message.

mod kind;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_channel::oneshot;
use leasehold_control as control;
use leasehold_limit::late::FOLLOW_UP_MAX;
use leasehold_model::planted::{self, Bug};
use leasehold_model::{NodeId, TraceContext};
use leasehold_shard::{Batch, Command, Reply};

pub(crate) use self::kind::Kind;
use self::kind::batch_delay_max;
use crate::merge::{BATCH_COMMANDS_MAX, BatchSize, COMMANDS_WAITING_MAX, Merger};
use crate::route::{Attempt, Route};
use crate::sessions::Session;
use crate::{
    AttemptError, Count, Group, Leaders, Message, MessageId, Meters, Pending, Request, RequestError,
    Response, Time, late,
};

/// This many commands are worth a message of their own, and do not wait at all.
const UNDELAYED_COMMANDS_MIN: usize = 256;
/// The pause before a retry is between these, times the attempts so far up to [`PAUSE_FACTOR_MAX`]. That is short beside an
/// election, yet thousands of waiting calls do not take the CPU that it needs.
const RETRY_PAUSE_RANGE_MS: (u64, u64) = (5, 20);
const PAUSE_FACTOR_MAX: u32 = 4;

/// The reply to a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finished {
    pub(crate) replies: Vec<Reply>,
    pub(crate) control: Option<control::Reply>,
    pub(crate) attempts: u32,
    /// Whether an earlier attempt may have been carried out too.
    pub(crate) repeated: bool,
}

/// Where a call's outcome arrives. Dropping it cancels further attempts.
pub(crate) type OutcomeReceiver = oneshot::Receiver<Result<Finished, RequestError>>;

type CallId = u64;

/// A node's pending calls, with their queues, timers and messages in flight.
#[derive(Debug)]
pub(crate) struct Calls {
    node: NodeId,
    seed: u128,
    meters: Arc<Meters>,
    next_id: u64,
    /// Each is due at its deadline, or at the end of its retry backoff.
    calls: Pending<Time, Call>,
    groups: BTreeMap<Group, GroupState>,
    /// The queues that have commands.
    backlog: BTreeSet<(Group, Kind)>,
    /// Queued previews and control commands.
    unbatched: VecDeque<CallId>,
    in_flight: BTreeMap<MessageId, InFlightMessage>,
    /// When the host polls next by itself. `None`: not before it is woken.
    next_poll_at: Option<Time>,
    stopped: bool,
}

#[derive(Debug)]
struct Call {
    group: Group,
    kind: Kind,
    request: Request,
    deadline: Time,
    trace: Option<TraceContext>,
    state: State,
    attempts: u32,
    had_unknown_outcome: bool,
    done: oneshot::Sender<Result<Finished, RequestError>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Queued,
    Sent,
    Paused(Time),
}

#[derive(Debug)]
struct GroupState {
    /// Chooses the node to try, and the timeout.
    route: Route,
    session: Arc<Session>,
    /// By [`Kind`].
    queues: [Queue; Kind::COUNT],
}

#[derive(Debug, Default)]
struct Queue {
    /// May name calls that have finished since.
    calls: VecDeque<CallId>,
    /// Commands that are queued, and that are in flight.
    queued: usize,
    sent: usize,
    messages: usize,
    /// Until when a few queued commands wait for the messages in flight.
    delayed_until: Time,
    last_sent_at: Time,
}

#[derive(Debug)]
struct InFlightMessage {
    group: Group,
    kind: Kind,
    to: NodeId,
    sent_at: Time,
    /// Whether the callers' deadlines set the timeout, and not the route.
    cut_short: bool,
    /// The calls in the message, each with its number of commands.
    calls: Vec<(CallId, usize)>,
    is_batch: bool,
}

impl Call {
    fn commands(&self) -> usize {
        match &self.request {
            Request::Commands(batch) => batch.commands.len(),
            Request::Preview(_) | Request::Control(_) => 0,
        }
    }

    fn due(&self) -> Time {
        match self.state {
            State::Paused(until) => until.min(self.deadline),
            State::Queued | State::Sent => self.deadline,
        }
    }

    /// Reports `why` only if nothing was applied. `Deadline` tells the caller that the outcome is unknown.
    fn fail(self, why: RequestError) {
        let may_be_applied =
            self.had_unknown_outcome || (self.state == State::Sent && self.kind != Kind::Preview);
        // The caller may be gone.
        let _ = self.done.send(Err(if may_be_applied { RequestError::Deadline } else { why }));
    }
}

impl Queue {
    /// When the queued commands may be sent. `None`: not before a response arrives.
    fn sends_at(&self, kind: Kind) -> Option<Time> {
        match self.messages {
            messages if messages >= kind.in_flight_max() => None,
            1.. if self.queued < UNDELAYED_COMMANDS_MIN => Some(self.delayed_until),
            _ => Some(Time(0)),
        }
    }
}

impl Calls {
    /// `seed` must be random: session ids derive from it, and must not collide with those of other
    /// processes or callers.
    pub(crate) fn new(node: NodeId, seed: u128, meters: Arc<Meters>) -> Self {
        let (calls, groups, backlog, unbatched, in_flight) = Default::default();
        let (next_id, next_poll_at, stopped) = (0, None, false);
        Self {
            node,
            seed,
            meters,
            next_id,
            calls,
            groups,
            backlog,
            unbatched,
            in_flight,
            next_poll_at,
            stopped,
        }
    }

    /// The session of this node's own request ids for a group.
    pub(crate) fn session(&mut self, group: Group) -> Arc<Session> {
        Arc::clone(&self.group(group).session)
    }

    /// The node that led a group according to the last response.
    pub(crate) fn last_leader(&self, group: Group) -> Option<NodeId> {
        self.groups.get(&group)?.route.last_leader()
    }

    pub(crate) fn reconnected(&mut self, node: NodeId) {
        self.groups.values_mut().for_each(|group| group.route.reconnected(node));
    }

    /// Queues a call. Also returns whether the host must be woken to poll.
    pub(crate) fn start(
        &mut self,
        group: Group,
        kind: Kind,
        request: Request,
        deadline: Time,
        trace: Option<TraceContext>,
    ) -> (OutcomeReceiver, bool) {
        let (done, pending) = oneshot::channel();
        let call = Call {
            group,
            kind,
            request,
            deadline,
            trace,
            state: State::Queued,
            attempts: 0,
            had_unknown_outcome: false,
            done,
        };
        let is_batch = matches!(call.request, Request::Commands(_));
        self.next_id += 1;
        self.enqueue(self.next_id, call);
        let sends_at = if is_batch { self.queue(group, kind).sends_at(kind) } else { Some(Time(0)) };
        let due = sends_at.map_or(deadline, |at| at.min(deadline));
        let wake = self.next_poll_at.is_none_or(|at| due < at);
        if wake {
            self.next_poll_at = Some(Time(0));
        }
        (pending, wake)
    }

    /// Ends the calls and pauses that are due, and returns the messages to send and when to poll again.
    pub(crate) fn poll(
        &mut self,
        now: Time,
        leaders: impl Fn(Group) -> Leaders,
    ) -> (Vec<Message>, Option<Time>) {
        while let Some((_, id)) = self.calls.first_due().filter(|&(due, _)| due <= now) {
            let call = self.remove(id).expect("a timer belongs to a call");
            if call.deadline <= now {
                call.fail(RequestError::Unreached);
            } else {
                self.retry(id, call);
            }
        }
        let mut messages = Vec::new();
        while let Some(id) = self.unbatched.pop_front() {
            if let Some(request) = self.calls.get(id).map(|call| call.request.clone()) {
                messages.extend(self.send(vec![id], request, &leaders, now));
            }
        }
        let mut next_send_at = None;
        for (group, kind) in std::mem::take(&mut self.backlog) {
            while self.queue(group, kind).sends_at(kind).is_some_and(|at| at <= now)
                && let Some((ids, batch)) = self.gather(group, kind)
            {
                messages.extend(self.send(ids, Request::Commands(batch), &leaders, now));
            }
            if !self.queue(group, kind).calls.is_empty() {
                self.backlog.insert((group, kind));
                next_send_at = next_send_at.into_iter().chain(self.queue(group, kind).sends_at(kind)).min();
            }
        }
        self.next_poll_at = next_send_at.into_iter().chain(self.calls.first_due().map(|(due, _)| due)).min();
        (messages, self.next_poll_at)
    }

    /// Finishes or retries the calls of a message. Poll afterwards.
    pub(crate) fn respond(&mut self, id: MessageId, mut response: Response, now: Time) {
        let Some(flight) = self.in_flight.remove(&id) else { return };
        let expected =
            if flight.is_batch { flight.calls.iter().map(|&(_, commands)| commands).sum() } else { 1 };
        if matches!(&response, Response::Replies(replies) if replies.len() != expected) {
            response = Response::Malformed { sent: true };
        }
        let (attempt, failed) = classify(&response, &flight, self.node, now);
        let is_remote = flight.to != self.node;
        self.queue(flight.group, flight.kind).messages -= usize::from(flight.is_batch);
        let mut has_new_hint = false;
        if let Some(attempt) = attempt.filter(|_| is_remote) {
            let route = &mut self.group(flight.group).route;
            route.record_attempt(flight.to, attempt, now);
            has_new_hint = failed == Some(AttemptError::NotLeader) && route.has_usable_hint(now);
        }
        let control = if let Response::Control(reply) = response { Some(reply) } else { None };
        let mut replies =
            if let Response::Replies(replies) = response { replies } else { Vec::new() }.into_iter();
        for (id, commands) in flight.calls {
            let replies: Vec<_> = replies.by_ref().take(if flight.is_batch { commands } else { 1 }).collect();
            let Some(call) = self.remove(id) else { continue };
            if let Some(failed) = failed {
                // The first attempt may only have had a stale hint.
                let retries_at_once = has_new_hint || call.attempts == 0;
                self.attempt_failed(id, call, failed, retries_at_once, now);
            } else if call.kind.is_urgent() && replies == [late::SEND_AGAIN] {
                let had_unknown_outcome = call.had_unknown_outcome
                    || matches!(&call.request, Request::Commands(batch) if late::may_stay_queued(&batch.limits));
                self.enqueue(id, Call { kind: Kind::Returned, had_unknown_outcome, ..call });
            } else {
                let (attempts, repeated) = (call.attempts + 1, call.had_unknown_outcome);
                let _ = call.done.send(Ok(Finished { replies, control, attempts, repeated }));
            }
        }
    }

    /// Ends all calls, and refuses later ones.
    pub(crate) fn stop(&mut self) {
        self.stopped = true;
        while let Some(call) = self.calls.first_due().and_then(|(_, id)| self.remove(id)) {
            call.fail(RequestError::Stopping);
        }
    }

    fn enqueue(&mut self, id: CallId, mut call: Call) {
        call.state = State::Queued;
        if self.stopped {
            return call.fail(RequestError::Stopping);
        }
        if matches!(call.request, Request::Commands(_)) {
            let queue = self.queue(call.group, call.kind);
            if queue.queued + queue.sent + call.commands() > COMMANDS_WAITING_MAX {
                self.meters.count(Count::Overloaded);
                return call.fail(RequestError::Overloaded);
            }
            queue.queued += call.commands();
            queue.calls.push_back(id);
            let delay_max = batch_delay_max(call.deadline.since(queue.last_sent_at));
            queue.delayed_until = queue.delayed_until.min(queue.last_sent_at + delay_max);
            self.backlog.insert((call.group, call.kind));
        } else {
            self.unbatched.push_back(id);
        }
        self.calls.insert(id, call.due(), call);
    }

    fn remove(&mut self, id: CallId) -> Option<Call> {
        let call = self.calls.remove(id)?;
        let queue = self.queue(call.group, call.kind);
        match call.state {
            State::Queued => queue.queued -= call.commands(),
            State::Sent => queue.sent -= call.commands(),
            State::Paused(_) => {}
        }
        Some(call)
    }

    /// The oldest queued calls of a group that fit into one message, and their commands. A leader keeps a message until its
    /// latest deadline, so calls that [must not be kept as long](late::kept_until_max) get another.
    fn gather(&mut self, group: Group, kind: Kind) -> Option<(Vec<CallId>, Arc<Batch>)> {
        let GroupState { session, queues, .. } = self.groups.get_mut(&group)?;
        let queue = &mut queues[kind as usize];
        let mut ids = Vec::with_capacity(queue.calls.len().min(BATCH_COMMANDS_MAX));
        let (mut size, mut merger) =
            (BatchSize::default(), Merger::with_capacity(queue.queued.min(BATCH_COMMANDS_MAX)));
        let (mut latest_deadline, mut kept_until_max, mut skipped) = (Time(0), Time(u64::MAX), Vec::new());
        while let Some(&id) = queue.calls.front() {
            if let Some(Call { request: Request::Commands(batch), deadline, .. }) = self.calls.get(id) {
                let own_max =
                    kind.is_urgent().then(|| late::kept_until_max(&batch.limits, *deadline)).flatten();
                let (latest, max) = (
                    latest_deadline.max(*deadline),
                    own_max.map_or(kept_until_max, |own| own.min(kept_until_max)),
                );
                if latest > max {
                    skipped.push(id);
                } else if size.add(batch) {
                    (latest_deadline, kept_until_max) = (latest, max);
                    merger.add(batch, |_| true);
                    ids.push(id);
                } else {
                    break;
                }
            }
            queue.calls.pop_front();
        }
        skipped.into_iter().rev().for_each(|id| queue.calls.push_front(id));
        merger.settle(session.settled());
        (!ids.is_empty()).then(|| (ids, Arc::new(merger.finish())))
    }

    fn send(
        &mut self,
        ids: Vec<CallId>,
        request: Request,
        leaders: &impl Fn(Group) -> Leaders,
        now: Time,
    ) -> Option<Message> {
        let (node, &Call { group, kind, .. }) = (self.node, self.calls.get(*ids.first()?)?);
        let route = &mut self.group(group).route;
        let picked = match &leaders(group) {
            Leaders::Here => Some((node, Duration::MAX)),
            // `followed` is the leader that this node's replica follows.
            Leaders::Elsewhere { followed, others } => {
                let others = others.iter().copied().filter(|&other| other != node);
                route.pick(*followed, others, now).map(|to| (to, route.timeout(to) + transfer_time(&request)))
            }
        };
        let Some((to, route_timeout)) = picked else {
            for id in ids {
                let call = self.remove(id).expect("it was queued");
                self.attempt_failed(id, call, AttemptError::NotLeader, false, now);
            }
            return None;
        };
        let (mut calls, mut traces, mut deadline, mut commands) =
            (Vec::with_capacity(ids.len()), Vec::new(), now, 0);
        for id in ids {
            let call = self.calls.get_mut(id).expect("it was queued");
            call.state = State::Sent;
            calls.push((id, call.commands()));
            traces.extend(call.trace);
            (deadline, commands) = (deadline.max(call.deadline), commands + call.commands());
        }
        let is_batch = matches!(request, Request::Commands(_));
        if is_batch {
            let queue = self.queue(group, kind);
            (queue.queued, queue.sent) = (queue.queued - commands, queue.sent + commands);
            // Urgent checks that were left out have had their delay.
            let is_split = kind.is_urgent() && queue.queued > 0;
            queue.delayed_until = if is_split { now } else { now + kind.batch_delay(queue.messages) };
            (queue.messages, queue.last_sent_at) = (queue.messages + 1, now);
        }
        if is_batch && to != node {
            // `Forwards` counts messages, and `Forwarded` the commands in them.
            self.meters.count(Count::Forwards);
            self.meters.count_all(Count::Forwarded, commands);
        }
        self.next_id += 1;
        let (id, left) = (MessageId(self.next_id), deadline.since(now));
        // A check whose caller has passed stays with a slow leader. A second copy without an id would be charged too.
        let cut_short = left < route_timeout || (kind.is_urgent() && left <= FOLLOW_UP_MAX);
        let timeout = if cut_short { left } else { route_timeout };
        self.in_flight
            .insert(id, InFlightMessage { group, kind, to, sent_at: now, cut_short, calls, is_batch });
        Some(Message { id, to, group, request, timeout, traces })
    }

    fn attempt_failed(
        &mut self,
        id: CallId,
        mut call: Call,
        failed: AttemptError,
        retries_at_once: bool,
        now: Time,
    ) {
        (call.attempts, call.state) = (call.attempts + 1, State::Queued);
        match failed {
            AttemptError::Overloaded => {
                self.meters.count(Count::Overloaded);
                return call.fail(RequestError::Overloaded);
            }
            AttemptError::Unknown if call.kind != Kind::Preview => {
                self.meters.count(Count::Unknown);
                call.had_unknown_outcome = true;
                if planted::is(Bug::RetryUnderNewId) {
                    self.assign_new_ids(&mut call);
                }
            }
            AttemptError::Unknown | AttemptError::NotLeader => {}
        }
        let pause = if retries_at_once { Duration::ZERO } else { self.pause(id, call.attempts) };
        call.state = State::Paused(now + pause);
        self.calls.insert(id, call.due(), call);
    }

    fn retry(&mut self, id: CallId, call: Call) {
        if !call.done.is_canceled() {
            self.meters.count(Count::Retries);
            self.enqueue(id, call);
        }
    }

    fn pause(&self, id: CallId, attempts: u32) -> Duration {
        let mixed = (self.seed ^ u128::from(id) ^ (u128::from(attempts) << 32))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            >> 48;
        let jitter = u64::try_from(mixed % u128::from(RETRY_PAUSE_RANGE_MS.1 - RETRY_PAUSE_RANGE_MS.0 + 1))
            .unwrap_or(0);
        Duration::from_millis(RETRY_PAUSE_RANGE_MS.0 + jitter) * attempts.min(PAUSE_FACTOR_MAX)
    }

    /// The planted bug of retrying under new ids.
    fn assign_new_ids(&mut self, call: &mut Call) {
        let Request::Commands(batch) = &mut call.request else { return };
        let mut ids = self.group(call.group).session.open();
        for command in &mut Arc::make_mut(batch).commands {
            if let Command::Acquire(acquire) = command {
                acquire.id = Some(ids.next_id());
            }
        }
    }

    fn queue(&mut self, group: Group, kind: Kind) -> &mut Queue {
        &mut self.group(group).queues[kind as usize]
    }

    fn group(&mut self, group: Group) -> &mut GroupState {
        let offset = match group {
            Group::Control => 0,
            Group::Shard(shard) => u128::from(shard.0) + 1,
        };
        self.groups.entry(group).or_insert_with(|| GroupState {
            route: Route::default(),
            session: Session::new(self.seed.wrapping_add(offset)),
            queues: Default::default(),
        })
    }
}

/// What a response says about the node that it came from, and why the attempt failed if it did.
fn classify(
    response: &Response,
    flight: &InFlightMessage,
    me: NodeId,
    now: Time,
) -> (Option<Attempt>, Option<AttemptError>) {
    let unless_unsent = |sent| Some(if sent { AttemptError::Unknown } else { AttemptError::NotLeader });
    match *response {
        Response::Replies(_) | Response::Control(_) => {
            (Some(Attempt::Answered { latency: Some(now.since(flight.sent_at)) }), None)
        }
        Response::Failed(AttemptError::Overloaded, _) => (None, Some(AttemptError::Overloaded)),
        // A leader that drops a message at its deadline answers `Unknown`. One that has stepped down will say so next time.
        Response::TimedOut | Response::Failed(AttemptError::Unknown, None) if flight.cut_short => {
            (Some(Attempt::CallerTimedOut { sent_at: flight.sent_at }), unless_unsent(true))
        }
        // Only this node knows whether it leads. The route never learns of local attempts, so it would keep such a hint.
        Response::Failed(failed, hint) => {
            (Some(Attempt::Redirected { hint: hint.filter(|hint| *hint != me) }), Some(failed))
        }
        Response::Unreachable { sent } => (Some(Attempt::Unreachable), unless_unsent(sent)),
        Response::Malformed { sent } => (Some(Attempt::Silent), unless_unsent(sent)),
        Response::TimedOut => (Some(Attempt::Silent), unless_unsent(true)),
    }
}

/// Extra time for a rule file to reach the leader and its followers over slow links. A retry would send it all again.
fn transfer_time(request: &Request) -> Duration {
    const PER_BYTE: Duration = Duration::from_micros(8);
    let Request::Control(command) = request else { return Duration::ZERO };
    let control::Command::Rules(change) = &**command else { return Duration::ZERO };
    let bytes = change.text.as_deref().map_or(0, str::len);
    PER_BYTE.saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests;
