//! Checks with options: shapers behind proxies, Envoy's costs (*hits*), reports and refunds.
//!
//! A proxy cannot wait for a shaper, so under `for_proxy(timeout)` the engine *holds* the answer until the request's turn.

use leasehold_limit::RetryAfter;

use super::*;
use crate::Hits;

const USER: &[(&str, &str)] = &[("user", "u")];
const POST_PAID_RULES: &str = "
domain: d
limits:
  - { name: tokens, per: [user], limit: 1000/day, post_paid: true }
  - { name: calls, per: [ip], limit: 10/day }
";

/// An Envoy request with one descriptor for each (attribute name, cost, meaning). The cost is that of the whole request
/// (`OfRequest`), the descriptor's own (`OfDescriptor`), or a refund (`Negative`).
async fn envoy(engine: &TestEngine, sent: &[(&str, u64, Hits)]) -> Answer {
    let descriptors =
        sent.iter().flat_map(|(name, cost, _)| request_with_cost(&[(name, "u")], *cost).descriptors);
    let request = Request { domain: "d", descriptors: descriptors.collect(), request_id: None };
    let hits: Vec<_> = sent.iter().map(|(.., hits)| *hits).collect();
    engine.check_with(&request, CheckOptions::default().with_hits(&hits)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_shaper_holds_answers_and_refuses_uncharged_what_cannot_wait() {
    // The shard's time stands still, so these arrive at once.
    let engine = engine("domain: d\nlimits: [{ name: a, algorithm: shaper, limit: 2/second, queue: 10 }]");
    let verdict_and_delay_ms = async |cost, timeout_ms| {
        let (started, options) =
            (Instant::now(), CheckOptions::default().for_proxy(Duration::from_millis(timeout_ms)));
        let answer = engine.check_with(&request_with_cost(USER, cost), options).await.unwrap();
        (answer.verdict, started.elapsed().as_millis())
    };
    assert_eq!(verdict_and_delay_ms(1, 20).await, (Verdict::Allowed, 0));
    for turn in 1..10 {
        assert_eq!(verdict_and_delay_ms(1, turn * 500).await, (Verdict::OverLimit, 0));
        assert_eq!(verdict_and_delay_ms(0, 6_000).await, (Verdict::Allowed, 0));
        assert_eq!(verdict_and_delay_ms(1, 6_000).await, (Verdict::Allowed, u128::from(turn) * 500));
    }
}

#[tokio::test(start_paused = true)]
async fn a_requests_own_hit_counts_once_and_explicit_costs_add() {
    let engine =
        engine("domain: d\nlimits: [{ name: a, per: [user], limit: 10/hour, on_unavailable: deny }]");
    let (own, explicit) = (("user", 1, Hits::OfRequest), ("user", 2, Hits::OfDescriptor));
    assert_eq!(remaining_per_rule(&envoy(&engine, &[own, own]).await), [Some(9), Some(9)]);
    assert_eq!(envoy(&engine, &[explicit, own, explicit, own]).await.verdict, Verdict::Allowed);
    assert_eq!(remaining_per_rule(&peek(&engine, USER).await), [Some(4)]);
}

#[tokio::test(start_paused = true)]
async fn usage_that_envoy_reports_is_recorded_as_debt() {
    let engine = engine(POST_PAID_RULES);
    let mut served = 0;
    for _ in 0..20 {
        if envoy(&engine, &[("user", 0, Hits::OfDescriptor)]).await.verdict == Verdict::Allowed {
            served += 1;
            envoy(&engine, &[("user", 300, Hits::OfDescriptor)]).await;
        }
    }
    assert_eq!(served, 4);
    assert_eq!(remaining_per_rule(&envoy(&engine, &[("user", 250, Hits::Negative)]).await), [Some(50)]);
}

#[tokio::test(start_paused = true)]
async fn a_limit_that_envoy_sends_is_post_paid_also_if_the_rule_is_unlimited() {
    for (limit, overrides) in
        [("unlimited", ""), ("5/day, per: [user]", "{ limit: r, values: [u], set: unlimited }")]
    {
        let rule = format!("{{ name: r, limit: {limit}, post_paid: true }}");
        let engine = engine(&format!("{{ domain: d, limits: [{rule}], overrides: [{overrides}] }}"));
        let is_allowed = async |cost| {
            let mut request = request_with_cost(USER, cost);
            request.descriptors[0].limit_override =
                Limit::new(Algorithm::FixedWindow(Window::Epoch), 1_000, Nanos::from_secs(86_400)).ok();
            let options = CheckOptions::default().with_hits(&[Hits::OfDescriptor]);
            engine.check_with(&request, options).await.unwrap().is_allowed()
        };
        for _ in 0..4 {
            assert!(is_allowed(0).await);
            is_allowed(300).await;
        }
        assert!(!is_allowed(0).await, "{limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_id_serves_a_check_a_report_and_a_refund_once_each() {
    let engine = engine(POST_PAID_RULES);
    let plain = CheckOptions::default();
    let (report, refund) = (plain.recording(Usage::Report, None), plain.recording(Usage::Refund, None));
    for (cost, options, left) in [(1, plain, 999), (300, report, 699), (100, refund, 799)] {
        let request =
            Request { request_id: Some(engine.request_id("d", "x")), ..request_with_cost(USER, cost) };
        for _ in 0..2 {
            assert_eq!(
                remaining_per_rule(&engine.check_with(&request, options).await.unwrap()),
                [Some(left)]
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn refunding_a_prepaid_rule_requires_the_right_to_reset() {
    let (engine, both) = (engine(POST_PAID_RULES), request_with_cost(&[("user", "u"), ("ip", "i")], 1));
    let refund = |only_rule| CheckOptions::default().recording(Usage::Refund, only_rule);
    assert!(matches!(engine.check_with(&both, refund(None)).await, Err(CheckError::Forbidden(_))));
    assert!(matches!(engine.check_with(&both, refund(Some("typo"))).await, Err(CheckError::Invalid { .. })));
    assert_eq!(
        remaining_per_rule(&engine.check_with(&both, refund(Some("tokens"))).await.unwrap()),
        [Some(1000)]
    );
    assert!(engine.check_with(&both, refund(None).may_reset(true)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn usage_is_recorded_although_another_rule_refuses_beforehand() {
    let engine = engine(&format!(
        "{POST_PAID_RULES}  - {{ name: keyed, when: {{ ip: u }}, per: [{{ attribute: key, absent: deny }}], limit: 1/day }}"
    ));
    let answer = envoy(&engine, &[("user", 300, Hits::OfDescriptor), ("ip", 1, Hits::OfRequest)]).await;
    assert_eq!(
        (answer.verdict, remaining_per_rule(&answer)),
        (Verdict::OverLimit, vec![Some(700), Some(10), None])
    );
}

#[tokio::test(start_paused = true)]
async fn a_ratelimit_file_counts_every_descriptor_and_refuses_when_all_quotas_do() {
    let engine = engine(
        "domain: d\ndescriptors:
  - { key: a, quota_mode: true, rate_limit: { unit: day, requests_per_unit: 1 } }
  - { key: b, quota_mode: true, rate_limit: { unit: day, requests_per_unit: 2 } }
  - { key: c, rate_limit: { unit: day, requests_per_unit: 10 } }",
    );
    for verdict in [Verdict::Allowed, Verdict::Allowed, Verdict::OverLimit] {
        let sent = ["a", "b", "c", "c"].map(|name| (name, 1, Hits::OfRequest));
        assert_eq!(envoy(&engine, &sent).await.verdict, verdict);
    }
    assert_eq!(remaining_per_rule(&peek(&engine, &[("c", "u")]).await), [Some(4)]);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_waits_only_for_the_first_of_several_quotas() {
    let rules = "domain: d\ndescriptors:
  - { key: day, quota_mode: true, rate_limit: { unit: day, requests_per_unit: 1 } }
  - { key: second, quota_mode: true, rate_limit: { unit: second, requests_per_unit: 1 } }
  - { key: ample, quota_mode: true, rate_limit: { unit: day, requests_per_unit: 9 } }
  - { key: plain, rate_limit: { unit: second, requests_per_unit: 1 } }";
    for (names, violated) in [(&["day", "second"][..], 2), (&["day", "ample", "plain"], 1)] {
        let engine = engine(rules);
        let sent: Vec<_> = names.iter().map(|&name| (name, 1, Hits::OfRequest)).collect();
        envoy(&engine, &sent).await;
        let refused = envoy(&engine, &sent).await;
        assert!(refused.retry_after().unwrap() <= RetryAfter::In(Nanos::from_secs(1)), "{names:?}");
        assert_eq!(refused.violated().count(), violated);
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_request_reports_only_a_lockout_that_has_begun() {
    let rules = "domain: d\nlimits:
  - { name: login, per: [user], limit: 1/min, algorithm: sliding_log, block_for: 15m }
  - { name: client, per: [ip], limit: blocked }";
    let engine = engine(rules);
    let wait_under_login = async |attributes| {
        let answer = engine.check(&request_with_cost(attributes, 1), None).await.unwrap();
        answer.matched().next().unwrap().retry_after()
    };
    let (blocked, minutes) =
        (&[("user", "u"), ("ip", "i")][..], |n: u64| Some(RetryAfter::In(Nanos::from_secs(60 * n))));
    assert_eq!(wait_under_login(USER).await, None);
    assert_eq!(wait_under_login(blocked).await, minutes(1));
    assert_eq!(wait_under_login(USER).await, minutes(15));
    assert_eq!(wait_under_login(blocked).await, minutes(15));
    // The lockout goes on although the limit has room.
    engine.host().set_rules(&rules.replace("1/min", "9/min"));
    assert_eq!(wait_under_login(blocked).await, minutes(15));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_would_exceed_the_held_answers_is_refused() {
    let engine = engine("domain: d\nlimits: [{ name: a, algorithm: shaper, limit: 2/second, queue: 10 }]");
    let options = CheckOptions::default().for_proxy(Duration::from_secs(6)).holding_at_most(1);
    let verdict = async || engine.check_with(&request_with_cost(USER, 1), options).await.unwrap().verdict;
    assert_eq!(
        tokio::join!(verdict(), verdict(), verdict()),
        (Verdict::Allowed, Verdict::Allowed, Verdict::OverLimit)
    );
    assert_eq!(verdict().await, Verdict::Allowed);
}

#[tokio::test(start_paused = true)]
async fn one_keys_flood_leaves_room_to_hold_the_answers_of_others() {
    let rules =
        "domain: d\nlimits: [{ name: a, per: [user], algorithm: shaper, limit: 2/second, queue: 10 }]";
    let (engine, options) = (engine(rules), CheckOptions::default().for_proxy(Duration::from_secs(6)));
    let is_allowed = async |user| {
        let request = request_with_cost(user, 1);
        engine.check_with(&request, options.holding_at_most(4)).await.unwrap().is_allowed()
    };
    let (flood, other) = (|| is_allowed(&[("user", "flood")]), || is_allowed(&[("user", "other")]));
    let verdicts = tokio::join!(biased; flood(), flood(), flood(), flood(), flood(), other(), other());
    assert_eq!(verdicts, (true, true, true, true, false, true, true));
}

#[tokio::test(start_paused = true)]
async fn a_refund_does_not_exempt_the_other_descriptors_from_concurrency_rules() {
    let engine = engine(&format!("{POST_PAID_RULES}  - {{ name: slots, per: [team], concurrency: 1 }}"));
    let reserved = engine.reserve(&request_with_cost(&[("team", "u")], 1), CheckOptions::default()).await;
    assert!(reserved.unwrap().reservation.is_some());
    let refund = ("user", 1, Hits::Negative);
    assert!(!envoy(&engine, &[refund, ("team", 1, Hits::OfRequest)]).await.is_allowed());
    assert!(envoy(&engine, &[refund, ("team", 1, Hits::Negative)]).await.is_allowed());
}

#[tokio::test(start_paused = true)]
async fn counters_in_this_process_decide_for_as_long_as_the_caller_waits() {
    let engine = engine(TEN_A_DAY_PER_USER);
    for (waited, is_degraded) in [(15, false), (20, true)] {
        let request_id = Some(engine.request_id("d", &waited.to_string()));
        let request = Request { request_id, ..request_with_cost(USER, 1) };
        let options = CheckOptions::within(Some(Duration::from_millis(20)))
            .after_waiting(Duration::from_millis(waited));
        assert_eq!(engine.check_with(&request, options).await.unwrap().degraded, is_degraded);
    }
}
