//! Which requests for a global counter are rewritten to one region's share of it.
//!
//! They come from sidecars that do not know the share map. `map().key(KEY, region)` is the key of a region's share.

use leasehold_limit::late::WhenLate;
use leasehold_limit::rules::parse;
use leasehold_limit::{Algorithm, KeySecret, TokenRequest};
use leasehold_model::{Nanos, RequestId, Stamp};
use leasehold_shard::{Demand, RefundItem};
use leasehold_wire::lease::BatchedRequest;

use super::*;

const RULES: &str = "
domain: api
limits:
  - { name: plain, per: [user], limit: 100/min }
  - { name: exact, per: [user], limit: 50/min, lease: never }
  - { name: reserved, per: [user], limit: 9000/min, on_unavailable: local }
  - { name: regional, per: [user], limit: 100/min, scope: region }
  - { name: tiny, per: [user], limit: 1/min }
overrides:
  - { limit: exact, values: [vip], set: { limit: 70/min } }
";
/// In [`map`], its home is region 1: the one that redirected requests are charged to.
const KEY: Key = Key { high: 7, low: 0x0001_0002_0000_0003 };

fn map() -> ShareMap {
    let region_of_each_shard = [0, 1, 0, 1];
    ShareMap::new(&region_of_each_shard).unwrap()
}

fn redirected(
    limits: impl Fn(&RuleBook) -> Vec<RequestedLimit>,
    what: RequestKind,
    knows_shares: bool,
) -> RequestBatch {
    let domain = parse("rules", RULES, &KeySecret::new([1; 16])).unwrap();
    let book = RuleBook::new(RulesVersion(1), vec![("rules".to_owned(), domain)]).unwrap();
    let ask =
        BatchedRequest { tag: 1, id: RequestId { session: 1, seq: 1 }, budget: None, trace: None, what };
    let mut asks = RequestBatch { limits: limits(&book), asks: vec![ask], settled: Vec::new() };
    Redirector::default().redirect(&mut asks, &book, &map(), knows_shares);
    asks
}

fn charged_key_and_share(rule: &str, user: &str) -> (Key, Option<RegionShare>) {
    let limits = |book: &RuleBook| {
        let attributes = [leasehold_limit::check::Attribute { name: "user", value: user.as_bytes() }];
        let matched = book
            .matching("api", &attributes)
            .unwrap()
            .into_iter()
            .find(|one| *one.rule.name == *rule)
            .unwrap();
        let limit_without_reserve = Limit::clone(matched.owner());
        let spec = LimitSpec {
            tenant: matched.rule.tenant,
            version: book.version,
            since: Stamp::ZERO,
            limit: limit_without_reserve,
        };
        vec![RequestedLimit { spec, scope: matched.rule.scope }]
    };
    let demand = Demand { key: KEY, limit: 0, ask: TokenRequest::exactly(1), shadow: false };
    let asks = redirected(limits, RequestKind::Acquire(vec![demand]), false);
    let RequestKind::Acquire(demands) = &asks.asks[0].what else { panic!("{asks:?}") };
    (demands[0].key, asks.limits[demands[0].limit as usize].spec.limit.region_share())
}

#[test]
fn a_divided_limit_is_charged_to_its_home_share() {
    let (home, regions) = (1, 2);
    assert_eq!(charged_key_and_share("plain", "a"), (map().key(KEY, home), RegionShare::new(home, regions)));
}

#[test]
fn limits_with_one_owner_keep_their_counter() {
    for (rule, user) in
        [("exact", "a"), ("exact", "vip"), ("reserved", "a"), ("regional", "a"), ("tiny", "a")]
    {
        assert_eq!(charged_key_and_share(rule, user), (KEY, None), "{rule} of {user}");
    }
}

#[test]
fn a_limit_that_came_with_the_request_keeps_its_counter() {
    let limits = |book: &RuleBook| {
        let limit = Limit::new(Algorithm::TokenBucket { burst: 77 }, 77, Nanos::from_secs(60)).unwrap();
        let spec = LimitSpec {
            tenant: book.domains["api"].rules[0].tenant,
            version: book.version,
            since: Stamp::ZERO,
            limit,
        };
        vec![RequestedLimit { spec, scope: Scope::Global }]
    };
    let what = RequestKind::Acquire(vec![Demand {
        key: KEY,
        limit: 0,
        ask: TokenRequest::exactly(1),
        shadow: false,
    }]);
    assert_eq!(redirected(limits, what.clone(), false).asks[0].what, what);
}

#[test]
fn a_reset_by_an_older_sidecar_reaches_every_share() {
    let reset = |knows_shares| {
        redirected(|_| Vec::new(), RequestKind::Reset(vec![KEY]), knows_shares).asks.remove(0).what
    };
    assert_eq!(reset(false), RequestKind::Reset(vec![map().key(KEY, 0), map().key(KEY, 1), KEY]));
    assert_eq!(reset(true), RequestKind::Reset(vec![KEY]));
}

#[test]
fn a_rollback_goes_where_its_check_went() {
    let (former, current) = (ShareMap::new(&[0, 1, 2, 2]).unwrap().replicated(), map().replicated());
    let book = RuleBook::new(RulesVersion(1), Vec::new()).unwrap();
    let limit = Limit::new(Algorithm::SlidingLog, 5, Nanos::from_secs(60)).unwrap();
    let copy = limit.clone().with_region_copy(RegionCopy::new(0, 3, Consistency::Strict).unwrap());
    for (key, limit, scope, is_redirected) in [
        (former.key(KEY, 0), copy, Scope::Global, true),
        (KEY, limit.clone(), Scope::Global, true),
        (KEY, limit, Scope::Region, false),
    ] {
        let limit = limit.with_when_late(WhenLate::RollBack);
        let spec = LimitSpec { tenant: TenantId(1), version: book.version, since: Stamp::ZERO, limit };
        let mut redirector = Redirector::default();
        let mut send = |what, map| {
            let id = RequestId { session: 1, seq: 1 };
            let asks = vec![BatchedRequest { tag: 1, id, budget: None, trace: None, what }];
            let limits = vec![RequestedLimit { spec: spec.clone(), scope }];
            let mut batch = RequestBatch { limits, asks, settled: Vec::new() };
            redirector.redirect(&mut batch, &book, map, true);
            batch.asks.remove(0).what
        };
        let demand = Demand { key, limit: 0, ask: TokenRequest::exactly(1), shadow: false };
        let rollback = |key| RequestKind::Refund(vec![RefundItem { key, cost: 1, charged_at: Stamp(1) }]);

        let RequestKind::Acquire(charged) = send(RequestKind::Acquire(vec![demand]), &current) else {
            panic!("another kind of request")
        };

        assert_eq!(charged[0].key != key, is_redirected);
        assert_eq!(send(rollback(key), &current), rollback(charged[0].key));
        assert_eq!(send(rollback(key), &former), rollback(key), "after a return to the former regions");
    }
}
