//! Batching, retries and acknowledgements of pending requests, without a connection.
//!
//! An answer names its request by `tag`, a serial number. A session's *watermark* is the sequence number below which it
//! will retry nothing.
//!
//! An `Operation` is a request's content, with the limits that it refers to.

use leasehold_lease::{EdgeId, FallbackSlotRequest, LeaseRequest, MilliRate};
use leasehold_limit::rules::Scope;
use leasehold_limit::{Algorithm, Decision, Limit, TokenRequest};
use leasehold_model::{Key, Nanos, NodeId, RulesVersion, Stamp, TenantId};
use leasehold_shard::{Acquired, Command, Demand, LimitSpec, Reset};
use leasehold_wire::lease::{
    ITEMS_MAX, REQUEST_BYTES_MAX, RequestKind, RequestedLimit, StreamRequest, USAGE_MAX,
};
use leasehold_wire::{Message as _, proto::leasehold::v1 as proto};
use tokio::sync::mpsc;

use super::*;

const IN_FLIGHT_MAX: usize = 8;
/// The session of the ids that `PendingRequests` generates for commands without one.
const GENERATED_SESSION: u128 = 1;
const WALLET_SESSION: u128 = 200;

fn pending() -> (PendingRequests, Instant) {
    (PendingRequests::new(GENERATED_SESSION), Instant::now())
}

fn spec(burst: u64) -> LimitSpec {
    let limit = Limit::new(Algorithm::TokenBucket { burst }, 1, Nanos::from_secs(1)).unwrap();
    LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }
}

fn global(burst: u64) -> RequestedLimit {
    RequestedLimit { spec: spec(burst), scope: Scope::Global }
}

fn lease(usage_reports: usize) -> Option<Operation> {
    let usage = vec![
        leasehold_lease::Usage {
            lease: leasehold_lease::LeaseId(u64::MAX),
            spent_total: u64::MAX,
            returned_total: u64::MAX
        };
        usage_reports
    ];
    let ask = LeaseRequest {
        edge: EdgeId(9),
        key: Key::from_u128(u128::MAX),
        need: u64::MAX,
        want: u64::MAX,
        rate: MilliRate(u64::MAX),
        lifetime: Nanos::MAX,
        usage,
        slot: FallbackSlotRequest::ANY,
    };
    Operation::lease(global(5), ask)
}

fn reset(keys: usize) -> Option<Operation> {
    Operation::exact(Vec::new(), Command::Reset(Reset { keys: vec![Key::from_u128(99); keys] }))
}

fn marked(operation: leasehold_limit::Operation) -> RequestedLimit {
    let mut limit = global(5);
    limit.spec.limit =
        limit.spec.limit.with_operation(operation).with_when_late(leasehold_limit::late::WhenLate::Charge);
    limit
}

fn usage(operation: leasehold_limit::Operation, key: Key) -> Operation {
    let demands = vec![Demand { key, limit: 0, ask: TokenRequest::exactly(1), shadow: false }];
    Operation::Exact { limits: vec![marked(operation)], what: RequestKind::Acquire(demands) }
}

fn id(seq: u64) -> RequestId {
    RequestId { session: WALLET_SESSION, seq }
}

fn lease_responder(id: RequestId) -> (Responder, mpsc::UnboundedReceiver<UpstreamAnswer>) {
    let (answers, received) = mpsc::unbounded_channel();
    (Responder::LeaseChannel { id, answers }, received)
}

fn enqueue_lease(pending: &mut PendingRequests, seq: u64, deadline: Instant) {
    pending
        .enqueue(
            Some(id(seq)),
            lease(1).unwrap(),
            None,
            (Instant::now(), deadline),
            lease_responder(id(seq)).0,
        )
        .unwrap();
}

/// For a caller that has gone.
fn enqueue(pending: &mut PendingRequests, operation: Operation, times: (Instant, Instant)) {
    pending.enqueue(None, operation, None, times, Responder::Caller(oneshot::channel().0)).unwrap();
}

fn enqueue_command(pending: &mut PendingRequests, deadline: Instant) {
    enqueue(pending, reset(1).unwrap(), (Instant::now(), deadline));
}

fn later(from: Instant, seconds: u64) -> Instant {
    from + Duration::from_secs(seconds)
}

fn ids(asks: &RequestBatch) -> Vec<u64> {
    asks.asks.iter().map(|ask| ask.id.seq).collect()
}

fn answer(tag: u64) -> Answer {
    Answer { tag, outcome: Outcome::Reset(1) }
}

#[test]
fn only_unanswered_requests_are_resent_and_keep_their_ids() {
    let (mut pending, now) = pending();
    for seq in 10..13 {
        enqueue_lease(&mut pending, seq, later(now, 5));
    }
    let first = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap();
    assert_eq!(ids(&first), [10, 11, 12]);
    assert!(
        pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).is_none(),
        "each is sent once a connection"
    );
    assert!(pending.answered(StreamChoice::Primary, answer(first.asks[1].tag), now).is_some());
    pending.requeue_after_disconnect(StreamChoice::Primary);
    let again = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, later(now, 1)).unwrap();
    assert_eq!(ids(&again), [10, 12]);
    assert_eq!(again.asks[0].what, first.asks[0].what);
    assert!(
        pending.answered(StreamChoice::Primary, answer(first.asks[1].tag), now).is_none(),
        "an answer comes once"
    );
}

#[test]
fn batches_respect_the_in_flight_limit() {
    let (mut pending, now) = pending();
    for seq in 0..5 {
        enqueue_lease(&mut pending, seq, later(now, 5));
    }
    let first = pending.next_batch(StreamChoice::Primary, 2, now).unwrap();
    assert_eq!(ids(&first), [0, 1]);
    assert!(pending.next_batch(StreamChoice::Primary, 2, now).is_none());
    pending.answered(StreamChoice::Primary, answer(first.asks[1].tag), now);
    assert_eq!(ids(&pending.next_batch(StreamChoice::Primary, 2, now).unwrap()), [2]);
}

#[test]
fn the_expiry_task_is_woken_only_for_a_deadline_before_its_timer() {
    let (mut pending, now) = pending();
    enqueue_lease(&mut pending, 1, later(now, 5));
    assert!(pending.timer_is_late());
    assert_eq!(pending.set_timer(), Some(later(now, 5)));
    let sent = pending.next_batch(StreamChoice::Primary, 1, now).unwrap();
    pending.answered(StreamChoice::Primary, answer(sent.asks[0].tag), now);
    enqueue_lease(&mut pending, 2, later(now, 6));
    assert!(!pending.timer_is_late());
    enqueue_lease(&mut pending, 3, later(now, 4));
    assert!(pending.timer_is_late());
}

#[test]
fn an_expired_request_is_never_resent_but_still_counts_as_in_flight() {
    let (mut pending, now) = pending();
    enqueue_lease(&mut pending, 1, later(now, 1));
    let sent = pending.next_batch(StreamChoice::Primary, 1, now).unwrap();
    assert_eq!(pending.next_deadline(), Some(later(now, 1)));
    assert_eq!(pending.take_expired(later(now, 1)).len(), 1);
    enqueue_lease(&mut pending, 2, later(now, 9));
    assert!(pending.next_batch(StreamChoice::Primary, 1, now).is_none(), "the node may still be at it");
    assert!(
        pending.answered(StreamChoice::Primary, answer(sent.asks[0].tag), now).is_none(),
        "nobody waits for it"
    );
    assert_eq!(ids(&pending.next_batch(StreamChoice::Primary, 1, now).unwrap()), [2]);
    pending.requeue_after_disconnect(StreamChoice::Primary);
    assert_eq!(ids(&pending.next_batch(StreamChoice::Primary, 1, now).unwrap()), [2]);
}

#[test]
fn a_check_that_fails_open_before_it_is_sent_is_sent_within_the_grace_period() {
    for (timeout_ms, stall, sent) in [(20, GRACE / 2, 1), (20, GRACE, 0), (1_000, GRACE / 2, 0)] {
        let (mut pending, now) = pending();
        let deadline = now + Duration::from_millis(timeout_ms);
        let check = usage(leasehold_limit::Operation::Check, Key::MIN);
        enqueue(&mut pending, check, (now, deadline));
        enqueue_command(&mut pending, deadline);

        assert_eq!(pending.take_expired(deadline).len(), 2);

        assert!(pending.take_expired(deadline + stall).is_empty());
        let batch = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, deadline + stall);
        assert_eq!(batch.map_or(0, |batch| batch.asks.len()), sent);
    }
}

#[test]
fn a_check_that_expires_after_its_connection_was_lost_is_not_sent_twice() {
    let (mut pending, now) = pending();
    let deadline = now + Duration::from_millis(20);
    let check = usage(leasehold_limit::Operation::Check, Key::MIN);
    enqueue(&mut pending, check, (now, deadline));
    assert!(pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).is_some());
    pending.requeue_after_disconnect(StreamChoice::Primary);

    assert_eq!(pending.take_expired(deadline).len(), 1);

    assert!(pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, deadline).is_none());
}

#[test]
fn a_duplicate_lease_request_only_extends_the_deadline() {
    let (mut pending, now) = pending();
    enqueue_lease(&mut pending, 1, later(now, 1));
    assert_eq!(ids(&pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap()), [1]);
    enqueue_lease(&mut pending, 1, later(now, 3));
    assert!(pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).is_none());
    assert!(pending.take_expired(later(now, 2)).is_empty());
    assert_eq!(pending.open_count(), 1);
}

#[test]
fn two_requests_under_one_callers_id_are_both_asked() {
    let (mut pending, now) = pending();
    for _ in 0..2 {
        let responder = Responder::Caller(oneshot::channel().0);
        pending
            .enqueue(Some(id(7)), reset(1).unwrap(), None, (Instant::now(), later(now, 1)), responder)
            .unwrap();
    }
    assert_eq!(ids(&pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap()), [7, 7]);
}

#[test]
fn a_request_that_may_be_retried_is_not_settled() {
    let (mut pending, now) = pending();
    enqueue_command(&mut pending, later(now, 5));
    enqueue_command(&mut pending, later(now, 5));
    let first = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap();
    assert_eq!(first.settled, [Settled { session: GENERATED_SESSION, below: 1 }]);
    pending.answered(StreamChoice::Primary, answer(first.asks[1].tag), now);
    enqueue_command(&mut pending, later(now, 5));
    assert_eq!(
        pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().settled,
        [],
        "the first is open"
    );
    pending.answered(StreamChoice::Primary, answer(first.asks[0].tag), now);
    enqueue_command(&mut pending, later(now, 5));
    assert_eq!(
        pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().settled,
        [Settled { session: GENERATED_SESSION, below: 3 }]
    );
    enqueue_command(&mut pending, later(now, 5));
    assert_eq!(
        pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().settled,
        [],
        "told once"
    );
}

#[test]
fn a_request_sent_to_two_nodes_is_never_settled_but_later_ones_are() {
    let (mut pending, now) = pending();
    enqueue_command(&mut pending, later(now, 5));
    let resent_id = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().asks[0].id;
    pending.requeue_after_disconnect(StreamChoice::Primary);
    let (mut asked, mut settled) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let sent = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap();
        assert!(pending.answered(StreamChoice::Primary, answer(sent.asks[0].tag), now).is_some());
        asked.push(sent.asks[0].id);
        settled.extend(sent.settled);
        enqueue_command(&mut pending, later(now, 5));
    }
    assert_eq!(asked[0], resent_id);
    let is_settled = |id: &RequestId| {
        settled.iter().any(|reported| reported.session == id.session && id.seq < reported.below)
    };
    assert_eq!(asked.iter().map(is_settled).collect::<Vec<_>>(), [false, true, false]);
}

#[test]
fn a_new_stream_learns_the_session_of_a_resent_request() {
    let (mut pending, now) = pending();
    enqueue_command(&mut pending, later(now, 5));
    pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap();
    pending.requeue_after_disconnect(StreamChoice::Primary);
    let resent = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap();
    assert_eq!(resent.settled, [Settled { session: resent.asks[0].id.session, below: 1 }]);
}

#[test]
fn wallet_watermarks_are_sent_with_the_next_batch() {
    let (mut pending, now) = pending();
    pending.settle(Settled { session: WALLET_SESSION, below: 4 });
    pending.settle(Settled { session: WALLET_SESSION, below: 3 });
    pending.settle(Settled { session: 8, below: 0 });
    enqueue_lease(&mut pending, 5, later(now, 5));
    assert_eq!(
        pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().settled,
        [Settled { session: WALLET_SESSION, below: 4 }]
    );
}

#[test]
fn a_full_queue_rejects_requests() {
    let (mut pending, now) = pending();
    for seq in 0..OPEN_REQUESTS_MAX {
        enqueue_lease(&mut pending, u64::try_from(seq).unwrap(), later(now, 5));
    }
    let responder = Responder::Caller(oneshot::channel().0);
    assert!(
        pending.enqueue(None, reset(1).unwrap(), None, (Instant::now(), later(now, 5)), responder).is_err()
    );
    assert_eq!(pending.clear().len(), OPEN_REQUESTS_MAX);
}

#[test]
fn a_message_keeps_within_what_a_node_reads() {
    let (mut pending, now) = pending();
    for seq in 0..2_000 {
        let responder = lease_responder(id(seq)).0;
        pending
            .enqueue(
                Some(id(seq)),
                lease(USAGE_MAX).unwrap(),
                None,
                (Instant::now(), later(now, 5)),
                responder,
            )
            .unwrap();
    }
    let mut sent = 0;
    while let Some(asks) = pending.next_batch(StreamChoice::Primary, usize::MAX, now) {
        sent += asks.asks.len();
        let bytes = proto::LeaseRequest::from(StreamRequest::Asks(asks)).encoded_len();
        assert!(bytes < REQUEST_BYTES_MAX, "{bytes}");
    }
    assert_eq!(sent, 2_000);
}

#[test]
fn a_malformed_operation_is_rejected() {
    assert!(lease(USAGE_MAX).is_some());
    assert!(lease(USAGE_MAX + 1).is_none());
    assert!(reset(ITEMS_MAX).is_some());
    assert!(reset(ITEMS_MAX + 1).is_none());
    assert!(reset(0).is_none());
    let demand =
        leasehold_shard::Demand { key: Key::MIN, limit: 1, ask: TokenRequest::exactly(1), shadow: false };
    assert!(Operation::preview(vec![global(1)], vec![demand]).is_none());
}

#[test]
fn each_limit_is_sent_once_a_message() {
    let (mut pending, now) = pending();
    for burst in [5, 6, 5] {
        let limits = vec![global(7), global(burst)];
        let demands = vec![leasehold_shard::Demand {
            key: Key::MIN,
            limit: 1,
            ask: TokenRequest::exactly(1),
            shadow: false,
        }];
        let responder = Responder::Caller(oneshot::channel().0);
        let operation = Operation::preview(limits, demands).unwrap();
        pending.enqueue(None, operation, None, (Instant::now(), later(now, 5)), responder).unwrap();
    }
    let asks = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap();
    assert_eq!(asks.limits.len(), 2, "one that no demand uses is left out");
    for (ask, burst) in asks.asks.iter().zip([5, 6, 5]) {
        let RequestKind::Preview(demands) = &ask.what else { panic!("{ask:?}") };
        let index = usize::try_from(demands[0].limit).unwrap();
        assert_eq!(asks.limits[index].spec, spec(burst));
    }
}

#[test]
fn a_response_of_the_wrong_type_is_not_a_grant() {
    let (responder, mut received) = lease_responder(id(3));
    responder.respond(Outcome::Reset(1));
    let reported = received.try_recv().unwrap();
    assert_eq!(reported, UpstreamAnswer { id: id(3), outcome: Err(LeaseError::Unreachable) });
}

#[test]
fn a_primary_node_that_reaches_no_owner_gets_some_checks_of_healthy_shards() {
    let (mut pending, now) = pending();
    pending.queues.set_leaders(vec![Some(NodeId(7))]);
    pending.queues.open_direct(NodeId(7)).unwrap();
    let checks_on_primary = |pending: &mut PendingRequests| {
        let demands = vec![Demand { key: Key::MIN, limit: 0, ask: TokenRequest::exactly(1), shadow: false }];
        let check = Operation::preview(vec![global(5)], demands).unwrap();
        for _ in 0..32 {
            enqueue(pending, check.clone(), (now, later(now, 5)));
        }
        pending.next_batch(StreamChoice::Primary, 64, now).map_or(0, |sent| sent.asks.len())
    };
    enqueue_command(&mut pending, later(now, 5));
    let tag = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().asks[0].tag;
    assert_eq!(checks_on_primary(&mut pending), 0);
    pending.should_switch_node(&unreachable(tag), |_| false, now);
    // One check in 16 now tests whether the primary node reaches any owner.
    assert_eq!(checks_on_primary(&mut pending), 2);
    pending.should_switch_node(&answer(tag), |_| false, now);
    assert_eq!(checks_on_primary(&mut pending), 0);
}

fn unreachable(tag: u64) -> Answer {
    Answer { tag, outcome: Outcome::Unanswered(UndecidedReason::Unreachable) }
}

#[test]
fn a_node_is_not_left_for_an_owner_in_a_lost_region() {
    for (is_in_other_region, has_expired) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut pending, now) = pending();
        let demands = vec![Demand { key: Key::MIN, limit: 0, ask: TokenRequest::PEEK, shadow: false }];
        let (query, caller) = (Operation::preview(vec![global(5)], demands).unwrap(), oneshot::channel().0);
        pending.enqueue(None, query, None, (now, later(now, 5)), Responder::Caller(caller)).unwrap();
        let tag = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().asks[0].tag;
        let answered_at = later(now, if has_expired { 6 } else { 2 });
        assert_eq!(pending.take_expired(answered_at).len(), usize::from(has_expired));
        let switches = pending.should_switch_node(&unreachable(tag), |_| is_in_other_region, answered_at);
        assert_eq!(switches, !is_in_other_region, "{has_expired}");
    }
}

/// Sends a command at `now`, answers it, and returns the watermarks that went with it.
fn watermarks(pending: &mut PendingRequests, now: Instant) -> Vec<Settled> {
    enqueue_command(pending, later(now, 1));
    let sent = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap();
    pending.answered(StreamChoice::Primary, answer(sent.asks[0].tag), now);
    sent.settled
}

#[test]
fn an_unconfirmed_report_is_repeated_and_not_acknowledged_while_a_node_may_retry_it() {
    for is_outage in [false, true] {
        let (mut pending, now) = pending();
        let report = usage(leasehold_limit::Operation::Report, Key::MIN);
        enqueue(&mut pending, report, (now, later(now, 1)));
        let attempt = |pending: &mut PendingRequests, second, is_confirmed| {
            let now = later(now, second);
            assert!(pending.take_expired(now).is_empty());
            let sent = &pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().asks[0];
            let unanswered =
                Answer { tag: sent.tag, outcome: Outcome::Unanswered(UndecidedReason::Unreachable) };
            let reply = if is_confirmed { answer(sent.tag) } else { unanswered };
            (sent.id, pending.answered(StreamChoice::Primary, reply, now).is_some())
        };

        let (id, has_caller) = attempt(&mut pending, 0, false);
        assert!(has_caller);
        if is_outage {
            assert_eq!(attempt(&mut pending, 2, false), (id, false));
        }
        assert_eq!(attempt(&mut pending, 4, true), (id, false));

        let acknowledges =
            |sent: Vec<Settled>| sent.iter().any(|one| one.session == id.session && one.below > id.seq);
        assert!(!acknowledges(watermarks(&mut pending, later(now, 4))));
        pending.take_expired(later(now, 6));
        assert_eq!(pending.open_count(), 0);
        assert_eq!(acknowledges(watermarks(&mut pending, later(now, 6))), !is_outage);
    }
}

#[test]
fn usage_beside_a_check_is_acknowledged_only_if_a_node_has_confirmed_it() {
    use leasehold_limit::Operation::{Check, Report};

    let (late, decided) = (Decision::NOT_EVALUATED, Decision { granted: 1, ..Decision::NOT_EVALUATED });
    let acquired = |decisions: [Decision; 2]| {
        Some(Outcome::Acquired(Acquired { admitted: true, at: Stamp(9), decisions: decisions.into() }))
    };
    for (beside, outcome, is_acknowledged) in [
        (Report, None, false),
        (Report, Some(Outcome::Unanswered(UndecidedReason::Unreachable)), false),
        (Report, acquired([decided, late]), false),
        (Report, acquired([late, decided]), true),
        (Check, None, true),
    ] {
        let (mut pending, now) = pending();
        let limits = [Check, beside].map(marked).into();
        let demand = |limit| Demand { key: Key::MIN, limit, ask: TokenRequest::exactly(1), shadow: false };
        let call = Operation::Exact { limits, what: RequestKind::Acquire(vec![demand(0), demand(1)]) };
        enqueue(&mut pending, call, (now, later(now, 1)));
        let sent = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().asks.remove(0);

        if let Some(outcome) = outcome.clone() {
            pending.answered(StreamChoice::Primary, Answer { tag: sent.tag, outcome }, now);
        }
        pending.take_expired(later(now, 1));

        let covers = |one: &Settled| one.session == sent.id.session && one.below > sent.id.seq;
        assert_eq!(
            watermarks(&mut pending, later(now, 1)).iter().any(covers),
            is_acknowledged,
            "{outcome:?}"
        );
    }
}

#[test]
fn a_refund_waits_until_the_kept_report_of_its_counter_is_confirmed() {
    use leasehold_limit::Operation::{Refund, Report};

    let (mut pending, now) = pending();
    for (second, operation, key) in [(0, Report, 1), (1, Refund, 1), (2, Refund, 2)] {
        let (now, caller) = (later(now, second), Responder::Caller(oneshot::channel().0));
        pending.enqueue(None, usage(operation, Key::from_u128(key)), None, (now, now), caller).unwrap();
        pending.take_expired(now);
    }
    let tags_sent = |pending: &mut PendingRequests, second| {
        pending.take_expired(later(now, second));
        let batch = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, later(now, second));
        batch.into_iter().flat_map(|batch| batch.asks).map(|ask| ask.tag).collect::<Vec<_>>()
    };

    assert_eq!(tags_sent(&mut pending, 3), [1, 3]);
    assert!(tags_sent(&mut pending, 4).is_empty());
    pending.answered(StreamChoice::Primary, answer(1), later(now, 4));
    assert_eq!(tags_sent(&mut pending, 5), [2]);
}

#[test]
fn the_caller_of_a_refund_behind_a_late_report_waits_until_its_own_deadline() {
    use leasehold_limit::Operation::{Refund, Report};

    for is_confirmed_in_time in [true, false] {
        let (mut pending, now) = pending();
        let (primary, deadline) = (StreamChoice::Primary, now + REPORT_PAUSE / 2);
        enqueue(&mut pending, usage(Report, Key::MIN), (now, now));
        pending.next_batch(primary, IN_FLIGHT_MAX, now).unwrap();
        pending.take_expired(now);
        let (caller, mut response) = oneshot::channel();
        pending
            .enqueue(None, usage(Refund, Key::MIN), None, (now, deadline), Responder::Caller(caller))
            .unwrap();
        assert_eq!(response.try_recv(), Err(oneshot::error::TryRecvError::Empty));

        let now = if is_confirmed_in_time { now } else { deadline };
        assert_eq!(pending.take_expired(now).len(), usize::from(!is_confirmed_in_time));
        assert!(pending.next_batch(primary, IN_FLIGHT_MAX, now).is_none());
        pending.answered(primary, answer(1), now);

        let now = if is_confirmed_in_time { now } else { now + REPORT_PAUSE };
        assert!(pending.take_expired(now).is_empty());
        assert_eq!(pending.next_batch(primary, IN_FLIGHT_MAX, now).unwrap().asks[0].tag, 2);
        assert_eq!(pending.answered(primary, answer(2), now).is_some(), is_confirmed_in_time);
        assert_eq!(pending.open_count(), 0);
    }
}

#[test]
fn a_rollback_is_repeated_only_until_its_deadline() {
    let (mut pending, now) = pending();
    let items = vec![leasehold_shard::RefundItem { key: Key::MIN, cost: 1, charged_at: Stamp(9) }];
    let rollback = Operation::Exact { limits: Vec::new(), what: RequestKind::Refund(items) };
    enqueue(&mut pending, rollback, (now, later(now, 5)));
    let tag = pending.next_batch(StreamChoice::Primary, IN_FLIGHT_MAX, now).unwrap().asks[0].tag;
    let overloaded = Answer { tag, outcome: Outcome::Unanswered(UndecidedReason::Overloaded) };
    pending.answered(StreamChoice::Primary, overloaded, now);
    assert_eq!(pending.open_count(), 1);
    pending.take_expired(later(now, 5));
    assert_eq!(pending.open_count(), 0);
}
