//! Generated traffic reaches every kind of rule.

use leasehold_limit::KeySecret;

use super::*;

fn generated(text: &str, rate: Option<u32>) -> Workload {
    let domains = rules::parse_all("rules.yaml", text, &KeySecret::new([7; 16])).expect("valid rules");
    let mut workload = Workload::new(domains, Duration::from_millis(100));
    workload.generate(&[], rate, Duration::from_secs(2), 1).expect("no rule is named");
    workload
}

fn keys(workload: &Workload, rule: &str) -> usize {
    let counters = workload.requests.iter().flat_map(|request| &request.counters);
    counters.filter(|(one, _)| *one.name == *rule).map(|(_, key)| key).collect::<BTreeSet<_>>().len()
}

#[test]
fn every_kind_of_condition_gets_traffic_on_many_keys() {
    for rule in [
        "per: [ip]",
        "when: { path: /login, method: [POST, PUT] }, per: [ip, user]",
        "when: { path: '/api/*' }, per: [path]",
        "when: { path: '/v1/x/{org}/1/{id}' }, per: [id]",
        "when: { host: '*.example.com' }, per: [host]",
        "when: { ip: { cidr: [10.0.0.0/8, '2001:db8::/32'] } }, per: [ip]",
        r"when: { path: { regex: '^/v[0-9]+/(a|bc)/(?<team>[a-z]+)\.json$' } }, per: [team]",
        "when: { method: { not: GET }, plan: [free, pro] }, unless: { plan: pro }, per: [user]",
    ] {
        let workload =
            generated(&format!("domain: a/b\nlimits:\n  - {{ name: r, limit: 5/min, {rule} }}"), None);
        assert_eq!(workload.count(), 200, "{rule}");
        assert!(keys(&workload, "r") > 20, "{rule}: {}", keys(&workload, "r"));
    }
}

#[test]
fn an_envoy_ratelimit_file_gets_its_descriptors_in_order() {
    let text = "domain: a\ndescriptors:\n- key: user\n  descriptors:\n  - key: path\n    value: /a*\n    \
                rate_limit: { name: r, unit: minute, requests_per_unit: 5 }";
    assert!(keys(&generated(text, None), "r") > 20);
}

#[test]
fn overrides_and_required_attributes_of_other_rules_are_covered() {
    let text = "domain: a\nlimits:\n  - { name: r, per: [ip], limit: 5/min }\n  \
                - { name: s, per: [key], absent: deny, limit: 9/min }\n\
                overrides:\n  - { limit: r, values: [10.0.0.0/8], set: { limit: 7/min } }";
    let workload = generated(text, None);
    let limits: BTreeSet<_> = workload.limits(1).into_iter().map(|limit| limit.text).collect();
    assert_eq!(Vec::from_iter(limits), ["5/min", "7/min", "9/min"]);
    assert!(
        workload.requests.iter().all(|request| request.counters.iter().any(|(rule, _)| *rule.name == *"s"))
    );
}

#[test]
fn a_hot_key_costs_enough_to_exceed_a_large_limit() {
    let workload = generated("domain: a\nlimits:\n  - { name: r, per: [ip], limit: 10000/s }", None);
    assert!(workload.requests.iter().map(|request| request.cost).sum::<u64>() > 30_000);
}

#[test]
fn rules_without_traffic_are_named() {
    let rule = |name| format!("  - {{ name: {name}, when: {{ path: /{name} }}, limit: 5/min }}\n");
    let text = format!("domain: a\nlimits:\n{}{}", rule("r"), rule("s"));
    assert_eq!(generated(&text, None).untested_rules_warning(), None);
    assert!(
        generated(&text, Some(20)).untested_rules_warning().is_some_and(|warning| warning.contains(": a/"))
    );
    assert!(generated("domain: a\nlimits: []", None).finish(Duration::ZERO).is_err());
}

#[test]
fn only_global_rules_that_fail_open_may_overshoot_across_regions() {
    for (option, expected) in [
        ("on_unavailable: best_effort", Some(3)),
        ("on_unavailable: deny", None),
        ("scope: region", None),
        ("lease: never", None),
    ] {
        let workload =
            generated(&format!("domain: d\nlimits: [{{ name: r, per: [u], limit: 5/min, {option} }}]"), None);
        assert_eq!(
            [1, 3].map(|regions| workload.limits(regions)[0].eventual_regions),
            [None, expected],
            "{option}"
        );
    }
}
