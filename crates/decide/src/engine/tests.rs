//! From a request to its answer, without a network.

mod cancellation;
mod failing;
mod local;
mod options;
mod outage;
mod reserve;
mod room;
mod steps;
mod support;

use leasehold_limit::check::{Attribute, Outcome, Verdict};
use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::{Nanos, ShardId};

use super::*;
use support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_hundred_concurrent_checks_on_a_limit_of_ten_admit_exactly_ten() {
    let engine = Arc::new(engine(TEN_A_DAY_PER_USER));
    let checks: Vec<_> = (0..100)
        .map(|_| {
            let engine = Arc::clone(&engine);
            tokio::spawn(async move { check(&engine, &[("user", "u")]).await.verdict == Verdict::Allowed })
        })
        .collect();
    let mut admitted = 0;
    for check in checks {
        admitted += u32::from(check.await.expect("no panic"));
    }
    assert_eq!(admitted, 10);
    assert_eq!(engine.host().counts_allowed_over_limit_unavailable(), [10, 90, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_retried_id_is_charged_once_and_answered_the_same() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let id = engine.request_id("d", "order 17");
    let request = Request { request_id: Some(id), ..request_with_cost(&[("user", "u")], 4) };
    let first = engine.check(&request, None).await.expect("decided");
    let again = engine.check(&request, None).await.expect("decided");
    assert_eq!(first.verdict, Verdict::Allowed);
    assert_eq!(remaining_per_rule(&first), [Some(6)]);
    assert_eq!(remaining_per_rule(&again), [Some(6)]);
    assert_eq!(remaining_per_rule(&peek(&engine, &[("user", "u")]).await), [Some(6)]);
}

#[tokio::test(start_paused = true)]
async fn an_id_stands_for_one_request_only() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let id = Some(RequestId { session: 1, seq: 1 });
    engine
        .check(&Request { request_id: id, ..request_with_cost(&[("user", "u")], 1) }, None)
        .await
        .expect("decided");
    let other = Request { request_id: id, ..request_with_cost(&[("user", "other")], 1) };
    assert_eq!(engine.check(&other, None).await.expect_err("reused"), CheckError::RequestIdReused);
}

#[tokio::test(start_paused = true)]
async fn regions_count_apart_what_is_scoped_to_them_and_together_what_is_not() {
    const RULES: &str = "domain: d\nlimits:\n  - { name: regional, per: [user], limit: 10/min, scope: region }\n  - { name: all, \
                         per: [user], limit: 100/min }\n";
    let engine = engine(RULES);
    let enter = |name: &str| {
        let (shard_count, home_shards) = (4, [ShardId(2)]);
        *engine.host().region.lock() = Region::new(name, shard_count, home_shards);
        engine.host().set_rules(RULES);
    };
    for (region, expected) in [("eu", [9, 99]), ("us", [9, 98]), ("eu", [8, 97]), ("", [9, 96])] {
        enter(region);
        let answer = check(&engine, &[("user", "u")]).await;
        assert_eq!(remaining_per_rule(&answer), expected.map(Some), "{region}");
    }
    enter("eu");
    let target = ResetTarget {
        domain: "d",
        rule: Some("regional"),
        attributes: &[Attribute { name: "user", value: b"u" }],
    };
    assert_eq!(engine.reset(target).await, Ok(1));
    assert_eq!(remaining_per_rule(&peek(&engine, &[("user", "u")]).await), [Some(10), Some(96)]);
    enter("us");
    assert_eq!(remaining_per_rule(&peek(&engine, &[("user", "u")]).await), [Some(9), Some(96)]);
}

#[test]
fn ids_of_two_domains_are_two_ids() {
    let engine = engine(TEN_A_DAY_PER_USER);
    assert_ne!(engine.request_id("a", "1"), engine.request_id("b", "1"));
    assert_ne!(engine.request_id("a", "1"), engine.request_id("a", "2"));
    assert_eq!(engine.request_id("a", "1"), engine.request_id("a", "1"));
}

#[tokio::test(start_paused = true)]
async fn a_full_reply_cache_refuses_new_ids_and_disables_no_limit() {
    let engine = engine_with_key_and_reply_bounds(10, 1, TEN_A_DAY_PER_USER);
    for seq in 1..5 {
        let id = RequestId { session: 1, seq };
        let request = Request { request_id: Some(id), ..request_with_cost(&[("user", "u")], 1) };
        let answered = engine.check(&request, None).await;
        assert_eq!(matches!(answered, Err(CheckError::Overloaded { .. })), seq > 1, "{answered:?}");
    }
    assert_eq!(remaining_per_rule(&check(&engine, &[("user", "u")]).await), [Some(8)]);
}

/// Asks under one id, changes the rules, and asks again.
async fn retry_across_rule_change(rules: [&str; 2]) -> [(Verdict, Vec<bool>, bool); 2] {
    let engine = engine(rules[0]);
    let request = Request { request_id: Some(RequestId { session: 1, seq: 1 }), ..request_with_cost(&[], 2) };
    let first = engine.check(&request, None).await.expect("decided");
    engine.host().set_rules(rules[1]);
    let again = engine.check(&request, None).await.expect("the same request");
    [first, again].map(|answer| {
        let violated = answer.matched().map(leasehold_limit::check::RuleAnswer::violated).collect();
        (answer.verdict, violated, answer.degraded)
    })
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_answered_as_it_was_charged_whatever_has_become_of_shadow() {
    let rules = |shadow| {
        format!(
            "domain: d\nlimits:\n  - {{ name: a, limit: 1/day, shadow: {shadow} }}\n  - {{ name: b, limit: 9/day }}\n"
        )
    };
    let (shadow, enforced) = (rules(true), rules(false));
    let [first, again] = retry_across_rule_change([&shadow, &enforced]).await;
    assert_eq!((&first, &again), (&(Verdict::Allowed, vec![false, false], false), &first));
    let [first, again] = retry_across_rule_change([&enforced, &shadow]).await;
    assert_eq!((&first, &again), (&(Verdict::OverLimit, vec![true, false], false), &first));
}

#[tokio::test(start_paused = true)]
async fn an_unidentified_request_is_refused_and_nothing_is_charged() {
    let engine = engine(
        "
domain: d
limits:
  - { name: everybody, limit: 10/day }
  - { name: users, per: [{ attribute: user, absent: deny }], limit: 10/day }
",
    );
    let answer = check(&engine, &[]).await;
    assert_eq!(answer.verdict, Verdict::OverLimit);
    assert_eq!(remaining_per_rule(&answer), [Some(10), None]);
    assert_eq!(answer.descriptors[0].matched[1].outcome, Outcome::Unidentified);
    assert_eq!(remaining_per_rule(&peek(&engine, &[("user", "u")]).await), [Some(10), Some(10)]);
}

#[tokio::test(start_paused = true)]
async fn a_shadow_limit_refuses_nothing() {
    let engine = engine(
        "
domain: d
limits:
  - { name: one, limit: 1/day, shadow: true }
  - { name: two, limit: 2/day }
",
    );
    assert_eq!(check(&engine, &[]).await.verdict, Verdict::Allowed);
    assert_eq!(check(&engine, &[]).await.verdict, Verdict::Allowed);
    assert_eq!(check(&engine, &[]).await.verdict, Verdict::OverLimit);
    let answer = peek(&engine, &[]).await;
    assert!(answer.descriptors[0].matched[0].refused() && !answer.descriptors[0].matched[0].violated());
}

#[tokio::test(start_paused = true)]
async fn a_limit_in_the_request_replaces_the_rules_and_has_its_own_counter() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let limit =
        Limit::new(Algorithm::FixedWindow(Window::Epoch), 2, Nanos::from_secs(86_400)).expect("valid");
    let mut overridden = request_with_cost(&[("user", "u")], 1);
    overridden.descriptors[0].limit_override = Some(limit);
    let mut verdicts = Vec::new();
    for _ in 0..3 {
        verdicts.push(engine.check(&overridden, None).await.expect("decided").verdict);
    }
    assert_eq!(verdicts, [Verdict::Allowed, Verdict::Allowed, Verdict::OverLimit]);
    assert_eq!(remaining_per_rule(&peek(&engine, &[("user", "u")]).await), [Some(10)]);
    let elsewhere = Request { domain: "no rules here", ..overridden };
    assert_eq!(engine.check(&elsewhere, None).await.expect("decided").matched().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_shadow_rule_does_not_take_the_limit_in_the_request_from_the_enforced_ones() {
    for enforced in ["limit: 10/day", "limit: 10/hour, post_paid: true"] {
        let engine = engine(&format!(
            "{{ domain: d, limits: [{{ name: r, per: [user], {enforced} }},
            {{ name: trial, per: [user], limit: 1000/day, post_paid: true, shadow: true }}] }}"
        ));
        let mut request = request_with_cost(&[("user", "u")], 1);
        request.descriptors[0].limit_override =
            Limit::new(Algorithm::FixedWindow(Window::Epoch), 2, Nanos::from_secs(86_400)).ok();
        for expected in [Verdict::Allowed, Verdict::Allowed, Verdict::OverLimit] {
            let answer = engine.check(&request, None).await.expect("decided");
            assert_eq!((answer.verdict, answer.matched().count()), (expected, 2), "{enforced}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_in_the_request_does_not_lift_the_block_of_an_override() {
    // With that many rules, equal ones share their limit in the index.
    let many: Vec<_> = (0..9).map(|n| format!(", {{ name: o{n}, per: [user], limit: blocked }}")).collect();
    for (rule, others) in [
        ("limit: 10/day", ""),
        ("limit: blocked", ""),
        ("limit: blocked", &many.concat()),
        ("limit: 10/day", ", { name: p, limit: 9/day, post_paid: true }"),
    ] {
        let engine = engine(&format!(
            "{{ domain: d, limits: [{{ name: r, per: [user], {rule} }}{others}], overrides: [{{ limit: r, values: [bad], set: blocked }}] }}"
        ));
        for (user, verdict) in [("good", Verdict::Allowed), ("bad", Verdict::OverLimit)] {
            let attributes = [("user", user)];
            let mut request = request_with_cost(&attributes, 1);
            request.descriptors[0].limit_override =
                Limit::new(Algorithm::FixedWindow(Window::Epoch), 2, Nanos::from_secs(86_400)).ok();
            assert_eq!(
                engine.check(&request, None).await.expect("decided").verdict,
                verdict,
                "{rule}{others}: {user}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_in_the_request_counts_values_in_their_normal_form() {
    let engine =
        engine("{ domain: d, normalize: { ip: ip }, limits: [{ name: r, per: [ip], limit: 10/day }] }");
    let mut left = Vec::new();
    for attributes in [[("ip", "2001:db8::1"), ("path", "/a")], [("ip", "2001:db8::2"), ("path", "//a")]] {
        let mut request = request_with_cost(&attributes, 1);
        request.descriptors[0].limit_override =
            Limit::new(Algorithm::SlidingLog, 5, Nanos::from_secs(60)).ok();
        left.extend(remaining_per_rule(&engine.check(&request, None).await.expect("decided")));
    }
    assert_eq!(left, [Some(4), Some(3)]);
}

#[tokio::test(start_paused = true)]
async fn the_headers_of_many_rules_fit_a_proxys_buffer_and_name_the_one_that_refused() {
    let rules: String =
        (0..200).map(|index| format!("{{ name: r{index:060}, limit: 1000000/day }}, ")).collect();
    let engine = engine(&format!("{{ domain: d, limits: [{rules}{{ name: last, limit: 1/day }}] }}"));
    check(&engine, &[("user", "a")]).await;
    let mut headers = http::HeaderMap::new();
    crate::headers::append(&check(&engine, &[("user", "a")]).await, &mut headers);
    assert!(headers.values().map(http::HeaderValue::len).sum::<usize>() < 3_500);
    assert!(headers["ratelimit"].to_str().unwrap().starts_with("\"last\";r=0"), "{headers:?}");
}

#[tokio::test(start_paused = true)]
async fn a_usage_query_lists_more_counters_than_a_request_can_match() {
    let rule =
        |index| format!("{{ name: r{index}, when: {{ path: /{index} }}, per: [user], limit: 9/day }}, ");
    let engine = engine(&format!("{{ domain: d, limits: [{}] }}", (0..600).map(rule).collect::<String>()));
    check(&engine, &[("user", "a"), ("path", "/599")]).await;
    let usage = engine.usage(&request_with_cost(&[("user", "a")], 0), CheckOptions::default()).await.unwrap();
    assert_eq!(usage.iter().map(|one| one.used).collect::<Vec<_>>(), [[0; 599].as_slice(), &[1]].concat());
}

#[tokio::test(start_paused = true)]
async fn limits_in_requests_share_a_counter_by_period_and_not_by_size() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let mut left = Vec::new();
    for (n, hours) in [(10, 24), (1000, 48), (20, 24)] {
        let period = Nanos::from_secs(hours * 3_600);
        let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), n, period).expect("valid");
        let mut overridden = request_with_cost(&[("user", "u")], 1);
        overridden.descriptors[0].limit_override = Some(limit);
        left.extend(remaining_per_rule(&engine.check(&overridden, None).await.expect("decided")));
    }
    assert_eq!(left, [Some(9), Some(999), Some(18)]);
}

#[tokio::test(start_paused = true)]
async fn a_peek_takes_nothing_and_is_no_decision() {
    let engine = engine(TEN_A_DAY_PER_USER);
    for _ in 0..20 {
        assert_eq!(peek(&engine, &[("user", "u")]).await.verdict, Verdict::Allowed);
    }
    assert_eq!(engine.host().counts_allowed_over_limit_unavailable(), [0, 0, 0]);
    assert_eq!(engine.authority().keys(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_domain_without_rules_lets_everything_pass() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let answer =
        engine.check(&Request { domain: "other", ..request_with_cost(&[], 1) }, None).await.expect("decided");
    assert_eq!((answer.verdict, answer.matched().count()), (Verdict::Allowed, 0));
}

#[tokio::test(start_paused = true)]
async fn a_request_for_too_many_counters_is_invalid() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let one = request_with_cost(&[("user", "u")], 1);
    let many = Request { descriptors: vec![one.descriptors[0].clone(); 257], ..one };
    let error = engine.check(&many, None).await.expect_err("too many").to_string();
    assert_eq!(error, "descriptors: at most 256 counters are taken, 257 were sent");
}

#[tokio::test(start_paused = true)]
async fn a_reset_makes_the_named_counters_fresh() {
    let engine = engine(&ten_a_day_overall_and_per_user("allow"));
    check(&engine, &[("user", "u")]).await;
    let attributes = [Attribute { name: "user", value: b"u" }];
    let target = ResetTarget { domain: "d", attributes: &attributes, rule: Some("users") };
    assert_eq!(engine.reset(target).await, Ok(1));
    assert_eq!(engine.reset(target).await, Ok(0));
    assert_eq!(remaining_per_rule(&peek(&engine, &[("user", "u")]).await), [Some(9), Some(10)]);
    let error = engine.reset(ResetTarget { rule: Some("nobody"), ..target }).await.expect_err("no such rule");
    assert_eq!(error.to_string(), "rule: the domain has no rule of this name");
    assert!(engine.reset(ResetTarget { domain: "other", ..target }).await.is_err());
}
