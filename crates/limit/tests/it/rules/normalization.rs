//! Spellings of one value count as that value.

use super::*;

const LOGIN: [&str; 19] = [
    "/login?x=1",
    "/login#x",
    "//login?",
    "/%6cogin?x=/../y",
    "/x/..;/login?x=1",
    "/%2F%2Flogin",
    "/login;x",
    "/x/..;/login",
    r"/x\..\login",
    "/x/..%2flogin",
    "/login",
    "//login",
    "/%6cogin",
    "/%6Cogin",
    "/./login",
    "/x/../login",
    "/../login",
    "/x/%2e%2E/login",
    "/x//..///login",
];

#[test]
fn every_spelling_of_a_path_uses_the_counter_that_the_clean_path_always_had() {
    let key = rule_key(&SECRET, "api", "a", [Some(b"/login".as_slice())].into_iter());
    for name in ["path", ":path", "PATH", "request_uri"] {
        let book = one(&format!("when: {{ '{name}': /login }}, per: ['{name}']"));
        for path in LOGIN {
            assert_eq!(keys(&book, &[(name, path)]), [Some(key)], "{name} {path}");
        }
        for path in ["/login/", "/%256cogin", "/..login", "/x?/../login", "/%"] {
            assert_eq!(keys(&book, &[(name, path)]), [], "{name} {path}");
        }
    }
}

#[test]
fn the_path_of_a_whole_url_is_normalized_too() {
    let book = one("when: { url: 'https://a.example/login' }, per: [url]");
    let key = rule_key(&SECRET, "api", "a", [Some(b"https://a.example/login".as_slice())].into_iter());
    for path in LOGIN {
        assert_eq!(keys(&book, &[("url", &format!("https://a.example{path}"))]), [Some(key)], "{path}");
    }
    let capturing = one("when: { url: { regex: '^https://(?<target>.+)$' } }, per: [target]");
    let key = rule_key(&SECRET, "api", "a", [Some(b"a/item?id=1".as_slice())].into_iter());
    assert_eq!(keys(&capturing, &[("url", "https://a/item?id=1")]), [Some(key)]);
    for url in ["https://a/item;v=2?id=1", "https://a/item;?id=1", "https://a/;v=2/it%65m;w?id=1"] {
        assert_eq!(keys(&capturing, &[("url", url)]), [Some(key)], "{url}");
    }
    assert_ne!(keys(&capturing, &[("url", "https://a/item;v=2?id=1;2")]), [Some(key)]);
    let key = rule_key(&SECRET, "api", "a", [Some(b"a/item".as_slice())].into_iter());
    assert_eq!(keys(&capturing, &[("url", "https://a/item;v=2")]), [Some(key)]);
    let escaped = ["https://a/it%3Bem;v=2", "https://a/it%3Bem"].map(|url| keys(&capturing, &[("url", url)]));
    assert_eq!(escaped[0], escaped[1]);
    let exempting = one("unless: { url: 'https://a.example/static/*' }");
    assert_eq!(names(&exempting, &[("url", "https://a.example/static/x")]), "");
    for url in ["https://a.example/static/../login", "https://a.example?/static/x", "https://", "http:"] {
        assert_eq!(names(&exempting, &[("url", url)]), "a 1/s", "{url}");
    }
}

#[test]
fn a_part_of_the_query_has_one_counter_however_it_is_escaped() {
    let book = one("when: { path: { regex: '.*[?&]user=(?<user>[^&]+).*' } }, per: [user]");
    let key = rule_key(&SECRET, "api", "a", [Some(b"a@b".as_slice())].into_iter());
    for path in ["/x?user=a@b", "/x?user=a%40b", "/x?y&user=%61@b"] {
        assert_eq!(keys(&book, &[("path", path)]), [Some(key)], "{path}");
    }
}

#[test]
fn an_address_is_the_same_with_a_port_or_in_another_spelling() {
    let book = with("normalize: { ip: ip }", "per: [ip]");
    let exact = with("normalize: { ip: ip }", "when: { ip: { exact: '2001:db8:0:0:0:0:0:7' } }");
    assert_eq!(keys(&book, &[("ip", "203.0.113.7:51234")]), keys(&book, &[("ip", "203.0.113.7")]));
    for sent in ["2001:db8:0:0:0:0:0:7", "[2001:db8::7]:443", "2001:db8::7%eth0"] {
        assert_eq!(keys(&book, &[("ip", sent)]), keys(&book, &[("ip", "2001:db8::1")]), "{sent}");
        assert_eq!(names(&exact, &[("ip", sent)]), "a 1/s", "{sent}");
    }
    assert_eq!(names(&exact, &[("ip", "[2001:db8::8]:443")]), "");
    let exempting = with("normalize: { ip: ip }", "unless: { ip: '10.0.0.5:9000' }");
    for (sent, rules) in [("10.0.0.5:9000", ""), ("10.0.0.5:9001", "a 1/s"), ("10.0.0.5", "a 1/s")] {
        assert_eq!(names(&exempting, &[("ip", sent)]), rules, "{sent}");
    }
}

#[test]
fn a_query_evades_no_condition_and_keeps_its_meaning_elsewhere() {
    for condition in ["[/a, /b]", "{ exact: /a }", "{ regex: '^/a$' }", "'*a'"] {
        condition_on("path", condition, &["/a?x=1"], &["/c?/x"]);
    }
    condition_on("path", "/a%2Fb", &["/a%2fb?x=1"], &[]);
    condition_on("path", "'/a?x=1'", &["/a?x=1", "//a?x=1"], &["/a", "/a?x=2"]);
    let each = one("per: [path]");
    assert_ne!(keys(&each, &[("path", "/a?x=1")]), keys(&each, &[("path", "/a?x=2")]));
    assert_eq!(names(&one("unless: { path: /a }"), &[("path", "/a?x=1")]), "a 1/s");
    assert_eq!(names(&with("normalize: { path: raw }", "when: { path: /a }"), &[("path", "/a?x=1")]), "");
}

#[test]
fn a_condition_still_matches_the_path_as_sent() {
    condition_on("path", "/api/*", &["/api/../x", "//api/x"], &["/x"]);
    condition_on("path", "//*", &["//x"], &["/x"]);
}

#[test]
fn a_final_dot_segment_also_names_the_file_before_it() {
    let book = one("when: { path: /a.zip }, per: [path]");
    for path in ["/a.zip/.", "/a.zip/%2e?x", "/a.zip%2F.", "/a.zip/x/..", "/a.zip%2Fx%2F%2E%2E"] {
        assert_eq!(keys(&book, &[("path", path)]), keys(&book, &[("path", "/a.zip")]), "{path}");
    }
    assert_eq!(keys(&book, &[("path", "/a.zip/./")]), []);
}

#[test]
fn an_encoded_slash_meets_a_condition_in_either_reading() {
    condition_on("path", "/api/login", &["/api%2flogin", "/%2Fapi/login"], &["/api%252Flogin"]);
    condition_on("path", "'/projects/{id}'", &["//projects/a%2Fb", "//projects/..%2Fb"], &[]);
    let key = rule_key(&SECRET, "api", "a", [Some(b"/a%2Fb".as_slice())].into_iter());
    assert_eq!(keys(&one("per: [path]"), &[("path", "/a%2Fb")]), [Some(key)]);
}

#[test]
fn escapes_and_empty_segments_do_not_evade_a_condition() {
    condition_on("path", "/@me", &["/%40me"], &["/%2540me"]);
    condition_on("path", "/caf%C3%A9", &["/café", "/caf%c3%a9"], &[]);
    condition_on("path", "/café", &["/caf%C3%A9"], &[]);
    condition_on("path", "/api/login", &["/api//../login"], &["/api/../login"]);
    let book = one("when: { path: '/users/{id}' }, per: [id]");
    assert_eq!(keys(&book, &[("path", "/users/a%40b")]), keys(&book, &[("path", "/users/a@b")]));
}

#[test]
fn other_attributes_and_raw_paths_are_not_normalized() {
    condition_on("api_key", "/a/b", &["/a/b"], &["/a//b"]);
    assert_eq!(names(&with("normalize: { path: raw }", "when: { path: /a }"), &[("path", "//a")]), "");
}

#[test]
fn a_spelling_cannot_claim_an_exemption() {
    let book = one("unless: { path: /static/* }");
    assert_eq!(names(&book, &[("path", "/static/../login")]), "a 1/s");
    for path in ["/static/..%2Flogin", "/static/%2F/../login", "/static/..;/login", "/search/..%2Fstatic/x"] {
        assert_eq!(names(&book, &[("path", path)]), "a 1/s", "{path}");
    }
    // Most frameworks route these to `/search/*`.
    for path in ["/search/../static/x", "/search/%2e%2E/static/x", "/search/../static/x?q=1"] {
        assert_eq!(names(&book, &[("path", path)]), "a 1/s", "{path}");
    }
    assert_eq!(names(&book, &[("path", "/static/a/../b")]), "");
    assert_eq!(names(&book, &[("path", "/static/a%20b%2Fc")]), "");
    assert_eq!(names(&book, &[("path", "//static/x")]), "");
}

#[test]
fn a_query_claims_only_an_exemption_that_is_about_queries() {
    for (exemption, exempt, limited) in [
        ("'*.css'", "/a.css", "/login?x=.css"),
        ("['/health', '*/static/*']", "/a/static/b?v=1", "/login?x=/static/"),
        (r"{ regex: '\.(css|js)$' }", "/a.js", "/login#.js"),
        ("'*utm_source*'", "/login?utm_source=a", "/login?a"),
        ("'*debug=1'", "/login?debug=1", "/login?debug=10"),
        (r"{ regex: '^/a\?b$' }", "/a?b", "/a"),
    ] {
        for fields in
            [format!("unless: {{ path: {exemption} }}"), format!("when: {{ path: {{ not: {exemption} }} }}")]
        {
            let matched = [exempt, limited].map(|path| names(&one(&fields), &[("path", path)]));
            assert_eq!(matched, ["", "a 1/s"], "{fields}");
        }
    }
}

#[test]
fn exemptions_and_overrides_find_a_value_as_browsers_send_it() {
    let book = one("unless: { path: ['/café/*', '/my files/{name}'] }");
    for path in ["/café/x", "/caf%C3%A9/x", "/caf%c3%a9/x", "/my%20files/x"] {
        assert_eq!(names(&book, &[("path", path)]), "", "{path}");
    }
    assert_eq!(names(&book, &[("path", "/caf%C3%A9/..%2Flogin")]), "a 1/s");
    for (name, written, sent) in [("path", "/café", "/caf%C3%A9"), ("host", "Shop.Example", "shop.example")]
    {
        let overrides = format!("overrides: [{{ limit: a, values: [{written}], set: {{ limit: 9/s }} }}]");
        let book = with(&overrides, &format!("per: [{name}]"));
        assert_eq!([written, sent].map(|value| names(&book, &[(name, value)])), ["a 9/s"; 2]);
    }
}

#[test]
fn lowercase_makes_a_regular_expression_ignore_case() {
    for (field, matching, other) in [("when", "a 1/s", ""), ("unless", "", "a 1/s")] {
        let book =
            with("normalize: { agent: lowercase }", &format!(r"{field}: {{ agent: {{ regex: 'Bot/\D' }} }}"));
        let matched = ["Bot/x", "BOT/x", "bot/1"].map(|agent| names(&book, &[("agent", agent)]));
        assert_eq!(matched, [matching, matching, other], "{field}");
    }
}

#[test]
fn conditions_that_expect_a_capture_are_warned_of() {
    for (fields, warning) in [
        ("when: { path: '/orgs/{org}' }, unless: { org: acme }", "not captured parts"),
        ("when: { path: '/orgs/{org}', org: acme }", "not captured parts"),
        ("when: { url: 'https://a.example/users/{id}' }", "braces are literal"),
        ("when: { path: '/users/{id}/posts?x=1' }", "braces are literal"),
    ] {
        let warnings = format!("{:?}", one(fields).domains["api"].warnings());
        assert!(warnings.contains(warning), "{fields}: {warnings}");
    }
    assert!(one("when: { path: '/files/{path}' }, unless: { org: a }").domains["api"].warnings().is_empty());
}

#[test]
fn a_prefix_length_for_ipv4_and_a_boolean_in_capitals_are_warned_of() {
    for (top, fields, fix) in [
        ("normalize: { ip: ip/24 }", "per: [ip]", Some("IPv4")),
        ("normalize: { ip: ip/32 }", "per: [ip]", None),
        ("", "when: { stream: True }", Some("write true")),
        ("", "unless: { stream: [FALSE] }", Some("write false")),
        ("", "when: { stream: 'True' }", None),
        ("", "when: { stream: true }", None),
        ("normalize: { stream: lowercase }", "when: { stream: True }", None),
    ] {
        let book = with(top, fields);
        let warning = book.domains["api"].warnings().first().map(|warning| &*warning.fix);
        assert_eq!(warning.is_some(), fix.is_some(), "{top} {fields}");
        assert!(warning.unwrap_or_default().contains(fix.unwrap_or_default()), "{warning:?}");
    }
}

#[test]
fn listed_steps_apply_to_requests_and_conditions() {
    let book = with(
        "normalize: { path: [lowercase, strip_query, strip_trailing_slash, trim] }",
        "when: { path: /Login/ }, per: [path]",
    );
    let key = rule_key(&SECRET, "api", "a", [Some(b"/login".as_slice())].into_iter());
    for path in ["/login", "/LOGIN/", "//login//?a=b", " /%4cogin#x"] {
        assert_eq!(keys(&book, &[("path", path)]), [Some(key)], "{path}");
    }
}

#[test]
fn ipv6_counts_by_network_while_conditions_see_the_address() {
    let book = with("normalize: { peer: ip }", "per: [peer], unless: { peer: '2001:db8::7' }");
    let of = |address| keys(&book, &[("peer", address)]);
    assert_eq!(of("2001:db8::1"), of("2001:DB8:0:0:ffff::2"));
    assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
    assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
    assert_eq!((of("2001:db8::7").len(), of("2001:db8::8").len()), (0, 1));
}

const POSTS: &str = "when: { path: '/users/{id}/posts' }, per: [id]";

#[test]
fn the_steps_for_a_name_apply_to_the_part_that_a_condition_captures() {
    for (step, spellings) in [("lowercase", ["ann", "Ann"]), ("ip", ["2001:db8::1", "2001:db8::2"])] {
        for fields in [POSTS, "when: { path: { regex: '^/users/(?<id>[^/]+)' } }, per: [id]"] {
            let book = with(&format!("normalize: {{ id: {step} }}"), fields);
            let rule = &book.domains["api"].rules[0];
            for id in spellings {
                let by_name = [Attribute { name: "id", value: spellings[0].as_bytes() }];
                let counter = rules::Rule::of_customer(rule, &by_name).unwrap().key;
                assert_eq!(
                    keys(&book, &[("path", &format!("/users/{id}/posts"))]),
                    [counter],
                    "{id}, {fields}"
                );
            }
        }
    }
}

#[test]
fn a_path_parameter_gives_a_captured_part_no_new_counter() {
    for fields in [POSTS, "when: { path: { regex: '^/users/(?<id>[^/]+)' } }, per: [id]"] {
        let book = with("", fields);
        let of = |path| keys(&book, &[("path", path)]);
        for path in ["/users/ann;v=1/posts", "/users;a/ann;/posts;b?c=d;e", "/users/%61nn;v=2/posts"] {
            assert_eq!(of(path), of("/users/ann/posts"), "{path}, {fields}");
        }
        assert_ne!(of("/users/ann%3Bv/posts"), of("/users/ann/posts"));
    }
}

#[test]
fn a_separator_that_only_some_servers_see_gives_a_captured_part_no_new_counter() {
    let with_any_rest = "when: { path: '/users/{id}/**' }, per: [id]";
    for fields in [POSTS, with_any_rest, "when: { path: { regex: '^/users/(?<id>[^/]+)' } }, per: [id]"] {
        let book = with("", fields);
        let of = |id: &str| keys(&book, &[("path", &format!("/users/{id}/posts"))]);
        for id in [
            "x%2F..%2Fann",
            "x%2f%2f%2e%2e/ann",
            "..%2Fusers%2Fann",
            ".%2Fann",
            r"x\..\ann",
            r"ann\x\\..\..",
            "%2F%2Fann",
            "ann%2f",
            r"ann\",
        ] {
            assert_eq!(of(id), of("ann"), "{id}, {fields}");
        }
        for (id, other) in [("ann%2Fa", "ann%2Fb"), ("%2Fann%2Fa", "%2Fann%2Fb"), ("a..%2Fann", "ann")] {
            assert_ne!(of(id), of(other), "{id}, {fields}");
        }
        assert_eq!(keys(&book, &[("path", "/x/../users/ann/posts?q=/../")]), of("ann"), "{fields}");
        // Where two servers find different users, it is refused.
        assert_eq!(of("ann/..%2Fbob%2Fx/.."), [None], "{fields}");
        for id in ["x/..%2Fann", "x/..;/ann", r"x/..\ann"] {
            assert_eq!(of(id), if fields == POSTS { of("ann") } else { vec![None] }, "{id}, {fields}");
        }
    }
}

#[test]
fn a_query_or_final_dots_make_no_captured_part_ambiguous() {
    let files = one("when: { path: { regex: '^/files/(?<name>.+)$' } }, per: [name]");
    assert_eq!(keys(&files, &[("path", "/files/a/x/..")]), keys(&files, &[("path", "/files/a/")]));
    let book = one("when: { path: { regex: '^/users/(?<id>[^/]+)' } }, per: [id]");
    assert_eq!(keys(&book, &[("path", "/x/../users/ann?q=1")]), keys(&book, &[("path", "/users/ann")]));
}

#[test]
fn a_route_parameter_is_found_without_the_escapes_that_a_segment_needs() {
    for (value, sent) in
        [("a/b", "a%2fb"), ("a?b#c", "a%3Fb%23c"), ("ab/", "ab%2F"), ("10.0.0.0/8", "10.1.2.3")]
    {
        let book = with(&format!("overrides: [{{ limit: a, values: ['{value}'], set: blocked }}]"), POSTS);
        let path = format!("/users/{sent}/posts");
        assert_eq!(names(&book, &[("path", &path)]), "a blocked", "{value}");
        if !sent.contains('.') {
            let by_name = [Attribute { name: "id", value: value.as_bytes() }];
            let counter = rules::Rule::of_customer(&book.domains["api"].rules[0], &by_name).unwrap().key;
            assert_eq!(keys(&book, &[("path", &path)]), [counter], "{value}");
        }
    }
}

#[test]
fn an_override_applies_to_a_captured_part_however_that_is_normalized() {
    for (steps, value, sent) in [
        ("{ path: lowercase }", "Mallory", ["Mallory", "mallory"]),
        ("{ id: lowercase }", "Mallory", ["Mallory", "mallory"]),
        ("{ path: lowercase }", "M%40x.com", ["m@x.com", "M%40x.com"]),
        ("{ id: trim }", "m%40x.com", ["m@x.com", "m%40x.com"]),
    ] {
        let in_file =
            |set| format!("normalize: {steps}\noverrides: [{{ limit: a, values: ['{value}'], set: {set} }}]");
        let mut stored = rules::StoredOverrides::default();
        let replaced = file(&in_file("{ limit: 5/s }"), POSTS);
        stored.set(
            &book(&replaced).domains["api"],
            rules::StoredOverride::new("a".into(), [("id".into(), value.into())].into(), "blocked".into()),
        );
        for book in [with(&in_file("blocked"), POSTS), book(&stored.append_to(&replaced).unwrap())] {
            for id in sent {
                assert_eq!(
                    names(&book, &[("path", &format!("/users/{id}/posts"))]),
                    "a blocked",
                    "{steps} {id}"
                );
            }
            assert_eq!(names(&book, &[("path", "/users/ann/posts")]), "a 1/s");
        }
    }
}

#[test]
fn a_customer_is_found_by_a_captured_name_in_any_spelling() {
    let book = with("normalize: { path: lowercase }", POSTS);
    for id in ["Ann@x.com", "ann@x.com", "Ann%40x.com"] {
        let by_name = [Attribute { name: "id", value: id.as_bytes() }];
        let counter = rules::Rule::of_customer(&book.domains["api"].rules[0], &by_name).unwrap().key;
        assert_eq!(keys(&book, &[("path", "/users/Ann@x.com/posts")]), [counter], "{id}");
    }
}

#[test]
fn a_part_that_is_captured_from_the_value_as_sent_has_the_steps_of_its_attribute() {
    let book = with(
        "normalize: { auth: [trim, lowercase] }",
        "when: { auth: { regex: '^Bearer (?<id>.+)$' } }, per: [id]",
    );
    let by_name = [Attribute { name: "id", value: b"Tok" }];
    let counter = rules::Rule::of_customer(&book.domains["api"].rules[0], &by_name).unwrap().key;
    for auth in ["Bearer tok", "Bearer Tok", "Bearer TOK "] {
        assert_eq!(keys(&book, &[("auth", auth)]), [counter], "{auth}");
    }
}

#[test]
fn an_override_of_a_network_applies_beside_a_captured_part() {
    let top =
        "normalize: { path: lowercase }\noverrides: [{ limit: a, values: [Acme, 10.0.0.0/8], set: blocked }]";
    let book = with(top, "when: { path: '/users/{id}' }, per: [id, ip]");
    let limits = ["10.1.1.1", "11.1.1.1"].map(|ip| names(&book, &[("path", "/users/Acme"), ("ip", ip)]));
    assert_eq!(limits, ["a blocked", "a 1/s"]);
}

#[test]
fn the_spellings_of_a_captured_part_share_one_stored_override() {
    let book = with("normalize: { path: lowercase }", POSTS);
    let (domain, mut stored) = (&book.domains["api"], rules::StoredOverrides::default());
    let of = |id: &str, limit: &str| {
        rules::StoredOverride::new("a".into(), [("id".into(), id.into())].into(), limit.into())
    };
    stored.set(domain, of("Acme", "blocked"));
    stored.set(domain, of("acme", "5/day"));
    assert_eq!(stored.iter().collect::<Vec<_>>(), [&of("acme", "5/day")]);
    assert_eq!(stored.newest(domain, &of("ACME", "")), Some(&of("acme", "5/day")));
}

#[test]
fn a_pattern_that_keeps_its_trailing_slash_matches_every_spelling_of_it() {
    for when in ["'/login/*'", "'*/login/'", "{ regex: '^/login/$' }"] {
        let book = with(
            "normalize: { path: [strip_query, strip_trailing_slash, lowercase] }",
            &format!("when: {{ path: {when} }}, per: [user]"),
        );
        for path in
            ["/login/", "//login/", "/%6cogin/", "/x/../login/", "/LOGIN/", "/login/?a=1", "/x/..;/login/"]
        {
            assert_eq!(keys(&book, &[("path", path), ("user", "a")]).len(), 1, "{when} {path}");
        }
        assert_eq!(keys(&book, &[("path", "/login"), ("user", "a")]), [], "{when}");
    }
}

#[test]
fn a_trailing_slash_earns_no_exemption_that_the_path_lacks_without_it() {
    for (unless, is_exempt) in [("'/docs/*'", false), ("[/docs, '/docs/*']", true)] {
        let book =
            with("normalize: { path: [strip_trailing_slash] }", &format!("unless: {{ path: {unless} }}"));
        let exempt = ["/docs", "/docs/", "/docs/a/"].map(|path| keys(&book, &[("path", path)]).is_empty());
        assert_eq!(exempt, [is_exempt, is_exempt, true], "{unless}");
    }
}

#[test]
fn a_segment_that_normalization_removes_selects_no_counter() {
    let book = one("when: { path: ['/users/{user}/**', '/me/**'] }, per: [user]");
    let of = |path| keys(&book, &[("path", path), ("user", "ann")]);
    assert_eq!(of("/users/bob/../../me/export"), of("/me/export"));
    assert_eq!(of("/users/bob/../../other"), of("/users/bob/export"));
    assert_eq!(keys(&book, &[("path", "/users/bob/../../me/export")]), of("/users/bob/export"));
}

#[test]
fn a_trailing_slash_before_the_query_of_a_url_selects_no_other_counter() {
    let book = with(
        "normalize: { url: [strip_trailing_slash] }",
        "when: { url: { regex: '^https://h/files/(?<name>[^?]+)$' } }, per: [name]",
    );
    let of = |url| keys(&book, &[("url", url)]);
    assert_eq!(of("https://h/files/a/?x=1"), of("https://h/files/a"));
}
