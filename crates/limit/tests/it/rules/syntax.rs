//! Files as people write them, their settings, the warnings about them, and the feature level they need.

use super::*;

#[test]
fn a_domain_sets_the_default_failure_mode() {
    let mode = |top, fields| {
        let rule = with(top, fields).domains["api"].rules[0].clone();
        (rule.on_unavailable, rule.best_effort())
    };
    assert_eq!(with("on_unavailable: deny", "").domains["api"].on_unavailable(), OnUnavailable::Deny);
    assert_eq!(mode("", ""), (OnUnavailable::Allow, false));
    assert_eq!(mode("on_unavailable: best_effort", ""), (OnUnavailable::Allow, true));
    assert_eq!(mode("on_unavailable: deny", "on_unavailable: best_effort"), (OnUnavailable::Allow, true));
    assert_eq!(mode("on_unavailable: best_effort", "on_unavailable: deny"), (OnUnavailable::Deny, false));
}

#[test]
fn a_post_paid_rule_is_never_leased() {
    let rule = one("post_paid: true").domains["api"].rules[0].clone();
    assert_eq!((rule.post_paid(), rule.lease), (true, Lease::Never));
    assert!(
        refusal(&file("", "post_paid: true, algorithm: shaper, queue: 1")).contains("with algorithm: shaper")
    );
}

#[test]
fn everyday_spellings_of_a_rate_read_as_the_plain_one() {
    for (plain, spellings) in [
        (
            "100/min",
            &["100/m", "100/Minute", "100/minutes", "100 per minute", "100 requests/min", "100rpm"][..],
        ),
        ("1000/s", &["1k/s", "1_000/s", "1,000/sec", "1000r/s", "1000.0/s"]),
        ("1/2s", &["0.5/s", "0.500/s", "1 every 2 seconds"]),
        ("1500000/day", &["1.5M tokens per day"]),
    ] {
        for spelling in spellings {
            assert_eq!(rules::rate::parse(spelling), rules::rate::parse(plain), "{spelling}");
        }
    }
    for ambiguous in ["100", "100/M", "100/3M", "1.000/hour", "1,5/s", "0,500/s", "5m/s"] {
        assert!(rules::rate::parse(ambiguous).is_err(), "{ambiguous}");
    }
}

#[test]
fn keywords_and_per_take_their_usual_forms() {
    assert_eq!(limit("limit: 5/s, algorithm: Leaky-Bucket, burst: 1k"), "leaky_bucket 5/s burst 1000");
    let book = book("domain: api\nlimits:\n- name: a\n  limit: 1/s\n  per: x, y\n  shadow: TRUE\n");
    let sent = [("x", "1"), ("y", "2")];
    assert_eq!(keys(&book, &sent), keys(&one("per: [x, y]"), &sent));
    assert!(book.domains["api"].rules[0].shadow);
    let message = refusal(&file("", "algorithm: sliding_window"));
    assert!(message.contains("sliding_log") && message.contains("sliding_counter"));
}

#[test]
fn anchors_and_merge_keys_expand() {
    let book = with("x-common: &common { limit: 9/s, burst: &n 7 }", "<<: *common, when: { x: *n }");
    assert_eq!(names(&book, &[("x", "7")]), "a 1/s burst 7");
    assert!(refusal("domain: api\nlimits: &all [*all]\n").contains("anchor"));
}

#[test]
fn each_document_is_a_domain_with_a_text_of_its_own() {
    let (first, second) =
        ("# rules\n---\ndomain: a\nlimits: []\n", "--- # next\ndomain: b\nlimits: []\n---\n");
    let domains = rules::parse_all("f", &[first, second].concat(), &SECRET).unwrap();
    assert_eq!(domains.iter().map(|domain| &*domain.source).collect::<Vec<_>>(), [first, second]);
    let errors = rules::parse_all("f", &format!("{first}---\ndomain: b\nlimits: 1\n"), &SECRET).unwrap_err();
    assert_eq!(errors[0].line, 7);
}

#[test]
fn a_condition_that_probably_never_matches_gets_the_form_that_does() {
    let fixes = |condition| {
        let book = one(&format!("when: {{ {condition} }}"));
        book.domains["api"].warnings().iter().map(|warning| warning.fix.clone()).collect::<String>()
    };
    assert_eq!(fixes("ip: 192.0.2.0/24"), "write { cidr: '192.0.2.0/24' }");
    assert_eq!(fixes("path: '/users/:id'"), r#"write "/users/{id}""#);
    assert_eq!(fixes("path: ^/users/.*"), r#"write { regex: "^/users/.*" }"#);
    assert_eq!(fixes("method: [GET, post]"), r#"write "POST""#);
    assert_eq!(fixes("method: { exact: post }, path: ['/users/{id}', /.env, /a/*], ip: 192.0.2.1"), "");
}

#[test]
fn only_new_syntax_needs_feature_level_4() {
    let is_new = |book: RuleBook| book.domains["api"].unsupported_at(3).is_some();
    assert!(!is_new(book(EXAMPLE)) && !is_new(book(&format!("---{MIXED}"))));
    assert!(!is_new(one("when: { path: '/users/{id}' }")));
    for fields in [
        "on_unavailable: best_effort",
        "post_paid: false",
        "block_for: 1h",
        "unless: { x: a }",
        "when: { x: { not: a } }",
        "when: { x: [a, b**] }",
        "when: { x: { regex: a } }",
        "per: x",
        "burst: 1k",
        "shadow: no",
        "burst: &n 1",
        "<<: { burst: 1 }",
    ] {
        assert!(is_new(one(fields)), "{fields}");
    }
    for top in [
        "on_unavailable: allow",
        "normalize: {}",
        "x-a: 1",
        "---\n---",
        "unless: []",
        "overrides: [{ limit: a, values: [a, b], set: { burst: 2 } }]",
        "overrides: [{ limit: a, values: [a], set: { limit: 2/m } }]",
        "overrides: [{ limit: a, values: [a], set: blocked }]",
    ] {
        assert!(is_new(with(top, "per: [x]")), "{top}");
    }
}

#[test]
fn a_rule_locks_out_and_an_override_has_its_own_billing_day() {
    assert_eq!(limit("limit: 5/min, block_for: 15 minutes"), "token_bucket 5/min block for 15min");
    let overrides = "overrides: [{ limit: a, values: [acme], set: { limit: 9/month, billing_day: 17 } }]";
    assert_eq!(
        names(&with(overrides, "per: [x], algorithm: fixed_window"), &[("x", "acme")]),
        "a 9/month from day 17"
    );
    for (fields, message) in [
        ("billing_day: 17", "algorithm: fixed_window"),
        ("billing_day: last", "from 1 to 31"),
        ("block_for: 900", "is not a duration"),
        ("block_for: 1h, on_unavailable: local", "cannot be combined"),
    ] {
        assert!(refusal(&file("", fields)).contains(message), "{fields}");
    }
}
