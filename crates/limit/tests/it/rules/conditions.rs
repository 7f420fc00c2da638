//! Routes, wildcards, regular expressions, exemptions, overrides by network, and the index over all of them.

use super::*;

#[test]
fn a_condition_holds_if_any_attribute_of_its_name_matches() {
    let book = one("when: { header_match: write }");
    assert_eq!(names(&book, &[("header_match", "api"), ("header_match", "write")]), "a 1/s");
}

#[test]
fn routes_match_by_segment() {
    for route in ["'/users/{id}/posts'", "/users/*/posts"] {
        let others = ["/users/1/2/posts", "/users/posts", "/users/1/posts/2"];
        condition_on("path", route, &["/users/1/posts", "//users/1/posts?page=2"], &others);
    }
    condition_on("path", "/users/**", &["/users", "/users/1/2"], &["/usersx"]);
    condition_on("path", "/**/a/*.png", &["/a/b.png", "/a/a/a/b.png"], &["/a/b/c.png"]);
    condition_on("path", "'/users/{id}/*'", &["/users/1/a/b"], &["/users/1"]);
    condition("'/users/{id}'", &["/users/{id}"], &["/users/1"]);
    condition("{ route: '/users/{id}' }", &["/users/1"], &["/users/"]);
}

#[test]
fn wildcards_and_regular_expressions_match() {
    condition("['*bot*', 'ab*ba']", &["a/bot/1", "abba"], &["aba", "bo"]);
    condition(r"{ regex: '(?i)^/v\d+/' }", &["/V12/x"], &["/x/v1/"]);
    condition("{ regex: '^(a+)+$' }", &["aa"], &[&("a".repeat(4_000) + "b")]);
}

#[test]
fn captured_parts_name_counters() {
    let key = Some(rule_key(&SECRET, "api", "a", [Some(b"7".as_slice())].into_iter()));
    for pattern in ["'/users/{id}/*'", "{ regex: '^/users/(?<id>[0-9]+)/' }"] {
        let book = with("attributes: [path]", &format!("when: {{ path: {pattern} }}, per: [id]"));
        assert_eq!(keys(&book, &[("id", "1"), ("path", "/users/%37/posts")]), [key]);
    }
    let book = one("when: { path: '/users/{id}' }, per: [id]");
    assert_eq!(keys(&book, &[("path", "/users/{id}"), ("id", "7")]), [key], "the caller sends its template");
}

#[test]
fn any_exemption_lifts_a_rule() {
    let book = with(
        "unless: { method: OPTIONS }",
        "when: { path: { not: /health } }, unless: [{ ip: { cidr: 10.0.0.0/8 }, plan: staff }]",
    );
    for exempt in
        [&[("method", "OPTIONS")][..], &[("path", "/health")], &[("ip", "10.0.0.1"), ("plan", "staff")]]
    {
        assert_eq!(names(&book, exempt), "");
    }
    assert_eq!(names(&book, &[("ip", "10.0.0.1")]), "a 1/s");
}

const NETWORKS: &str = "overrides:
  - { limit: a, values: [10.0.0.0/8], set: { limit: 8/s } }
  - { limit: a, values: [10.1.0.0/16], set: { limit: unlimited } }
  - { limit: a, values: [10.1.0.2/32, '2001:DB8::7'], set: blocked }";

#[test]
fn the_longest_network_overrides_an_address_in_any_spelling() {
    let book = with(NETWORKS, "per: [ip]");
    let of = |ip| names(&book, &[("ip", ip)]);
    assert_eq!(
        [of("11.0.0.1"), of("10.2.0.1"), of("10.1.0.1"), of("2001:db8::8")],
        ["a 1/s", "a 8/s", "", "a 1/s"]
    );
    for ip in ["10.1.0.2", "::ffff:10.1.0.2", "2001:db8::7", "2001:db8::/64"] {
        assert_eq!(of(ip), "a blocked");
        assert!(matching(&book, &[("ip", ip)])[0].fixed(1).is_some_and(|decision| !decision.allowed));
    }
    assert_ne!(keys(&book, &[("ip", "10.2.0.1")]), keys(&book, &[("ip", "10.2.0.2")]));
}

#[test]
fn a_network_override_needs_its_other_values_too() {
    let book =
        with("overrides: [{ limit: a, values: [acme, 10.0.0.0/8], set: { limit: 8/s } }]", "per: [user, ip]");
    assert_eq!(names(&book, &[("user", "acme"), ("ip", "10.0.0.1")]), "a 8/s");
    assert_eq!(names(&book, &[("user", "other"), ("ip", "10.0.0.1")]), "a 1/s");
}

#[test]
fn the_longest_network_wins_for_a_second_address_too() {
    let wide = "{ limit: a, values: [10.0.0.0/8, 0.0.0.0/0], set: { limit: 9/s } }";
    let narrow = "{ limit: a, values: [10.0.0.0/8, 192.0.2.0/24], set: { limit: 2/s } }";
    for overrides in [[wide, narrow], [narrow, wide]] {
        let book = with(&format!("overrides: [{}]", overrides.join(", ")), "per: [src, dst]");
        let of = |dst| names(&book, &[("src", "10.0.0.1"), ("dst", dst)]);
        assert_eq!([of("192.0.2.1"), of("192.0.3.1")], ["a 2/s", "a 9/s"]);
    }
}

#[test]
fn an_override_of_a_second_ipv6_address_applies_to_its_network_too() {
    let wide = "{ limit: a, values: [10.0.0.0/8, '2001:db8::/32'], set: { limit: 9/s } }";
    let single = "{ limit: a, values: [10.0.0.0/8, '2001:db8::7'], set: { limit: 2/s } }";
    let book = with(&format!("overrides: [{wide}, {single}]"), "per: [src, dst]");
    let of = |dst| names(&book, &[("src", "10.0.0.1"), ("dst", dst)]);
    assert_eq!([of("2001:db8::/64"), of("2001:db8::7")], ["a 2/s", "a 2/s"]);
    assert_eq!([of("2001:db8:0:1::/64"), of("2001:db8::8")], ["a 9/s", "a 9/s"]);
    let book = with(&format!("overrides: [{single}, {}]", wide.replace("/32", "/64")), "per: [src, dst]");
    assert_eq!(names(&book, &[("src", "10.0.0.1"), ("dst", "2001:db8::/64")]), "a 9/s");
}

#[test]
fn a_domain_holds_ten_thousand_rules_and_a_hundred_thousand_overrides() {
    let rule = |n| {
        format!(
            "- {{ name: r{n}, when: {{ tenant: t{}, path: /p{}/* }}, per: [user], limit: 1/s }}\n",
            n / 100,
            n % 100
        )
    };
    let limits: String = (0..10_000).map(rule).collect();
    let users: Vec<_> = (0..100_000).map(|n| format!("u{n}")).collect();
    let overrides = format!("- {{ limit: r4217, values: [{}], set: {{ limit: 2/s }} }}\n", users.join(","));
    let text = format!("domain: api\nlimits:\n{limits}overrides:\n{overrides}");
    assert_eq!(
        names(&book(&text), &[("tenant", "t42"), ("path", "/p17/x"), ("user", "u99999")]),
        "r4217 2/s"
    );
    let one_more = text + "- { limit: r1, values: [x], set: blocked }\n";
    assert!(refusal(&one_more).contains("more than 100000"));
}

const PATTERNS: [&str; 14] = [
    "/a",
    "/a*",
    "/a/*",
    "'*'",
    "'*b'",
    "'/a/{x}'",
    "/*/b",
    "/**/b",
    "[/b, /a/*]",
    "{ regex: b$ }",
    "{ not: /a }",
    "'/a?/*'",
    "{ cidr: [10.0.0.0/8, '::/8'] }",
    "/a/**",
];

/// What the index shares between rules where it is equal.
const REST: [&str; 8] = [
    "limit: 1000/s",
    "limit: 2000/s",
    "limit: 1000/s, on_unavailable: local",
    "limit: 1000/s, on_unavailable: local, edges: 2",
    "limit: 1000/s, unless: { x: /a }",
    "limit: 1000/s, unless: { x: /b }",
    "limit: 1000/s, absent: share",
    "limit: 1000/s, absent: deny",
];

proptest! {
    #[test]
    fn the_index_finds_exactly_the_rules_that_match(
        drawn in proptest::collection::vec(
            (0..PATTERNS.len(), 0..PATTERNS.len(), "x|path|y", 0..REST.len(), r"|/a|10\.0\.0\.0/8"),
            9..30,
        ),
        sent in proptest::collection::vec(("path|x", r"(/[ab.?]{0,2}){1,3}|/a|/a/b|1[01]\.0\.0\.1|::1"), 0..5),
    ) {
        let (mut limits, mut overrides) = (String::new(), Vec::new());
        for (n, (path, x, per, rest, overridden)) in drawn.into_iter().enumerate() {
            let (path, x, rest) = (PATTERNS[path], PATTERNS[x], REST[rest]);
            limits += &format!("- {{ name: r{n}, when: {{ path: {path}, x: {x} }}, per: [{per}], {rest} }}\n");
            if !overridden.is_empty() {
                overrides.push(format!("{{ limit: r{n}, values: ['{overridden}'], set: {{ limit: {}000/s }} }}", n % 2 + 3));
            }
        }
        let book = book(&format!("domain: api\nlimits:\n{limits}overrides: [{}]", overrides.join(", ")));
        let sent: Vec<_> = sent.iter().map(|(name, value)| Attribute { name, value: value.as_bytes() }).collect();
        let shown = |one: rules::Matched| (one.rule.name.clone(), one.key, one.limit, one.escrow);
        let scanned = book.domains["api"].rules.iter().filter_map(|rule| rules::Rule::matched(rule, &sent));
        let indexed = book.matching("api", &sent).unwrap().into_iter();
        prop_assert_eq!(indexed.map(shown).collect::<Vec<_>>(), scanned.map(shown).collect::<Vec<_>>());
    }
}

#[test]
fn a_rule_that_a_program_replaces_is_matched_as_it_is_now() {
    let limits: String =
        (0..20).map(|n| format!("- {{ name: r{n}, when: {{ x: {n} }}, limit: {}/s }}\n", n + 1)).collect();
    let mut book = book(&format!("domain: api\nlimits:\n{limits}"));
    let rules = &mut book.domains.get_mut("api").unwrap().rules;
    std::sync::Arc::make_mut(&mut rules[0]).limit = rules[6].limit.clone();
    assert_eq!(names(&book, &[("x", "0")]), "r0 7/s");
}
