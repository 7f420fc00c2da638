//! The work for each kind of sidecar request. A request names its limit by an index into its message's `limits`.

use leasehold_lease::{FallbackSlotRequest, MilliRate, Usage};
use leasehold_limit::{Algorithm, Limit, TokenRequest};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp, TenantId};
use leasehold_wire::lease::RequestedLease;

use super::*;

const EDGE: EdgeId = EdgeId(5);
const ID: RequestId = RequestId { session: 1, seq: 8 };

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

fn lease(low: u64, limit: u32, want: u64) -> RequestedLease {
    RequestedLease {
        key: key(low),
        limit,
        need: 0,
        want,
        rate: MilliRate(0),
        lifetime: Nanos::from_secs(5),
        usage: Vec::<Usage>::new(),
        slot: FallbackSlotRequest::ANY,
    }
}

fn demand(low: u64, limit: u32) -> Demand {
    Demand { key: key(low), limit, ask: TokenRequest::exactly(1), shadow: false }
}

fn planned(request: RequestKind) -> Option<Work> {
    let mut sessions = SettledSessions::default();
    for (session, below) in [(1, 7), (1, 6), (2, 9)] {
        sessions.acknowledge(&[Settled { session, below }]);
    }
    Planner { edge: EDGE, limits: &limits(), sessions: &sessions, allows_reset: false, is_remote: false }
        .plan(ID, request)
}

/// Every batch carries the highest acknowledgement of its own session.
fn batch(request: RequestKind) -> Batch {
    let batch = match planned(request) {
        Some(Work::Apply(batch)) => batch,
        Some(Work::Lease(lease)) => lease.into_batch(),
        other => panic!("it goes to no owner: {other:?}"),
    };
    assert_eq!(batch.settled, [Settled { session: 1, below: 7 }]);
    batch
}

#[test]
fn a_lease_request_has_its_own_limit_and_an_id_only_if_it_wants_tokens() {
    for (want, id) in [(5, Some(ID)), (0, None)] {
        let batch = batch(RequestKind::Lease(lease(0, 2, want)));
        let [Command::Lease(command)] = &*batch.commands else { panic!("{batch:?}") };
        assert_eq!((command.limit, command.ask.edge, command.id), (0, EDGE, id));
        assert_eq!(batch.limits, [limits()[2].spec.clone()]);
    }
}

#[test]
fn checks_and_previews_list_only_their_own_limits() {
    let sent = vec![demand(0, 2), demand(1, 1), demand(2, 2)];
    let own = vec![limits()[2].spec.clone(), limits()[1].spec.clone()];
    let preview = Acquire { demands: vec![demand(0, 0), demand(1, 1), demand(2, 0)], ..Acquire::default() };
    let batch = batch(RequestKind::Acquire(sent.clone()));
    assert_eq!(batch.limits, own);
    assert_eq!(
        batch.commands,
        [Command::Acquire(Acquire { id: Some(ID), remember_denial: false, ..preview.clone() })]
    );
    assert_eq!(planned(RequestKind::Preview(sent)), Some(Work::Preview(own, preview)));
}

#[test]
fn a_forbidden_unknown_or_malformed_request_is_refused() {
    for request in [
        RequestKind::Reset(vec![key(1)]),
        RequestKind::Later,
        RequestKind::Lease(lease(0, 3, 5)),
        RequestKind::Acquire(vec![demand(0, 0), demand(1, 3)]),
    ] {
        assert_eq!(planned(request), None);
    }
}

#[test]
fn the_newest_session_is_known_however_many_came_before() {
    let mut sessions = SettledSessions::default();
    for old in (1..5_000).rev() {
        sessions.acknowledge(&[old, old - 1].map(|session| Settled { session, below: 1 }));
        assert!(sessions.of(old).is_some());
    }
    assert!(sessions.0.len() <= SESSIONS_MAX);
    // Only a check from a known session qualifies for an answer from memory. Any other id was chosen by a caller.
    let what = RequestKind::Acquire(vec![demand(0, 1)]);
    let check = BatchedRequest { tag: 1, id: ID, budget: None, trace: None, what };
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

#[test]
fn no_version_that_the_node_lacks_reaches_a_counter_whenever_it_took_effect() {
    let book = RuleBook { version: RulesVersion(5), since: Stamp(50), ..RuleBook::default() };
    for (version, since, expected) in [(4, 40, 4), (5, 50, 5), (6, 40, 0), (6, 60, 0)] {
        let mut limits = limits();
        (limits[0].spec.version, limits[0].spec.since) = (RulesVersion(version), Stamp(since));
        demote_lost_versions(&mut limits, Some(&book));
        assert_eq!(limits[0].spec.version, RulesVersion(expected));
    }
}
