//! Grouping of sidecar requests into work items.
//!
//! A *tag* pairs a request with its answer on a stream; here it is 100 plus the sequence number. A request names
//! its limit by an index into the message's `limits`. A key's shard is `key.low` modulo the four shards.

use leasehold_lease::{FallbackSlotRequest, LeaseId, MilliRate, Usage};
use leasehold_limit::{Algorithm, Limit, TokenRequest};
use leasehold_model::{RulesVersion, Stamp, TenantId};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(2);
const EDGE: EdgeId = EdgeId(5);

fn context(is_broker_for: &dyn Fn(Key, Scope) -> bool) -> PlanContext<'_> {
    PlanContext {
        edge: EDGE,
        shards: Some(Shards::new(4).unwrap()),
        allows_reset: true,
        timeout_max: TIMEOUT,
        is_broker_for,
    }
}

fn limits() -> Vec<RequestedLimit> {
    let limit = |burst| Limit::new(Algorithm::TokenBucket { burst }, 1, Nanos::from_secs(1)).unwrap();
    let spec = |burst| LimitSpec {
        tenant: TenantId(1),
        version: RulesVersion(1),
        since: Stamp::ZERO,
        limit: limit(burst),
    };
    let scope = Scope::Global;
    [5, 6, 7].map(|burst| RequestedLimit { spec: spec(burst), scope }).into()
}

fn key(low: u64) -> Key {
    Key { high: 9, low }
}

fn lease(seq: u64, low: u64, limit: u32, want: u64) -> BatchedRequest {
    let lease = RequestedLease {
        key: key(low),
        limit,
        need: 0,
        want,
        rate: MilliRate(0),
        lifetime: Nanos::from_secs(5),
        usage: Vec::<Usage>::new(),
        slot: FallbackSlotRequest::ANY,
    };
    ask(seq, RequestKind::Lease(lease))
}

fn ask(seq: u64, what: RequestKind) -> BatchedRequest {
    BatchedRequest { tag: 100 + seq, id: RequestId { session: 1, seq }, budget: None, trace: None, what }
}

fn demand(low: u64, limit: u32) -> Demand {
    Demand { key: key(low), limit, ask: TokenRequest::exactly(1), shadow: false }
}

fn planned(asks: Vec<BatchedRequest>, sessions: &SettledSessions) -> (Vec<Work>, Vec<Answer>) {
    let asks = RequestBatch { limits: limits(), asks, settled: Vec::new() };
    plan(asks, sessions, &context(&|_, _| false))
}

#[test]
fn lease_requests_of_one_shard_are_batched_with_their_limits() {
    let asks = vec![lease(1, 0, 2, 5), lease(2, 1, 0, 5), lease(3, 4, 2, 5), lease(4, 8, 1, 5)];
    let (work, answers) = planned(asks, &SettledSessions::default());
    assert!(answers.is_empty());
    let [Work::Apply { tags: first, batch, timeout }, Work::Apply { tags: second, .. }] = &*work else {
        panic!("{work:?}");
    };
    assert_eq!((&**first, &**second, *timeout), (&[101, 103, 104][..], &[102][..], TIMEOUT));
    assert_eq!(batch.limits, [limits()[2].spec.clone(), limits()[1].spec.clone()]);
    let limit_holder_and_seq = |command: &Command| {
        let Command::Lease(lease) = command else { panic!("{command:?}") };
        (lease.limit, lease.ask.edge, lease.id.map(|id| id.seq))
    };
    let commands: Vec<_> = batch.commands.iter().map(limit_holder_and_seq).collect();
    assert_eq!(commands, [(0, EDGE, Some(1)), (0, EDGE, Some(3)), (1, EDGE, Some(4))]);
}

#[test]
fn usage_alone_needs_no_id() {
    let (work, _) = planned(vec![lease(1, 0, 0, 0)], &SettledSessions::default());
    let [Work::Apply { batch, .. }] = &*work else { panic!("{work:?}") };
    assert!(matches!(&*batch.commands, [Command::Lease(lease)] if lease.id.is_none()));
}

#[test]
fn a_sessions_settled_sequence_is_sent_once_per_batch() {
    let mut sessions = SettledSessions::default();
    let settled = Settled { session: 1, below: 7 };
    sessions.acknowledge(settled);
    sessions.acknowledge(Settled { session: 1, below: 6 });
    sessions.acknowledge(Settled { session: 2, below: 9 });
    let asks = vec![lease(8, 0, 0, 5), lease(9, 4, 0, 5), ask(10, RequestKind::Acquire(vec![demand(1, 0)]))];
    let (work, _) = planned(asks, &sessions);
    for item in &work {
        let Work::Apply { batch, .. } = item else { panic!("{item:?}") };
        assert_eq!(batch.settled, [settled]);
    }
    assert_eq!(work.len(), 2);
}

#[test]
fn an_exact_check_has_its_own_work_item_limits_and_timeout() {
    let short = BatchedRequest {
        budget: Some(Nanos::from_millis(20)),
        ..ask(1, RequestKind::Acquire(vec![demand(0, 2), demand(1, 1), demand(2, 2)]))
    };
    let long =
        BatchedRequest { budget: Some(Nanos::MAX), ..ask(2, RequestKind::Preview(vec![demand(0, 1)])) };
    let (work, _) = planned(vec![short, long], &SettledSessions::default());
    let [
        Work::Apply { tags, batch, timeout },
        Work::Preview { tag, limits: preview_limits, timeout: preview_timeout, .. },
    ] = &*work
    else {
        panic!("{work:?}");
    };
    assert_eq!((&**tags, *timeout), (&[101][..], Duration::from_millis(20)));
    assert_eq!(batch.limits, [limits()[2].spec.clone(), limits()[1].spec.clone()]);
    let [Command::Acquire(acquire)] = &*batch.commands else { panic!("{batch:?}") };
    assert_eq!(acquire.demands.iter().map(|demand| demand.limit).collect::<Vec<_>>(), [0, 1, 0]);
    assert_eq!(acquire.id, Some(RequestId { session: 1, seq: 1 }));
    assert!(acquire.remember_denial);
    assert_eq!((*tag, &**preview_limits, *preview_timeout), (102, &[limits()[1].spec.clone()][..], TIMEOUT));
}

#[test]
fn a_forbidden_or_unknown_request_is_refused_individually() {
    let asks = vec![ask(1, RequestKind::Reset(vec![key(1)])), ask(2, RequestKind::Later), lease(3, 0, 0, 5)];
    let asks = RequestBatch { limits: limits(), asks, settled: Vec::new() };
    let never_brokers = |_, _| false;
    let (work, answers) = plan(
        asks,
        &SettledSessions::default(),
        &PlanContext { allows_reset: false, ..context(&never_brokers) },
    );
    let refused = |tag| Answer { tag, outcome: Outcome::Refused(Refusal::Malformed) };
    assert_eq!(answers, [refused(101), refused(102)]);
    assert_eq!(work.len(), 1);
}

#[test]
fn a_sub_lease_request_goes_to_no_owner() {
    let asks = vec![lease(1, 0, 0, 5), lease(2, 1, 0, 5)];
    let asks = RequestBatch { limits: limits(), asks, settled: Vec::new() };
    let (work, _) = plan(asks, &SettledSessions::default(), &context(&|key, _| key.low == 0));
    let [Work::SubLease { tag, ask, .. }, Work::Apply { tags, .. }] = &*work else { panic!("{work:?}") };
    assert_eq!((*tag, ask.id.seq, ask.ask.edge), (101, 1, EDGE));
    assert_eq!(**tags, [102]);
}

#[test]
fn a_fallback_slot_request_bypasses_the_broker() {
    let usage = vec![Usage { lease: LeaseId(1), spent_total: 1, returned_total: 0 }];
    let mut usage_report = lease(2, 0, 0, 0);
    if let RequestKind::Lease(lease) = &mut usage_report.what {
        lease.usage = usage;
    }
    let asks =
        RequestBatch { limits: limits(), asks: vec![lease(1, 0, 0, 0), usage_report], settled: Vec::new() };
    let (work, _) = plan(asks, &SettledSessions::default(), &context(&|_, _| true));
    let [Work::SubLease { tag: sub_lease_tag, .. }, Work::Apply { tags, .. }] = &*work else {
        panic!("{work:?}")
    };
    assert_eq!((*sub_lease_tag, &**tags), (102, &[101][..]));
}

#[test]
fn a_standalone_node_has_one_shard() {
    let asks =
        RequestBatch { limits: limits(), asks: vec![lease(1, 0, 0, 5), lease(2, 1, 1, 5)], settled: vec![] };
    let never_brokers = |_, _| false;
    let (work, _) =
        plan(asks, &SettledSessions::default(), &PlanContext { shards: None, ..context(&never_brokers) });
    assert_eq!(work.len(), 1);
}

#[test]
fn the_newest_session_is_known_however_many_came_before() {
    let mut sessions = SettledSessions::default();
    (1..5_000).rev().for_each(|session| sessions.acknowledge(Settled { session, below: 1 }));
    assert!(sessions.0.len() <= SESSIONS_MAX);
    // Only a check from a known session qualifies for an answer from memory. Any other id was chosen by a caller.
    let check = ask(1, RequestKind::Acquire(vec![demand(0, 1)]));
    assert_eq!(
        as_single_counter_check(&check, &limits(), &sessions),
        Some((&limits()[1].spec, demand(0, 1)))
    );
    assert_eq!(
        as_single_counter_check(&check, &limits(), &SettledSessions::default()),
        None,
        "a caller's own id"
    );
}
