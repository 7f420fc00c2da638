//! The mapping between Envoy's messages and ours, one case per line.

use std::sync::Arc;

use leasehold_limit::RetryAfter;
use leasehold_limit::check::{Outcome, RuleAnswer};
use leasehold_limit::rules::{OnUnavailable, Rule};
use leasehold_model::Nanos;
use proptest::prelude::*;
use prost::Message;

use super::*;
use crate::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use crate::proto::envoy::service::ratelimit::v3::rate_limit_response::DescriptorStatus;
use crate::proto::envoy::service::ratelimit::v3::rate_limit_response::rate_limit::Unit;
use crate::testing::{allowed_with_remaining, answer, denied, fixed_window, rule, rule_answer};

fn message(descriptors: Vec<RateLimitDescriptor>) -> RateLimitRequest {
    RateLimitRequest { domain: "api".into(), descriptors, hits_addend: 0 }
}

fn ip_descriptor() -> RateLimitDescriptor {
    let entries = vec![Entry { key: "ip".into(), value: "10.0.0.1".into() }];
    RateLimitDescriptor { entries, ..RateLimitDescriptor::default() }
}

fn overriding(requests_per_unit: u32, unit: i32, unit_multiplier: Option<u32>) -> RateLimitDescriptor {
    let limit = Some(RateLimitOverride { requests_per_unit, unit, unit_multiplier });
    RateLimitDescriptor { limit, ..ip_descriptor() }
}

fn check_refused(descriptor: RateLimitDescriptor, field: &str, fix: &str) {
    let message = message(vec![ip_descriptor(), descriptor]);
    let error = request(&message).expect_err("it should be refused");
    assert_eq!(error.field(), field);
    assert!(error.to_string().contains(fix), "{error} lacks {fix:?}");
}

fn check_cost(of_request: u32, of_descriptor: Option<u64>, expected: u64) {
    let descriptor = RateLimitDescriptor { hits_addend: of_descriptor, ..ip_descriptor() };
    let message = RateLimitRequest { hits_addend: of_request, ..message(vec![descriptor]) };
    assert_eq!(request(&message).unwrap().descriptors[0].cost, expected);
}

fn check_override(sent: (u32, i32, Option<u32>), expected: Limit) {
    let message = message(vec![overriding(sent.0, sent.1, sent.2)]);
    assert_eq!(request(&message).unwrap().descriptors[0].limit_override, Some(expected));
}

fn check_unit(period: Nanos, unit: Unit, count: u32) {
    assert_eq!(unit_of(period), UnitCount { unit, count }, "for {period}");
}

fn status(matched: Vec<RuleAnswer>) -> DescriptorStatus {
    RateLimitResponse::from(&answer(vec![matched])).statuses.remove(0)
}

/// Code, name of the binding (most restrictive) rule, remaining, whole seconds until reset.
/// In the fixtures, a counter is full again in 42 s. An empty one gets its next token in 6 s if it allowed
/// the request, and in 3 s if it denied it.
fn check_status(matched: Vec<RuleAnswer>, expected: (Code, Option<&str>, u32, Option<i64>)) {
    let status = status(matched);
    let name = status.current_limit.as_ref().map(|limit| limit.name.as_str());
    let reset = status.duration_until_reset.map(|reset| reset.seconds);
    assert_eq!((status.code(), name, status.limit_remaining, reset), expected);
}

#[test]
fn entries_are_attributes_in_order() {
    let message = message(vec![ip_descriptor(), ip_descriptor()]);
    let request = request(&message).unwrap();
    assert_eq!((request.domain, request.descriptors.len()), ("api", 2));
    assert_eq!(request.descriptors[1].attributes, [Attribute { name: "ip", value: b"10.0.0.1" }]);
    assert_eq!(request.request_id, None);
}

#[test]
fn a_descriptors_own_hits_count_even_when_zero() {
    check_cost(0, None, 1);
    check_cost(5, None, 5);
    check_cost(5, Some(0), 0);
    check_cost(5, Some(u64::MAX), u64::MAX);
}

#[test]
fn an_override_is_a_fixed_window_of_its_unit() {
    check_override((5, 2, None), fixed_window(5, Nanos::from_secs(60)));
    check_override((5, 1, Some(90)), fixed_window(5, Nanos::from_secs(90)));
    check_override((0, 6, None), fixed_window(0, Nanos::from_secs(31_536_000)));
    check_override((1, 6, Some(u32::MAX)), fixed_window(1, Nanos::MAX));
}

#[test]
fn a_field_at_fault_is_named_with_its_fix() {
    assert_eq!(request(&message(Vec::new())), Err(RlsRequestError::NoDescriptors));
    check_refused(RateLimitDescriptor::default(), "descriptors[1].entries", "at least one entry");
    for unit in [0, 8, -1, i32::MAX] {
        check_refused(overriding(5, unit, None), "descriptors[1].limit.unit", "use SECOND (1) to YEAR (6)");
    }
    check_refused(overriding(5, 1, Some(0)), "descriptors[1].limit.unit_multiplier", "at least 1");
    let negative = RateLimitDescriptor { is_negative_hits: true, ..ip_descriptor() };
    check_refused(negative, "descriptors[1].is_negative_hits", "is_negative_hits unset");
}

#[test]
fn a_period_uses_the_largest_unit_that_divides_it() {
    check_unit(Nanos::from_secs(1), Unit::Second, 1);
    check_unit(Nanos::from_secs(90), Unit::Second, 90);
    check_unit(Nanos::from_secs(120), Unit::Minute, 2);
    check_unit(Nanos::from_secs(3_600), Unit::Hour, 1);
    check_unit(Nanos::from_secs(86_400 * 7), Unit::Week, 1);
    check_unit(Nanos::from_secs(86_400 * 30), Unit::Month, 1);
    check_unit(Nanos::from_secs(86_400 * 365), Unit::Year, 1);
    check_unit(Nanos::from_secs(86_400 * 60), Unit::Month, 2);
    check_unit(Nanos::from_secs(86_400 * 3), Unit::Day, 3);
}

#[test]
fn a_period_that_is_no_whole_number_of_units_is_unknown() {
    for period in [Nanos::ZERO, Nanos(1), Nanos::from_millis(1_500), Nanos::MAX] {
        check_unit(period, Unit::Unknown, 1);
    }
    check_unit(Nanos::from_secs(4_294_967_295), Unit::Second, u32::MAX);
    check_unit(Nanos::from_secs(4_294_967_297), Unit::Unknown, 1);
}

#[test]
fn a_descriptor_that_nothing_matches_is_ok_without_a_limit() {
    check_status(Vec::new(), (Code::Ok, None, 0, None));
}

#[test]
fn the_limit_with_the_least_left_binds() {
    let matched = vec![
        rule_answer(rule("a"), allowed_with_remaining(5)),
        rule_answer(rule("b"), allowed_with_remaining(2)),
        rule_answer(rule("c"), allowed_with_remaining(2)),
    ];
    check_status(matched, (Code::Ok, Some("b"), 2, Some(42)));
}

#[test]
fn a_limit_with_nothing_left_resets_when_it_has_a_unit_again() {
    check_status(vec![rule_answer(rule("a"), allowed_with_remaining(0))], (Code::Ok, Some("a"), 0, Some(6)));
}

#[test]
fn a_violated_limit_binds_and_of_several_the_slowest() {
    let secs = |secs| denied(RetryAfter::In(Nanos::from_secs(secs)));
    let matched = vec![
        rule_answer(rule("a"), allowed_with_remaining(0)),
        rule_answer(rule("b"), secs(3)),
        rule_answer(rule("c"), secs(9)),
    ];
    check_status(matched, (Code::OverLimit, Some("c"), 0, Some(9)));
    let matched = vec![rule_answer(rule("a"), secs(9)), rule_answer(rule("b"), denied(RetryAfter::Never))];
    check_status(matched, (Code::OverLimit, Some("b"), 0, Some(3)));
}

#[test]
fn a_shadow_rule_is_never_shown() {
    let shadow = Rule { shadow: true, ..rule("shadow") };
    check_status(vec![rule_answer(shadow, denied(RetryAfter::Never))], (Code::Ok, None, 0, None));
}

#[test]
fn an_unavailable_counter_follows_its_failure_mode() {
    let deny = Rule { on_unavailable: OnUnavailable::Deny, ..rule("deny") };
    check_status(vec![rule_answer(rule("allow"), Outcome::Unavailable)], (Code::Ok, None, 0, None));
    check_status(vec![rule_answer(deny.clone(), Outcome::Unavailable)], (Code::OverLimit, None, 0, None));
    // A request without an attribute that the rule requires is refused too.
    check_status(vec![rule_answer(rule("a"), Outcome::Unidentified)], (Code::OverLimit, None, 0, None));
    let response = RateLimitResponse::from(&answer(vec![vec![rule_answer(deny, Outcome::Unavailable)]]));
    assert_eq!(response.overall_code(), Code::OverLimit);
    assert_eq!(response.response_headers_to_add[0].key, DEGRADED_HEADER);
}

#[test]
fn a_denied_request_keeps_each_descriptors_own_code() {
    let over = rule_answer(rule("over"), denied(RetryAfter::In(Nanos(1))));
    let response = RateLimitResponse::from(&answer(vec![
        vec![rule_answer(rule("fits"), allowed_with_remaining(3))],
        vec![over],
        vec![],
    ]));
    let codes: Vec<_> = response.statuses.iter().map(DescriptorStatus::code).collect();
    assert_eq!(response.overall_code(), Code::OverLimit);
    assert_eq!(codes, [Code::Ok, Code::OverLimit, Code::Ok]);
    let headers: Vec<_> =
        response.response_headers_to_add.iter().map(|one| (&*one.key, &*one.value)).collect();
    assert_eq!(headers, [("retry-after", "1")]);
}

#[test]
fn what_remains_of_a_burst_never_exceeds_the_limit_shown() {
    let limit = Limit::new(Algorithm::TokenBucket { burst: 10 }, 2, Nanos::from_secs(1)).unwrap();
    let status =
        status(vec![rule_answer(Rule { limit: Arc::new(limit), ..rule("a") }, allowed_with_remaining(9))]);
    let shown = status.current_limit.unwrap();
    assert_eq!((status.limit_remaining, shown.requests_per_unit), (9, 10));
    assert_eq!((shown.unit(), shown.unit_multiplier), (Unit::Second, Some(5)));
}

#[test]
fn a_limit_that_was_not_asked_shows_no_numbers() {
    let unseen = Outcome::Decided(leasehold_limit::Decision::NOT_EVALUATED);
    check_status(vec![rule_answer(rule("a"), unseen)], (Code::Ok, None, 0, None));
}

#[test]
fn numbers_past_32_bits_saturate() {
    let wide = Rule { limit: Arc::new(fixed_window(u64::MAX, Nanos::from_secs(90))), ..rule("wide") };
    let status = status(vec![rule_answer(wide, allowed_with_remaining(u64::MAX - 1))]);
    let limit = status.current_limit.unwrap();
    assert_eq!((status.limit_remaining, limit.requests_per_unit), (u32::MAX, u32::MAX));
    assert_eq!((limit.unit(), limit.unit_multiplier), (Unit::Second, Some(90)));
}

#[test]
fn field_numbers_are_envoys() {
    // domain = 1; descriptors = 2 {entries = 1 {key = 1, value = 2}, hits_addend = 3 {value = 1}}; hits_addend = 3.
    let bytes = b"\x0a\x01d\x12\x0c\x0a\x06\x0a\x01k\x12\x01v\x1a\x02\x08\x04\x18\x05";
    let message = RateLimitRequest::decode(&bytes[..]).unwrap();
    assert_eq!((message.domain.as_str(), message.hits_addend), ("d", 5));
    assert_eq!(message.descriptors[0].hits_addend, Some(4));
    assert_eq!(message.descriptors[0].entries[0], Entry { key: "k".into(), value: "v".into() });
    assert_eq!(message.encode_to_vec(), bytes);
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(message) = RateLimitRequest::decode(bytes.as_slice()) {
            let _ = request(&message);
        }
    }

    #[test]
    fn arbitrary_numbers_never_panic(n: u32, unit: i32, small in -1..9, times: Option<u32>, hits: Option<u64>) {
        for unit in [unit, small] {
            let descriptor = RateLimitDescriptor { hits_addend: hits, ..overriding(n, unit, times) };
            let _ = request(&message(vec![descriptor]));
        }
    }
}

#[test]
fn an_unavailable_limit_of_a_ratelimit_file_fails_the_call_unless_it_is_in_shadow_mode() {
    for shadow in [false, true] {
        let file = format!(
            "{{ domain: api, descriptors: [{{ key: ip, shadow_mode: {shadow}, rate_limit: {{ unit: day, requests_per_unit: 1 }} }}] }}"
        );
        let secret = leasehold_limit::KeySecret::new([1; 16]);
        let domain = leasehold_limit::rules::parse("api.yaml", &file, &secret).unwrap();
        let unavailable = rule_answer(Rule::clone(&domain.rules[0]), Outcome::Unavailable);
        let response = ResponseOptions::default()
            .response(&message(vec![ip_descriptor()]), &answer(vec![vec![unavailable]]));
        assert_eq!(response.map(|response| response.overall_code()), shadow.then_some(Code::Ok));
    }
}

#[test]
fn a_status_that_envoy_may_show_in_a_refusal_resets_by_the_retry_time() {
    let Outcome::Decided(empty) = denied(RetryAfter::In(Nanos::from_secs(7))) else { panic!("undecided") };
    let too_costly = Outcome::Decided(leasehold_limit::Decision { remaining: 4, ..empty });
    let outcomes = [allowed_with_remaining(4), too_costly, allowed_with_remaining(5)];

    let response =
        RateLimitResponse::from(&answer(outcomes.map(|one| vec![rule_answer(rule("a"), one)]).into()));

    let resets: Vec<_> =
        response.statuses.iter().map(|one| one.duration_until_reset.unwrap().seconds).collect();
    assert_eq!(resets, [7, 7, 42]);
}
