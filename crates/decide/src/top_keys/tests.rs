//! Sampling and reporting of hot keys.

use std::sync::Arc;

use leasehold_limit::KeySecret;
use leasehold_limit::TokenRequest;
use leasehold_limit::check::{Attribute, DescriptorAnswer, Outcome, Source, Verdict};
use leasehold_limit::rules::parse;
use leasehold_model::{RulesVersion, Stamp};

use super::*;

const RULES: &str = "
domain: d
limits:
  - { name: users, per: [user, zone], limit: 2/day }
  - { name: all, limit: 1000/day }
";
const CAPTURING_RULES: &str = "
domain: d
normalize: { user: lowercase }
limits:
  - { name: teams, when: { user: { regex: '@(?<team>.+)' } }, per: [team, user], limit: 2/day }
";

fn at(seconds: u64) -> BootTime {
    BootTime(Nanos::from_secs(seconds).0)
}

fn without_attribute_values() -> TopKeys {
    TopKeys::new(false)
}

/// Records `times` requests of a user, which every rule answers with `allowed`.
fn record(top: &TopKeys, now: BootTime, user: &str, times: u32, allowed: bool) {
    record_under(RULES, top, now, user, times, allowed);
}

fn record_under(rules: &str, top: &TopKeys, now: BootTime, user: &str, times: u32, allowed: bool) {
    let domain = parse("rules", rules, &KeySecret::new([7; 16])).expect("valid rules");
    let attributes =
        vec![Attribute { name: "user", value: user.as_bytes() }, Attribute { name: "zone", value: b"eu" }];
    let descriptors = vec![Descriptor { attributes, cost: 1, limit_override: None }];
    let request = Request { domain: "d", descriptors, request_id: None };
    let matched = domain.rules.into_iter().map(|rule| {
        let limit = Arc::clone(&rule.limit);
        let ask = TokenRequest::exactly(if allowed { 1 } else { limit.cap() + 1 });
        let outcome = Outcome::Decided(limit.decide(&limit.fresh(), Stamp::ZERO, ask));
        RuleAnswer { rule, limit, outcome, source: Source::Owner }
    });
    let answer = Answer {
        verdict: if allowed { Verdict::Allowed } else { Verdict::OverLimit },
        descriptors: vec![DescriptorAnswer { matched: matched.collect() }],
        degraded: false,
        rules_version: RulesVersion(1),
    };
    for _ in 0..times {
        top.record(now, None, &request, &answer);
    }
}

/// The rule, sampled requests and denials of each reported key.
fn reported(top: &TopKeys, now: BootTime) -> Vec<(String, u64, u64)> {
    let one_in = u64::from(SAMPLED_ONE_IN);
    let (keys, _) = top.read(now, None, 10);
    keys.iter().map(|key| (key.rule.to_string(), key.requests / one_in, key.refused / one_in)).collect()
}

fn row(rule: &str, requests: u64, refused: u64) -> (String, u64, u64) {
    (rule.to_owned(), requests, refused)
}

#[test]
fn keys_are_reported_per_rule_with_the_most_requested_first() {
    let top = without_attribute_values();
    record(&top, at(1), "ann", 3, true);
    record(&top, at(2), "bob", 1, false);
    assert_eq!(reported(&top, at(2)), [row("all", 4, 1), row("users", 3, 0), row("users", 1, 1)]);
    let (keys, window) = top.read(at(9), Some("d"), 1);
    assert_eq!((keys.len(), window), (1, Nanos::from_secs(8)));
    let one_in = u64::from(SAMPLED_ONE_IN);
    let HeavyKey {
        rule_requests: requests_of_all_keys,
        error: overcount_max,
        unlisted_max: untracked_key_requests_max,
        ..
    } = keys[0];
    assert_eq!((requests_of_all_keys, overcount_max, untracked_key_requests_max), (4 * one_in, 0, 0));
    assert_eq!(top.read(at(9), Some("e"), 10).0, []);
}

#[test]
fn a_key_is_the_counters_own() {
    let top = without_attribute_values();
    record(&top, at(1), "ann", 1, true);
    let values = [Some(&b"ann"[..]), Some(b"eu")];
    let expected = leasehold_limit::rule_key(&KeySecret::new([7; 16]), "d", "users", values.into_iter());
    assert!(top.read(at(1), None, 10).0.iter().any(|key| key.key == expected));
}

#[test]
fn attribute_values_are_reported_only_if_stored() {
    for stores_values in [false, true] {
        let top = TopKeys::new(stores_values);
        record(&top, at(1), &"a".repeat(VALUE_BYTES_MAX + 1), 1, true);
        let (keys, _) = top.read(at(1), None, 10);
        let users = keys.iter().find(|key| &*key.rule == "users").expect("seen");
        let values: Vec<_> = users.values.iter().map(|(name, value)| (&**name, value.len())).collect();
        assert_eq!(
            values,
            if stores_values { vec![("user", VALUE_BYTES_MAX + 3), ("zone", 2)] } else { vec![] }
        );
    }
}

fn values_of_top_key(top: &TopKeys) -> Vec<String> {
    top.read(at(1), None, 1).0[0].values.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

#[test]
fn values_are_those_that_select_the_counter() {
    let top = TopKeys::new(true);
    record_under(CAPTURING_RULES, &top, at(1), "Ann@red", 1, true);
    assert_eq!(values_of_top_key(&top), ["team=red", "user=ann@red"]);
}

#[test]
fn a_key_that_a_sidecar_reported_first_gets_its_values_from_a_later_request() {
    let (at_sidecar, top) = (without_attribute_values(), TopKeys::new(true));
    record_under(CAPTURING_RULES, &at_sidecar, at(1), "ann@red", 1, true);
    let HeavyKey { domain, rule, key, .. } = at_sidecar.read(at(1), None, 1).0.remove(0);
    top.record_remote(at(1), &KeySample { domain, rule, key, drawn: 1, refused: 0 });
    assert!(values_of_top_key(&top).is_empty());
    record_under(CAPTURING_RULES, &top, at(1), "ann@red", 1, true);
    assert_eq!(values_of_top_key(&top).last().unwrap(), "user=ann@red");
}

#[test]
fn requests_older_than_two_windows_are_dropped() {
    let top = without_attribute_values();
    record(&top, at(0), "ann", 2, true);
    record(&top, at(61), "bob", 1, true);
    assert_eq!(reported(&top, at(62)), [row("all", 3, 0), row("users", 2, 0), row("users", 1, 0)]);
    assert_eq!(top.read(at(62), None, 10).1, Nanos::from_secs(62));
    assert_eq!(reported(&top, at(122)), [row("all", 1, 0), row("users", 1, 0)]);
    assert_eq!(reported(&top, at(300)), []);
}

#[test]
fn the_sampling_rate_holds_for_periodic_traffic() {
    let top = without_attribute_values();
    let sampled = (0..640_000).map(|_| top.should_sample());
    // Every 64th request must be sampled as often as any other.
    let (mut all, mut of_one_kind) = (0, 0);
    for (index, sampled) in sampled.enumerate() {
        all += u32::from(sampled);
        of_one_kind += u32::from(sampled && index.is_multiple_of(64));
    }
    assert!((9_000..11_000).contains(&all), "{all}");
    assert!((80..250).contains(&of_one_kind), "{of_one_kind}");
}
