//! Files of envoyproxy/ratelimit: lookup, counters and errors.

use super::*;

const TREE: &str = "
domain: api
descriptors:
  - key: user
    rate_limit: { unit: MINUTE, requests_per_unit: 10, name: default }
    descriptors:
      - { key: verb, value: write, rate_limit: { unit: month, requests_per_unit: 2 }, detailed_metric: true }
  - { key: user, value: 'bot-*-eu', share_threshold: true, rate_limit: { unit: hour, requests_per_unit: 3 } }
  - { key: user, value: 'bot-*', rate_limit: { unit: hour, requests_per_unit: 4 } }
  - { key: user, value: bot-own }
  - { key: user, value: 13, rate_limit: { unit: second } }
  - { key: plan, value: gold, rate_limit: { unlimited: true, replaces: [{ name: default }] } }
";

#[test]
fn an_exact_value_beats_wildcards_in_file_order_and_those_beat_the_key() {
    let book = book(TREE);
    let found = ["bot-own", "bot-1-eu", "bot-1", "ann", "13"].map(|user| names(&book, &[("user", user)]));
    assert_eq!(found, ["", "user_bot-_-eu 3/1h", "user_bot-_ 4/1h", "default 10/1min", "user_13 0/1s"]);
    assert!(book.domains["api"].unsupported_at(3).is_some());
}

#[test]
fn only_the_last_entry_has_a_limit_and_the_walk_never_goes_back() {
    let book = book(TREE);
    assert_eq!(names(&book, &[("user", "ann"), ("verb", "write")]), "user.verb_write 2/30d");
    assert_eq!(names(&book, &[("user", "ann"), ("verb", "read")]), "");
    assert_eq!(names(&book, &[("user", "bot-1"), ("verb", "write")]), "");
    assert_eq!(names(&book, &[("verb", "write"), ("user", "ann")]), "");
}

#[test]
fn each_value_has_a_counter_unless_the_threshold_is_shared() {
    let book = book(TREE);
    let of = |user| keys(&book, &[("user", user)]);
    assert_ne!(of("ann"), of("bob"));
    assert_ne!(of("bot-1"), of("bot-2"));
    assert_eq!(of("bot-1-eu"), of("bot-2-eu"));
}

#[test]
fn a_limit_replaces_another_of_the_same_request() {
    let book = book(TREE);
    let mut matched =
        [("user", "ann"), ("user", "bot-1"), ("plan", "gold")].map(|entry| matching(&book, &[entry]));
    rules::drop_replaced(&mut matched);
    assert_eq!(matched.each_ref().map(Vec::len), [0, 1, 1]);
    assert!(matched[2][0].fixed(1).is_some_and(|decision| decision.allowed));
}

#[test]
fn metrics_name_values_only_where_the_file_asks_for_it() {
    let book = book(TREE);
    let sent = [Attribute { name: "user", value: b"ann" }, Attribute { name: "verb", value: b"write" }];
    let path = |sent| book.matching("api", sent).unwrap()[0].rule.ratelimit().unwrap().metric_path(sent);
    assert_eq!(path(&sent[..1]), ["user"]);
    assert_eq!(path(&sent), ["user_ann", "verb_write"]);
}

#[test]
fn what_envoyproxy_ratelimit_refuses_is_refused() {
    for (descriptors, message) in [
        ("{ value: a }", "the key is empty"),
        ("{ key: a, value: b }, { key: a_b }", "duplicate descriptor \"a_b\""),
        ("{ key: a, rate_limit: { unit: fortnight } }", "unknown value \"fortnight\""),
        ("{ key: a, rate_limit: { unit: day, unlimited: true } }", "has no unit"),
        ("{ key: a, rate_limit: { unit: day, name: n, replaces: [{ name: n }] } }", "cannot replace itself"),
        ("{ key: a, share_threshold: true }", "needs a wildcard"),
        ("{ key: a, ratelimit: {} }", "did you mean rate_limit?"),
        ("a", "expected a map"),
    ] {
        let said = refusal(&format!("domain: api\ndescriptors: [{descriptors}]"));
        assert!(said.contains(message), "{said}");
    }
}

#[test]
fn a_misplaced_field_loads_with_a_warning() {
    let book = book("domain: api\ndescriptors: [{ key: a, rate_limit: { unit: day, shadow_mode: true } }]");
    let domain = &book.domains["api"];
    assert_eq!((domain.rules[0].shadow, &*domain.warnings()[0].fix), (false, "move it beside key"));
}

#[test]
fn yaml_that_envoyproxy_ratelimit_reads_as_another_limit_loads_with_a_warning() {
    for (limit, n, fix) in [
        ("{ unit: day, requests_per_unit: 010 }", 10, Some("remove the 0")),
        ("{ unit: day, requests_per_unit: 07 }", 7, None),
        ("{ requests_per_unit: 7, <<: *first }", 7, Some("move it below the <<, or remove it")),
        ("{ <<: *first, requests_per_unit: 7 }", 7, None),
        ("{ name: second, <<: [*first, *first] }", 3, None),
    ] {
        let first = "{ key: a, rate_limit: &first { unit: day, requests_per_unit: 3 } }";
        let book = book(&format!("domain: api\ndescriptors: [{first}, {{ key: b, rate_limit: {limit} }}]"));
        let domain = &book.domains["api"];
        let warning = domain.warnings().first().map(|warning| &*warning.fix);
        assert_eq!((domain.rules[1].limit.n(), warning), (n, fix), "{limit}");
    }
}

#[test]
fn flags_and_numbers_are_read_as_yaml_1_1_and_their_new_spellings_need_level_10() {
    for (flag, number, expected) in [
        ("yes", "1_000", (true, 1_000, false)),
        ("Off", "5", (false, 5, false)),
        ("y", "5", (true, 5, true)),
        ("N", "5", (false, 5, true)),
        ("on", "+5", (true, 5, true)),
        ("on", "0x1F", (true, 31, true)),
        ("on", "0o17", (true, 15, true)),
        ("on", "0b101", (true, 5, true)),
        ("on", "10_00", (true, 1_000, true)),
    ] {
        let limit = format!("rate_limit: {{ unit: day, requests_per_unit: {number} }}");
        let book = book(&format!("domain: api\ndescriptors: [{{ key: a, shadow_mode: {flag}, {limit} }}]"));
        let (domain, rule) = (&book.domains["api"], &book.domains["api"].rules[0]);
        assert_eq!(
            (rule.shadow, rule.limit.n(), domain.unsupported_at(9).is_some()),
            expected,
            "{flag} {number}"
        );
    }
    for number in ["-5", "+-5", "0x+5", "0x", "_5"] {
        let limit = format!("rate_limit: {{ unit: day, requests_per_unit: {number} }}");
        let said = refusal(&format!("domain: api\ndescriptors: [{{ key: a, {limit} }}]"));
        assert!(said.contains("whole number"), "{said}");
    }
}

#[test]
fn documents_of_one_domain_merge_into_a_text_that_reads_by_itself() {
    let more =
        "---\ndomain: api\ndescriptors: [{ key: ip, rate_limit: { unit: day, requests_per_unit: 1 } }]";
    let [domain] = &rules::parse_all("f", &[TREE, more].concat(), &SECRET).unwrap()[..] else {
        panic!("one domain")
    };
    let book = book(&domain.source);
    assert_eq!(
        [names(&book, &[("ip", "x")]), names(&book, &[("user", "x")])],
        ["ip 1/1d", "default 10/1min"]
    );
}
