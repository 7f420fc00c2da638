//! Splitting a request by shard, and merging the shards' replies.

use leasehold_limit::{Algorithm, Limit, RetryAfter, TokenRequest};
use leasehold_model::{Nanos, RequestId, RulesVersion, TenantId};
use proptest::prelude::*;

use super::*;

const ID: RequestId = RequestId { session: 5, seq: 6 };

fn shards() -> Shards {
    Shards::new(4).unwrap()
}

fn spec(n: u64) -> LimitSpec {
    let limit = Limit::new(Algorithm::SlidingLog, n + 1, Nanos::from_secs(1)).unwrap();
    LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }
}

/// A demand on a counter of that shard.
fn demand(shard: u64, cost: u64, shadow: bool) -> Demand {
    Demand { key: Key { high: shard, low: shard }, limit: 0, ask: TokenRequest::exactly(cost), shadow }
}

fn acquire(demands: Vec<Demand>) -> Acquire {
    Acquire { id: Some(ID), remember_denial: true, demands }
}

/// An admission of one token. `NOT_EVALUATED` allows, and has no grant or wait.
fn granted(remaining: u64) -> Decision {
    Decision { granted: 1, remaining, ..Decision::NOT_EVALUATED }
}

fn denied() -> Decision {
    let retry_after = Some(RetryAfter::In(Nanos(9)));
    Decision { allowed: false, retry_after, next_unit_after: Nanos(9), ..Decision::NOT_EVALUATED }
}

fn shard_reply(at: u64, decisions: Vec<Decision>) -> Acquired {
    Acquired { admitted: decisions.iter().all(|decision| decision.allowed), at: Stamp(at), decisions }
}

/// The shards in the order in which they are asked.
fn check_order(demands: Vec<Demand>, expected: &[u32]) {
    let parts = split_acquire(&[spec(1)], &acquire(demands), shards());
    assert_eq!(parts.iter().map(|part| part.shard.0).collect::<Vec<_>>(), expected);
}

#[test]
fn shards_are_asked_in_ascending_order() {
    check_order(vec![demand(3, 1, false), demand(0, 1, false), demand(2, 1, false)], &[0, 2, 3]);
}

#[test]
fn peeks_are_sent_first_and_shadow_only_parts_last() {
    check_order(vec![demand(0, 1, true), demand(3, 0, false), demand(2, 1, false)], &[3, 2, 0]);
    check_order(vec![demand(0, 1, true), demand(0, 1, false), demand(1, 1, false)], &[0, 1]);
    check_order(vec![demand(0, 0, true), demand(1, 1, false)], &[0, 1]);
}

#[test]
fn only_a_report_keeps_a_sidecars_id_on_the_shard_of_a_fast_lockout_rule() {
    let fails_open = |limit: Limit| LimitSpec { limit: limit.with_when_late(WhenLate::Charge), ..spec(1) };
    let limits = [
        fails_open(spec(1).limit.with_block_for(Nanos::from_secs(60))),
        fails_open(spec(9).limit.with_operation(Operation::Report)),
    ];
    let ids_of_check_and_report = |report_shard: u64, is_callers_id: bool| {
        let report = Demand { key: Key { high: 9, low: report_shard }, limit: 1, ..demand(0, 1, false) };
        let whole = Acquire { remember_denial: is_callers_id, ..acquire(vec![demand(0, 1, false), report]) };
        let mut parts = split_acquire(&limits, &whole, shards());
        parts.sort_by_key(Part::id);
        parts.iter().map(|part| part.acquire.id).collect::<Vec<_>>()
    };
    assert_eq!(ids_of_check_and_report(0, false), [None, Some(ID)]);
    assert_eq!(ids_of_check_and_report(1, false), [Some(ID), Some(ID)]);
    assert_eq!(ids_of_check_and_report(0, true), [Some(ID)]);
}

#[test]
fn a_batch_of_one_shard_is_known_as_such() {
    let keys = |demands: Vec<Demand>| demands.into_iter().map(|demand| demand.key);
    assert_eq!(only_shard(keys(vec![demand(2, 1, false), demand(2, 1, true)]), shards()), Some(ShardId(2)));
    assert_eq!(only_shard(keys(vec![demand(2, 1, false), demand(1, 1, true)]), shards()), None);
    assert_eq!(only_shard(keys(Vec::new()), shards()), Some(ShardId(0)));
}

#[test]
fn an_admitted_request_has_every_decision_in_the_order_of_the_demands() {
    let demands = vec![demand(1, 1, false), demand(0, 1, false), demand(1, 1, false)];
    let parts = split_acquire(&[spec(1)], &acquire(demands), shards());
    let outcomes = [
        Outcome::Decided(shard_reply(10, vec![granted(3)])),
        Outcome::Decided(shard_reply(20, vec![granted(2), granted(1)])),
    ];
    let decisions = vec![granted(2), granted(3), granted(1)];
    let expected = Acquired { admitted: true, at: Stamp(10), decisions };
    assert_eq!(merge_acquired(&parts, &outcomes), expected);
}

#[test]
fn what_a_refused_request_had_taken_reads_as_given_back() {
    let parts =
        split_acquire(&[spec(1)], &acquire((0..4).map(|shard| demand(shard, 1, false)).collect()), shards());
    let outcomes = [
        Outcome::Uncharged(shard_reply(10, vec![granted(3)])),
        Outcome::Decided(shard_reply(20, vec![denied()])),
        Outcome::Uncharged(shard_reply(30, vec![granted(7)])),
        Outcome::Unanswered,
    ];
    let uncharged = |remaining| Decision { granted: 0, remaining, ..Decision::NOT_EVALUATED };
    let decisions = vec![uncharged(4), denied(), uncharged(8), Decision::NOT_EVALUATED];
    let expected = Acquired { admitted: false, at: Stamp(20), decisions };
    assert_eq!(merge_acquired(&parts, &outcomes), expected);
}

#[test]
fn a_rollback_refunds_each_grant_with_its_timestamp() {
    let demands = vec![demand(1, 1, false), demand(1, 0, false), demand(1, 1, true)];
    let parts = split_acquire(&[spec(1)], &acquire(demands), shards());
    let peeked = Decision { granted: 0, ..granted(3) };
    let items = rollback_items(&parts[0], &shard_reply(10, vec![granted(3), peeked, granted(2)]));
    let item = RefundItem { key: Key { high: 1, low: 1 }, cost: 1, charged_at: Stamp(10) };
    assert_eq!(items, [item, item]);
}

#[test]
fn keys_are_grouped_by_shard_in_their_order() {
    let parts = positions_by_shard([5, 2, 1].into_iter().map(|n| Key { high: n, low: n }), shards());
    assert_eq!(parts, [(ShardId(1), vec![0, 2]), (ShardId(2), vec![1])].into());
}

fn any_demand() -> impl Strategy<Value = Demand> {
    (0..8_u64, 0..4_u32, 0..3_u64, any::<bool>())
        .prop_map(|(shard, limit, cost, shadow)| Demand { limit, ..demand(shard, cost, shadow) })
}

proptest! {
    #[test]
    fn every_demand_is_asked_once_of_its_own_shard_under_its_own_limit(
        demands in prop::collection::vec(any_demand(), 0..9),
    ) {
        let limits = [spec(0), spec(1), spec(2)];
        let whole = acquire(demands);
        let parts = split_acquire(&limits, &whole, shards());
        let mut seen = vec![0; whole.demands.len()];
        for part in &parts {
            prop_assert_eq!((part.acquire.id, part.acquire.remember_denial), (Some(ID), true));
            prop_assert!(part.indexes_in_request.is_sorted());
            for (asked, &position) in part.acquire.demands.iter().zip(&part.indexes_in_request) {
                seen[position] += 1;
                let original = whole.demands[position];
                prop_assert_eq!(shards().of(asked.key), part.shard);
                prop_assert_eq!(Demand { limit: 0, ..*asked }, Demand { limit: 0, ..original });
                let limit = |limits: &[LimitSpec], at: u32| limits.get(usize::try_from(at).unwrap()).cloned();
                prop_assert_eq!(limit(&part.limits, asked.limit), limit(&limits, original.limit));
            }
        }
        prop_assert!(seen.iter().all(|&times| times == 1));
    }
}
