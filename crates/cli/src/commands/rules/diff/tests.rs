//! The output of `rules diff`.

use super::*;

const OLD: &str = "\
domain: api
limits:
  - { name: login, per: [ip], limit: 5/min, on_unavailable: deny }
  - { name: gone, limit: 1/s }
overrides:
  - { limit: login, values: [10.0.0.1], set: { limit: 50/min } }
";

fn compared(new: &str) -> Diff {
    let parse = |text: &str| rules::parse("f", text, &DUMMY_KEY_SECRET).expect("valid rules");
    let domain = DomainDiff::new("new.yaml".to_owned(), &parse(new), Some(&parse(OLD)));
    Diff { version: 4, domains: vec![domain], only_on_server: Vec::new() }
}

/// Asserts the rule-by-rule differences between `new` and [`OLD`].
#[track_caller]
fn check(new: &str, expected: &str) {
    let found = compared(new);
    assert_eq!(to_text(&found, true), expected);
    assert_eq!(is_same(&found), new == OLD);
    assert_eq!(to_json(&found)["same"], new == OLD);
}

#[test]
fn the_same_text_differs_in_nothing() {
    check(OLD, "nothing differs from version 4\n");
}

#[test]
fn another_comment_is_a_difference_of_the_file_and_of_no_rule() {
    check(
        &format!("# hello\n{OLD}"),
        "domain api, new.yaml: no rule differs, only comments, order or layout\n",
    );
}

#[test]
fn rules_are_added_removed_and_changed_field_by_field() {
    let new = OLD
        .replace("name: gone, limit: 1/s", "name: fresh, per: [user], limit: 9/hour, burst: 3")
        .replace("limit: 5/min, on_unavailable: deny", "limit: 7/min, shadow: true")
        .replace("50/min", "60/min");
    check(
        &new,
        "\
domain api, new.yaml: 1 added, 1 removed, 1 changed, 0 as before
  a renamed rule starts with new counters
  ~ login
      limit: 5/min -> 7/min
      on_unavailable: deny -> allow
      shadow: false -> true
      overrides: 10.0.0.1: 50/min -> 10.0.0.1: 60/min
  + fresh: 9/hour burst 3 by user, token_bucket
  - gone: 1/s by one counter, token_bucket
",
    );
    let json = to_json(&compared(&new));
    let domain = &json["domains"][0];
    assert_eq!((&domain["added"][0], &domain["removed"][0]), (&"fresh".into(), &"gone".into()));
    assert_eq!(domain["changed"][0]["fields"][0]["to"], "7/min");
}

#[test]
fn lines_are_shown_as_diff_shows_them() {
    let text = to_text(&compared(&OLD.replace("5/min", "7/min")), false);
    for line in
        ["--- api (in force)\n", "+++ new.yaml\n", "@@ ", "\n-  - { name: login", "\n+  - { name: login"]
    {
        assert!(text.contains(line), "{line:?} in\n{text}");
    }
}

#[test]
fn a_domain_on_only_one_side_is_reported() {
    let parse = |text: &str| rules::parse("f", text, &DUMMY_KEY_SECRET).expect("valid rules");
    let domain = DomainDiff::new("new.yaml".to_owned(), &parse(OLD), None);
    let found = Diff { version: 4, domains: vec![domain], only_on_server: vec!["web".to_owned()] };
    let text = to_text(&found, true);
    assert!(text.contains("the server has no such domain; 2 added, 0 removed"), "{text}");
    assert!(text.contains("domain web: only the server has it"), "{text}");
}

#[test]
fn moving_a_rule_to_the_shards_of_another_warns_of_new_counters() {
    let new = OLD.replace("limit: 1/s }", "limit: 1/s, shard_with: all }\n  - { name: all, limit: 9/day }");
    assert!(to_text(&compared(&new), true).contains("-> all\n      it starts with new counters\n"));
}

#[test]
fn a_change_of_per_mentions_other_counters_only_if_the_keys_change() {
    let domain = |per: &str| {
        let text = format!("{{ domain: api, limits: [{{ name: r, per: {per}, limit: 5/day }}] }}");
        rules::parse("f", &text, &DUMMY_KEY_SECRET).unwrap()
    };
    for (per, has_other_keys) in [("[from, dst]", false), ("[dst, src]", true), ("[src]", true)] {
        let diff = DomainDiff::new("new.yaml".to_owned(), &domain(per), Some(&domain("[src, dst]")));
        let text = domain_text(&diff);
        assert!(text.contains("per: src, dst -> "), "{text}");
        assert_eq!(text.contains("other counters"), has_other_keys, "{text}");
    }
}

#[test]
fn an_override_of_a_concurrency_rule_is_not_shown_as_a_rate() {
    let new = OLD.replace("limit: 5/min", "concurrency: 3").replace("limit: 50/min", "concurrency: 8");
    let text = to_text(&compared(&new), true);
    assert!(text.contains("10.0.0.1: 8 in flight"), "{text}");
}

#[test]
fn a_change_that_affects_answers_is_never_called_a_comment() {
    let native =
        |when: &str| format!("{{ domain: api, limits: [{{ name: r, limit: 1/s, when: {{ p: {when} }} }}] }}");
    let ratelimit = |more: &str| {
        format!(
            "{{ domain: api, descriptors: [{{ key: u, rate_limit: {{ unit: day, requests_per_unit: 1 }} }}{more}] }}"
        )
    };
    for (texts, expected) in [
        (["'a*'", "{ exact: 'a*' }"].map(native), "1 changed"),
        (["['a*', b]", "{ one_of: ['a*', b] }"].map(native), "1 changed"),
        (["['GET, HEAD', c]", "[GET, HEAD, c]"].map(native), "1 changed"),
        (
            [", { key: v, value: a*, share_threshold: true }", ", { key: v, value: a* }"].map(ratelimit),
            "may change answers",
        ),
    ] {
        let [old, new] = texts.each_ref().map(|text| rules::parse("f", text, &DUMMY_KEY_SECRET).unwrap());
        let text = domain_text(&DomainDiff::new("new.yaml".to_owned(), &new, Some(&old)));
        assert!(text.contains(expected), "{texts:?}: {text}");
    }
}

/// A ratelimit file that allows `count` a day for the key `u`, and has `more` descriptors.
fn ratelimit_domain(count: u32, more: &str) -> rules::Domain {
    let limit = format!("rate_limit: {{ unit: day, requests_per_unit: {count} }}");
    let text = format!("{{ domain: api, descriptors: [{{ key: u, {limit} }}, {more}] }}");
    rules::parse("f", &text, &DUMMY_KEY_SECRET).unwrap()
}

#[test]
fn a_descriptor_without_a_limit_is_listed_beside_other_changes() {
    let domain = |count: u32, more: &str| ratelimit_domain(count, &format!("{{ key: kept }}{more}"));
    for (more, name) in [
        (", { key: u, value: vip }", "u_vip"),
        (", { key: u, value: vip, rate_limit: { unlimited: true } }", "u_vip"),
        (", { key: a, descriptors: [{ key: u, value: vip }] }", "a.u_vip"),
    ] {
        let (without, with) = (domain(1, ""), domain(2, more));
        let added = DomainDiff::new("new.yaml".to_owned(), &with, Some(&without));
        let removed = DomainDiff::new("new.yaml".to_owned(), &without, Some(&with));
        assert_eq!(domain_json(&added)["added"], json!([name]));
        assert_eq!(domain_json(&removed)["removed"], json!([name]));
        let text = domain_text(&added);
        assert!(text.contains("1 added, 0 removed, 1 changed, 0 as before"), "{text}");
    }
}

#[test]
fn only_a_shorter_lifetime_of_slots_gets_a_warning() {
    let domain = |ttl: &str| {
        let text =
            format!("{{ domain: api, limits: [{{ name: r, concurrency: 1, reservation_ttl: {ttl} }}] }}");
        rules::parse("f", &text, &DUMMY_KEY_SECRET).unwrap()
    };
    assert!(compare::usage_warnings(&domain("5s"), &domain("1m")).is_empty());
    assert!(compare::usage_warnings(&domain("1m"), &domain("5s"))[0].starts_with("api/r: reservation_ttl"));
}

#[test]
fn a_switch_between_limit_and_concurrency_gets_a_warning() {
    let [rate, slots] = ["limit: 5/day", "concurrency: 5"].map(|limit| {
        let text = format!("{{ domain: api, limits: [{{ name: r, {limit} }}] }}");
        rules::parse("f", &text, &DUMMY_KEY_SECRET).unwrap()
    });
    for (old, new) in [(&rate, &slots), (&slots, &rate)] {
        let warnings = compare::usage_warnings(old, new).concat();
        assert!(warnings.starts_with("api/r: switched between limit and concurrency"), "{warnings}");
        assert!(compare::usage_warnings(old, old).is_empty());
    }
}

#[test]
fn shared_and_reordered_wildcards_are_listed_with_or_without_other_changes() {
    let (a, ab, c) = ("{ key: v, value: a* }", "{ key: v, value: ab* }", "{ key: v, value: c* }");
    let shared = "{ key: v, value: a*, share_threshold: true }";
    let nested = |inner: &str| format!("{{ key: n, descriptors: [{inner}] }}");
    for (old, new, expected) in [
        (a.to_owned(), shared.to_owned(), Some("v_a*: share_threshold: false -> true")),
        (nested(shared), nested(a), Some("n.v_a*: share_threshold: true -> false")),
        (format!("{a}, {ab}"), format!("{ab}, {c}, {a}"), Some("v_ab*: now tried before v_a*")),
        (format!("{a}, {ab}"), format!("{c}, {a}, {ab}"), None),
        (format!("{a}, {}", nested(ab)), format!("{}, {a}", nested(ab)), None),
    ] {
        for count in [1, 2] {
            let (ours, theirs) = (ratelimit_domain(count, &new), ratelimit_domain(1, &old));
            let diff = DomainDiff::new("new.yaml".to_owned(), &ours, Some(&theirs));
            let text = domain_text(&diff);
            let listed: Vec<_> =
                text.lines().filter_map(|line| line.strip_prefix("  ~ descriptor ")).collect();
            assert_eq!(listed, Vec::from_iter(expected), "{text}");
        }
    }
}

#[test]
fn shared_and_reordered_wildcards_are_in_the_json_with_one_entry_for_each_name() {
    let a = "{ key: v, value: a* }";
    let ab = |count: u32| {
        format!("{{ key: v, value: ab*, rate_limit: {{ unit: day, requests_per_unit: {count} }} }}")
    };
    let changed = |old: &str, new: &str| {
        let [old, new] =
            [old, new].map(|inner| ratelimit_domain(1, &format!("{{ key: n, descriptors: [{inner}] }}")));
        domain_json(&DomainDiff::new("new.yaml".to_owned(), &new, Some(&old)))["changed"].take()
    };
    let order = json!({ "field": "order", "from": "after v_a*", "to": "before v_a*" });
    let limit = json!({ "field": "limit", "from": "1/1d", "to": "2/1d" });
    let sharing = json!({ "field": "share_threshold", "from": "false", "to": "true" });
    let old = format!("{a}, {}", ab(1));

    assert_eq!(changed(&old, &format!("{}, {a}", ab(1))), json!([{ "rule": "n.v_ab*", "fields": [order] }]));
    assert_eq!(
        changed(&old, &format!("{}, {a}", ab(2))),
        json!([{ "rule": "n.v_ab_", "fields": [limit] }, { "rule": "n.v_ab*", "fields": [order] }])
    );
    assert_eq!(
        changed(&old, &format!("{}, {a}", ab(1).replace("ab*,", "ab*, share_threshold: true,"))),
        json!([{ "rule": "n.v_ab*", "fields": [sharing, order] }])
    );
}

#[test]
fn a_renamed_rule_and_other_normal_forms_get_a_warning() {
    let domain = |(rule, top_level): (&str, &str)| {
        let text = format!("{{ domain: api, limits: [{{ {rule}, per: [user] }}], {top_level} }}");
        rules::parse("f", &text, &DUMMY_KEY_SECRET).unwrap()
    };
    let old = domain(("name: r, limit: 5/day", ""));
    for (new, expected) in [
        (("name: s, limit: 5/day", ""), Some("api/s: renamed")),
        (("name: s, limit: 9/s", ""), None),
        (("name: r, limit: 5/day", "normalize: { user: lowercase }"), Some("api: normalize has changed")),
    ] {
        let warnings = compare::usage_warnings(&old, &domain(new)).concat();
        assert!(
            expected.map_or(warnings.is_empty(), |start| warnings.starts_with(start)),
            "{new:?}: {warnings}"
        );
    }
}
