//! Batching of lease requests, and matching of their replies.

use leasehold_lease::{FallbackSlotRequest, LeaseReply, LeaseRequest, MilliRate};
use leasehold_limit::rules::{Lease, OnUnavailable, Scope};
use leasehold_limit::{Algorithm, Limit};
use leasehold_model::{RulesVersion, Stamp, TenantId};
use leasehold_shard::Refusal;

use super::*;

const SETTLED: Settled = Settled { session: 7, below: 3 };

fn ask(seq: u64, burst: u64, need: u64) -> UpstreamRequest {
    let limit = Limit::new(Algorithm::TokenBucket { burst }, 1, Nanos::from_secs(1)).unwrap();
    let spec = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
    // Batching ignores the rule's lease and fallback settings.
    let terms = LeaseSettings {
        lease: Lease::Auto,
        scope: Scope::Global,
        on_unavailable: OnUnavailable::Deny,
        local: None,
        overshoot: None,
        edges: 32,
    };
    let ask = LeaseRequest {
        edge: EdgeId(9),
        key: Key::from_u128(u128::from(seq)),
        need,
        want: need,
        rate: MilliRate(0),
        lifetime: Nanos::from_secs(5),
        usage: Vec::new(),
        slot: FallbackSlotRequest::ANY,
    };
    UpstreamRequest { id: RequestId { session: 7, seq }, spec: Arc::new(spec), terms, ask }
}

#[test]
fn requests_of_one_shard_form_one_batch_with_each_limit_once() {
    let batch = shard_batch(vec![ask(3, 10, 1), ask(4, 20, 1), ask(5, 10, 0)], SETTLED);
    assert_eq!((batch.limits.len(), batch.settled), (2, vec![SETTLED]));
    let limits_and_ids = batch.commands.iter().map(|command| match command {
        Command::Lease(lease) => {
            let limit_index = lease.limit;
            (limit_index, lease.id.map(|id| id.seq))
        }
        other @ (Command::Acquire(_) | Command::Refund(_) | Command::Reset(_)) => panic!("{other:?}"),
    });
    // A pure usage report has no id, so its reply is not cached.
    assert_eq!(limits_and_ids.collect::<Vec<_>>(), [(0, Some(3)), (1, Some(4)), (0, None)]);
}

/// Asserts the outcomes of two requests.
fn check(replies: Result<Vec<Reply>, ProposeError>, outcomes: [Result<Grant, LeaseError>; 2]) {
    let ids = [3, 4].map(|seq| RequestId { session: 7, seq });
    let answers = to_answers(&ids, replies);
    assert_eq!(answers.iter().map(|answer| answer.id).collect::<Vec<_>>(), ids);
    assert_eq!(answers.iter().map(|answer| answer.outcome).collect::<Vec<_>>(), outcomes);
}

#[test]
fn each_request_gets_its_own_reply() {
    let leased = LeaseReply {
        lease: None,
        granted: 0,
        sync: 1,
        lifetime: Nanos::ZERO,
        gate: None,
        retry_after: None,
        remaining: 4,
        reset_after: Nanos::ZERO,
        slot: None,
        at: Stamp::ZERO,
    };
    let replies = vec![Reply::Leased(leased), Reply::Refused(Refusal::Malformed)];
    let with_whole_fallback_share = Grant { leased, slot_parts: 1 };
    check(Ok(replies), [Ok(with_whole_fallback_share), Err(LeaseError::Refused(Refusal::Malformed))]);
}

#[test]
fn without_a_reply_no_request_is_refused_or_granted() {
    check(Err(ProposeError::Unreachable), [Err(LeaseError::Unreachable); 2]);
    check(Err(ProposeError::Overloaded("")), [Err(LeaseError::Overloaded); 2]);
    check(Ok(Vec::new()), [Err(LeaseError::Unreachable); 2]);
}
