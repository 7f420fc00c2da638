//! Batching, retries and deadlines, with time as an argument.
//!
//! A call that may have been applied fails with `Deadline`. Every other error promises that nothing was done.

use leasehold_limit::late::WhenLate;
use leasehold_limit::{Algorithm, Limit};
use leasehold_model::{Key, Nanos, RulesVersion, ShardId, Stamp, TenantId};
use leasehold_shard::{Acquire, LimitSpec, Reset};

use super::kind::{BATCH_DELAY_MAX, BATCH_DELAY_MIN};
use super::*;
use crate::merge::BATCH_COMMANDS_MAX;

const SHARD: Group = Group::Shard(ShardId(0));
const SECOND: Duration = Duration::from_secs(1);

struct Node {
    calls: Calls,
    now: Time,
}

impl Node {
    fn new() -> Self {
        let seed = 7;
        Self { calls: Calls::new(NodeId(1), seed, Arc::default()), now: Time(0) + SECOND }
    }

    fn start(&mut self, commands: usize) -> OutcomeReceiver {
        self.start_within(commands, SECOND).0
    }

    /// Starts a call, and also returns whether the host must be woken to poll.
    fn start_within(&mut self, commands: usize, timeout: Duration) -> (OutcomeReceiver, bool) {
        let commands = vec![Command::Reset(Reset { keys: vec![Key::MIN] }); commands];
        let request = Request::Commands(Arc::new(Batch { commands, ..Batch::default() }));
        self.calls.start(SHARD, Kind::of(&request), request, self.now + timeout, None)
    }

    /// Starts a check that fails open, under a limit of `n` per second with a burst of ten.
    fn start_urgent(&mut self, n: u64, block_for: Option<Nanos>, timeout: Duration) -> OutcomeReceiver {
        let limit = Limit::new(Algorithm::TokenBucket { burst: 10 }, n, Nanos::from_secs(1)).unwrap();
        let limit = block_for.into_iter().fold(limit.with_when_late(WhenLate::Charge), Limit::with_block_for);
        let limits =
            vec![LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }];
        let deadline = late::grace_end(&limits, self.now + timeout);
        let batch =
            Batch { limits, commands: vec![Command::Acquire(Acquire::default())], ..Batch::default() };
        self.calls.start(SHARD, Kind::Urgent, Request::Commands(Arc::new(batch)), deadline, None).0
    }

    /// The messages that are due, on a node whose replica follows no leader, so that it tries the others in order.
    fn poll(&mut self) -> Vec<Message> {
        let leaders =
            |_| Leaders::Elsewhere { followed: None, others: vec![NodeId(1), NodeId(2), NodeId(3)] };
        self.calls.poll(self.now, leaders).0
    }

    fn next_poll_at(&mut self) -> Option<Time> {
        self.calls.poll(self.now, |_| Leaders::Here).1
    }

    fn poll_after(&mut self, time: Duration) -> Vec<Message> {
        self.now = self.now + time;
        self.poll()
    }

    fn respond(&mut self, message: &Message, response: Response) {
        self.calls.respond(message.id, response, self.now);
    }

    /// Replies to each command with its position.
    fn reply(&mut self, message: &Message) {
        self.respond(
            message,
            Response::Replies((0..).map(Reply::Reset).take(command_count(message)).collect()),
        );
    }
}

fn command_count(message: &Message) -> usize {
    let Request::Commands(batch) = &message.request else { panic!("{message:?}") };
    batch.commands.len()
}

fn command_counts(messages: &[Message]) -> Vec<usize> {
    messages.iter().map(command_count).collect()
}

fn outcome(pending: &mut OutcomeReceiver) -> Option<Result<Vec<Reply>, RequestError>> {
    pending.try_recv().unwrap().map(|outcome| outcome.map(|finished| finished.replies))
}

#[test]
fn calls_share_a_message_and_each_gets_its_own_replies() {
    let mut node = Node::new();
    let (mut first, mut second) = (node.start(2), node.start(1));
    let messages = node.poll();
    assert_eq!((command_counts(&messages), messages[0].to), (vec![3], NodeId(2)));
    node.reply(&messages[0]);
    assert_eq!(outcome(&mut first), Some(Ok(vec![Reply::Reset(0), Reply::Reset(1)])));
    assert_eq!(outcome(&mut second), Some(Ok(vec![Reply::Reset(2)])));
}

#[test]
fn what_arrives_while_a_message_is_in_flight_forms_the_next_one() {
    let mut node = Node::new();
    let _first = node.start(1);
    let messages = node.poll();
    let _later = [node.start(1), node.start(1)];
    assert!(node.poll().is_empty());
    node.reply(&messages[0]);
    assert_eq!(command_counts(&node.poll()), [2]);
}

#[test]
fn commands_do_not_wait_for_a_slow_message_if_they_are_many_or_have_waited() {
    let mut node = Node::new();
    let _first = node.start(1);
    node.poll();
    let _many = node.start(UNDELAYED_COMMANDS_MIN);
    assert_eq!(command_counts(&node.poll()), [UNDELAYED_COMMANDS_MIN]);
    let _one = node.start(1);
    assert_eq!(node.next_poll_at(), Some(node.now + BATCH_DELAY_MIN * 2));
    assert_eq!(command_counts(&node.poll_after(BATCH_DELAY_MIN * 2)), [1]);
}

#[test]
fn commands_follow_a_commit_soon_and_later_the_more_messages_are_in_flight() {
    let mut node = Node::new();
    let mut pending = vec![node.start(1)];
    node.poll();
    for delay_ms in [1, 2, 4, 8, 10, 10] {
        pending.push(node.start(1));
        let batch_delay = Duration::from_millis(delay_ms);
        assert!(node.poll_after(batch_delay / 2).is_empty());
        assert_eq!(command_counts(&node.poll_after(batch_delay / 2)), [1]);
    }
}

#[test]
fn a_call_with_a_short_timeout_does_not_wait_as_long_as_those_before_it_could() {
    let (mut node, mut pending) = (Node::new(), Vec::new());
    for _ in 0..5 {
        pending.push(node.start(1));
        node.poll_after(BATCH_DELAY_MAX);
    }
    let (_hurried, wakes) = node.start_within(1, Duration::from_millis(11));
    assert!(wakes);
    assert_eq!(command_counts(&node.poll_after(BATCH_DELAY_MIN)), [1]);
}

#[test]
fn checks_from_memory_wait_for_each_other_and_never_for_a_commit() {
    let mut node = Node::new();
    let check = Command::Acquire(Acquire { id: None, remember_denial: false, demands: Vec::new() });
    let request = Request::Commands(Arc::new(Batch { commands: vec![check], ..Batch::default() }));
    let _commit = node.start(2);
    let _first = node.calls.start(SHARD, Kind::of(&request), request.clone(), node.now + SECOND, None);
    assert_eq!(command_counts(&node.poll()), [1, 2]);
    let _second = node.calls.start(SHARD, Kind::of(&request), request, node.now + SECOND, None);
    assert_eq!(node.next_poll_at(), Some(node.now + BATCH_DELAY_MAX));
}

#[test]
fn a_former_leader_does_not_follow_a_hint_to_itself() {
    let mut node = Node::new();
    let _call = node.start(1);
    let messages = node.poll();
    node.respond(&messages[0], Response::Failed(AttemptError::NotLeader, Some(NodeId(1))));
    assert_eq!(node.poll()[0].to, NodeId(3));
}

#[test]
fn messages_and_queues_are_bounded() {
    let mut node = Node::new();
    let _all: Vec<_> = (0..COMMANDS_WAITING_MAX).map(|_| node.start(1)).collect();
    assert_eq!(outcome(&mut node.start(1)), Some(Err(RequestError::Overloaded)));
    let messages = node.poll();
    assert_eq!(command_counts(&messages), [BATCH_COMMANDS_MAX; COMMANDS_WAITING_MAX / BATCH_COMMANDS_MAX]);
    assert_eq!(outcome(&mut node.start(1)), Some(Err(RequestError::Overloaded)));
    node.reply(&messages[0]);
    assert_eq!(outcome(&mut node.start(1)), None);
}

#[test]
fn a_call_ends_at_its_deadline_and_is_unknown_only_if_it_was_sent() {
    let mut node = Node::new();
    let mut sent = node.start_within(1, BATCH_DELAY_MIN / 2).0;
    node.poll();
    let mut unsent = node.start_within(1, BATCH_DELAY_MIN / 2).0;
    assert!(node.poll_after(BATCH_DELAY_MAX).is_empty());
    assert_eq!(outcome(&mut sent), Some(Err(RequestError::Deadline)));
    assert_eq!(outcome(&mut unsent), Some(Err(RequestError::Unreached)));
}

#[test]
fn an_expired_call_does_not_shift_the_replies_of_the_others() {
    let mut node = Node::new();
    let (_hurried, mut patient) = (node.start_within(2, BATCH_DELAY_MAX), node.start(1));
    let messages = node.poll();
    node.poll_after(BATCH_DELAY_MAX);
    node.reply(&messages[0]);
    assert_eq!(outcome(&mut patient), Some(Ok(vec![Reply::Reset(2)])));
}

#[test]
fn a_redirect_is_followed_at_once_and_later_failures_after_a_pause() {
    let mut node = Node::new();
    let mut call = node.start(1);
    let first = node.poll().remove(0);
    node.respond(&first, Response::Failed(AttemptError::NotLeader, Some(NodeId(3))));
    let second = node.poll().remove(0);
    assert_eq!(second.to, NodeId(3));
    node.respond(&second, Response::Unreachable { sent: false });
    assert!(node.poll().is_empty());
    let third = node.poll_after(Duration::from_millis(2 * RETRY_PAUSE_RANGE_MS.1)).remove(0);
    node.respond(&third, Response::Failed(AttemptError::Overloaded, None));
    assert_eq!(outcome(&mut call), Some(Err(RequestError::Overloaded)));
}

#[test]
fn a_later_redirect_is_followed_at_once_unless_it_names_a_node_that_has_just_failed() {
    for (hint, expected) in [(4, vec![NodeId(4)]), (2, vec![])] {
        let mut node = Node::new();
        let _call = node.start(1);
        let first = node.poll().remove(0);
        node.respond(&first, Response::Unreachable { sent: false });
        let second = node.poll().remove(0);
        node.respond(&second, Response::Failed(AttemptError::NotLeader, Some(NodeId(hint))));
        assert_eq!(node.poll().iter().map(|message| message.to).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn after_an_unknown_outcome_no_error_promises_that_nothing_was_done() {
    let wrong_count = Response::Replies(Vec::new());
    for unknown in [Response::TimedOut, Response::Unreachable { sent: true }, wrong_count] {
        let mut node = Node::new();
        let mut call = node.start(1);
        let first = node.poll().remove(0);
        node.respond(&first, unknown);
        let second = node.poll().remove(0);
        assert_ne!(second.to, first.to);
        // Only the first response to a message counts.
        node.reply(&first);
        node.respond(&second, Response::Failed(AttemptError::Overloaded, None));
        assert_eq!(outcome(&mut call), Some(Err(RequestError::Deadline)));
    }
}

#[test]
fn a_call_is_not_retried_for_a_caller_that_has_gone() {
    let mut node = Node::new();
    let call = node.start(1);
    let first = node.poll().remove(0);
    drop(call);
    node.respond(&first, Response::TimedOut);
    assert!(node.poll().is_empty() && node.calls.calls.count() == 0 && node.next_poll_at().is_none());
}

#[test]
fn a_preview_waits_for_no_commands_and_leaves_nothing_unknown() {
    let mut node = Node::new();
    let _commands = node.start(1);
    node.poll();
    let request = Request::Preview(Arc::new((Vec::new(), Acquire::default())));
    let (mut preview, wake) =
        node.calls.start(SHARD, Kind::of(&request), request, node.now + BATCH_DELAY_MAX, None);
    assert!(wake && node.poll().len() == 1);
    node.poll_after(BATCH_DELAY_MAX);
    assert_eq!(outcome(&mut preview), Some(Err(RequestError::Unreached)));
}

#[test]
fn the_host_is_woken_only_for_work_that_is_due_before_its_next_poll() {
    let mut node = Node::new();
    let calls = [node.start_within(1, SECOND), node.start_within(1, SECOND)];
    assert!(calls[0].1 && !calls[1].1);
    node.poll();
    assert!(node.start_within(1, SECOND).1);
    node.poll();
    assert!(!node.start_within(1, SECOND).1);
    assert!(node.start_within(1, BATCH_DELAY_MIN / 2).1);
}

#[test]
fn a_stopped_router_leaves_nobody_waiting() {
    let mut node = Node::new();
    let mut sent = node.start(1);
    node.poll();
    let mut queued = node.start(1);
    node.calls.stop();
    assert_eq!(outcome(&mut sent), Some(Err(RequestError::Deadline)));
    assert_eq!(outcome(&mut queued), Some(Err(RequestError::Stopping)));
    assert_eq!(outcome(&mut node.start(1)), Some(Err(RequestError::Stopping)));
}

#[test]
fn a_slow_leader_gets_a_late_check_once_and_is_not_skipped() {
    let limit =
        Limit::new(Algorithm::SlidingLog, 5, Nanos::from_secs(1)).unwrap().with_when_late(WhenLate::Charge);
    let limits = vec![LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }];
    let batch = Batch { limits, commands: vec![Command::Acquire(Acquire::default())], ..Batch::default() };
    // Either side may be the first to notice the deadline.
    for response in [Response::TimedOut, Response::Failed(AttemptError::Unknown, None)] {
        let mut node = Node::new();
        let (mut late, _) = node.calls.start(
            SHARD,
            Kind::Urgent,
            Request::Commands(Arc::new(batch.clone())),
            node.now + FOLLOW_UP_MAX,
            None,
        );
        let sent = node.poll().remove(0);

        node.now = node.now + sent.timeout;
        node.respond(&sent, response);

        assert!(node.poll().is_empty());
        assert_eq!(outcome(&mut late), Some(Err(RequestError::Deadline)));
        let _next = node.start(1);
        let leader_only = |_| Leaders::Elsewhere { followed: Some(sent.to), others: Vec::new() };
        assert_eq!(node.calls.poll(node.now, leader_only).0.len(), 1);
    }
}

/// The commands and the timeout in milliseconds of each message, for urgent checks of these rates, lockouts and timeouts.
fn urgent_messages(checks: &[(u64, Option<Nanos>, u64)]) -> Vec<(usize, u128)> {
    let mut node = Node::new();
    let start =
        |&(n, block_for, timeout_ms)| node.start_urgent(n, block_for, Duration::from_millis(timeout_ms));
    let _pending: Vec<_> = checks.iter().map(start).collect();
    let messages = node.poll();
    messages.iter().map(|message| (command_count(message), message.timeout.as_millis())).collect()
}

#[test]
fn a_check_under_block_for_is_not_kept_at_its_leader_by_the_deadlines_of_others() {
    // Half of this burst refills in 50 ms.
    let (locking, plain) = ((100, Some(Nanos::from_secs(60)), 10), (100, None, 10));
    assert_eq!(urgent_messages(&[locking, plain, locking, plain, plain]), [(2, 60), (3, 210)]);
    assert_eq!(urgent_messages(&[plain, locking, plain, locking, plain]), [(3, 210), (2, 60)]);
}

#[test]
fn checks_under_a_slower_limit_with_block_for_share_a_message_with_any_other() {
    let (locking, plain) = ((10, Some(Nanos::from_secs(60)), 10), (100, None, 99));
    assert_eq!(urgent_messages(&[locking, plain, locking, plain]), [(4, 299)]);
}

#[test]
fn checks_under_a_very_fast_limit_with_block_for_share_a_message_if_their_deadlines_are_close() {
    let locking = |timeout_ms| (5_000, Some(Nanos::from_secs(60)), timeout_ms);
    assert_eq!(urgent_messages(&[locking(2), locking(11), locking(7)]), [(3, 12)]);
}
