//! The client and the path that a log line supplies.

use super::*;
use crate::formats::Parser;

#[track_caller]
fn check(line: &str, proxies: Option<&str>, (attribute, expected): (&str, &str), warning: Option<&str>) {
    let time = TimeFormat { layout: None, zone: jiff::tz::TimeZone::UTC };
    let fields = Fields::new(&BTreeSet::from([attribute]), &[], &[], time).unwrap();
    let mut fields = fields.with_trusted_proxies(proxies.map(str::to_owned).as_slice()).unwrap();
    let mut parser = Parser::default();
    let record = line.lines().find_map(|line| parser.parse(line, &mut fields).unwrap()).unwrap();
    assert_eq!(record.values[0].as_deref(), Some(expected));
    let warnings = fields.warnings().concat();
    assert!(warning.map_or(warnings.is_empty(), |text| warnings.contains(text)), "{warnings}");
}

fn nginx(request: &str, header: &str) -> String {
    format!(r#"10.0.0.1 - - [04/Mar/2026:10:00:00 +0000] "{request} HTTP/1.1" 200 5 "-" "c" "{header}""#)
}

#[test]
fn only_a_trusted_peer_forwards_the_client() {
    let line = nginx("GET /", "203.0.113.9, 192.0.2.1, 10.0.0.2");
    check(&line, Some("10.0.0.0/8"), ("ip", "192.0.2.1"), None);
    check(&line, Some("10.0.0.2"), ("ip", "10.0.0.1"), None);
    check(&line, None, ("ip", "10.0.0.1"), Some("--trusted-proxies"));
    check(&nginx("GET /", "unknown"), Some("10.0.0.0/8"), ("ip", "10.0.0.1"), None);
}

#[test]
fn an_id_that_is_a_long_integer_keeps_every_digit() {
    for id in ["18446744073709551615", "18446744073709551617", "-340282366920938463463374607431768211455"] {
        check(&format!(r#"{{"ts":1772618400,"user": {id} }}"#), None, ("user", id), None);
        check(&format!(r#"{{"ts":1772618400,"jwt":{{"user":[{id},1]}}}}"#), None, ("user", id), None);
    }
}

#[test]
fn a_path_without_a_slash_is_completed_or_reported() {
    check(r#"{"ts":1772618400,"reqPath":"login"}"#, None, ("path", "/login"), None);
    check(r#"{"ts":1772618400,"path":"login"}"#, None, ("path", "login"), Some("slash"));
}

#[test]
fn a_repeated_method_is_not_the_path() {
    for request in ["POST POST /login", "POST ANY /login"] {
        check(&nginx(request, "-"), None, ("path", "/login"), None);
        check(&nginx(request, "-"), None, ("method", "POST"), None);
    }
}

#[test]
fn escapes_in_an_access_log_are_decoded() {
    for (logged, path) in [
        (r"/caf\xC3\xA9", "/café"),
        (r"/a\x5Cb\\c", r"/a\b\c"),
        (r#"/\"a\""#, r#"/"a""#),
        (r"/caf\xE9", r"/caf\xE9"),
        (r"/\xyz\x4", r"/\xyz\x4"),
    ] {
        check(&nginx(&format!("GET {logged}"), "-"), None, ("path", path), None);
    }
}

#[test]
fn a_wrapped_line_wins_over_the_path_of_its_shipper() {
    let line = serde_json::json!({ "path": "/var/log/access.log", "ip": "192.0.2.1", "message": nginx("GET /login", "-") });
    check(&line.to_string(), None, ("path", "/login"), None);
    check(&line.to_string(), None, ("ip", "192.0.2.1"), None);
    check(
        r#"{"time":1772618400,"path":"/login","message":"path=/a time=3"}"#,
        None,
        ("path", "/login"),
        None,
    );
}

#[test]
fn a_wrapped_line_wins_over_the_host_of_its_shipper() {
    for message in [
        r#"[2026-03-04T10:00:00.000Z] "GET / HTTP/2" 200 - 0 5 3 2 "-" "curl" "id" "shop.example" "10.0.0.1:80""#,
        r#"{"time":"2026-03-04T10:00:00Z","authority":"shop.example"}"#,
        r#"{"timestamp":"2026-03-04T10:00:00Z","host":"shop.example"}"#,
        r#"{"time_local":"04/Mar/2026:10:00:00 +0000","host":"shop.example"}"#,
        r#"{"ts":1772618400.5,"request":{"host":"shop.example"}}"#,
        &format!("shop.example:443 {}", nginx("GET /", "-")),
    ] {
        let line = serde_json::json!({ "host": "machine-1", "message": message });
        check(&line.to_string(), None, ("host", "shop.example"), None);
    }
}

#[test]
fn a_local_hour_that_occurs_twice_takes_two_hours() {
    let zone = jiff::tz::TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
    let local = ["01:50", "02:10", "02:35", "02:55", "02:05", "02:30", "02:50", "03:10"];
    let minutes = [0, 20, 45, 65, 75, 100, 120, 140];
    for is_descending in [false, true] {
        let time = TimeFormat { layout: None, zone: zone.clone() };
        let mut fields = Fields::new(&BTreeSet::new(), &[], &[], time).unwrap();
        let mut lines: Vec<_> = local.into_iter().zip(minutes).collect();
        if is_descending {
            lines.reverse();
        }
        for (time, minute) in lines {
            let record = fields.record([("time", &*format!("2026-10-25 {time}:00"))]).unwrap();
            assert_eq!(record.at.0 / 1_000_000_000, 1_792_885_800 + minute * 60, "{time}");
        }
    }
}

#[test]
fn ports_and_a_final_dot_are_dropped_as_by_the_server() {
    let line =
        r#"{"ts":1772618400,"host":"API.example.com.:443","downstream_remote_address":"192.0.2.4:5000"}"#;
    check(line, None, ("host", "api.example.com"), None);
    for attribute in ["ip", "client_ip", "remote_address"] {
        check(line, None, (attribute, "192.0.2.4"), None);
    }
}

#[test]
fn a_malformed_host_is_spelled_as_by_the_server() {
    for (logged, host) in [
        ("Café.Example:8443", "café.example"),
        ("Shop.Example:80:80", "shop.example"),
        ("My Shop.", "my shop"),
        ("ann@[2001:DB8::1]:443", "[2001:db8::1]"),
    ] {
        check(&format!(r#"{{"ts":1772618400,"host":"{logged}"}}"#), None, ("host", host), None);
    }
}

/// The Unix time of a line's request.
fn seconds(line: &str, map: &[(String, String)], layout: Option<&str>) -> u64 {
    let time = TimeFormat { layout: layout.map(str::to_owned), zone: jiff::tz::TimeZone::UTC };
    let mut fields = Fields::new(&BTreeSet::new(), map, &[], time).unwrap();
    Parser::default().parse(line, &mut fields).unwrap().unwrap().at.0 / 1_000_000_000
}

#[test]
fn a_duration_named_time_is_not_the_time_of_the_request() {
    for (line, expected) in [
        (r#"{"time":0.003,"timestamp":"2026-03-04T10:00:00Z"}"#, 1_772_618_400),
        (r#"{"Time":46085,"ts":1772618400}"#, 1_772_618_400),
        (r#"{"msec":12,"time_local":"04/Mar/2026:10:00:00 +0000"}"#, 1_772_618_400),
        (r#"{"time":"12ms","ts":1772618400}"#, 1_772_618_400),
        (r#"{"time":"1.5 µs","ts":1772618400}"#, 1_772_618_400),
        (r#"{"time":"0.003","time_local":"04/Mar/2026:10:00:00 +0000"}"#, 1_772_618_400),
        (r#"{"log":"{\"time\":3}","stream":"stdout","time":"2026-03-04T10:00:00Z"}"#, 1_772_618_400),
        (r#"{"time":1772618400,"created_at":"2020-01-01T00:00:00Z"}"#, 1_772_618_400),
        (r#"{"time":3,"date":"2026-03-04"}"#, 3),
        (r#"{"t":3,"created_at":"2020-01-01T00:00:00Z"}"#, 3),
    ] {
        assert_eq!(seconds(line, &[], None), expected, "{line}");
    }
    let line = r#"{"time":3,"ts":1772618400,"log":{"time":1772618400}}"#;
    assert_eq!(seconds(line, &[("time".to_owned(), "time".to_owned())], None), 3);
    assert_eq!(seconds(line, &[], Some("unix")), 3);
}

#[test]
fn a_wrapped_line_wins_over_the_time_of_its_shipper() {
    let (request, shipped) = ("2026-03-04T10:00:00Z", "2026-03-05T00:00:00Z");
    let wrapped = |outer: &str, inner: &str| {
        let line = serde_json::json!({ outer: shipped, "message": format!(r#"{{"{inner}":"{request}"}}"#) });
        seconds(&line.to_string(), &[], None)
    };
    for outer in ["time", "timestamp", "@timestamp"] {
        for inner in ["time", "timestamp", "ts", "start_time", "StartUTC"] {
            assert_eq!(wrapped(outer, inner), 1_772_618_400, "{outer} around {inner}");
        }
        assert_eq!(wrapped(outer, "created_at"), 1_772_668_800, "{outer} around a payload");
    }
}

#[test]
fn the_start_of_a_request_and_the_finest_time_win() {
    let traefik = r#"{"StartUTC":"2026-03-04T10:00:00.5Z","time":"2026-03-04T10:09:00Z"}"#;
    assert_eq!(seconds(traefik, &[], None), 1_772_618_400);
    assert_eq!(seconds(traefik, &[("time".to_owned(), "time".to_owned())], None), 1_772_618_940);
    let nginx = r#"{"msec":"1772618400.2","time_local":"04/Mar/2026:10:09:00 +0000"}"#;
    assert_eq!(seconds(nginx, &[], None), 1_772_618_400);
}

#[test]
fn what_a_client_sends_does_not_replace_its_path_or_address() {
    let line = r#"{"ts":1772618400,"req":{"url":"/login","remoteAddress":"203.0.113.7","query":{"url":"/a","ip":"192.0.2.1"}}}"#;
    check(line, None, ("path", "/login"), None);
    check(line, None, ("ip", "203.0.113.7"), None);
    check(r#"{"ts":1772618400,"req":{"url":"/login"},"query":{"url":"/a"}}"#, None, ("path", "/login"), None);
    let kong = r#"{"ts":1772618400,"request":{"headers":{"host":"a.test"}},"service":{"host":"up.test"}}"#;
    check(kong, None, ("host", "a.test"), None);
    let line = r#"{"ts":1772618400,"request":{"remote_ip":"10.0.0.1","headers":{"X-Forwarded-For":["192.0.2.1","203.0.113.7"]}}}"#;
    check(line, Some("10.0.0.0/8"), ("ip", "203.0.113.7"), None);
}

#[test]
fn the_header_of_rfc_5424_is_not_part_of_the_line() {
    let envoy = r#"[2026-03-04T10:00:00.000Z] "GET / HTTP/1.1" 200 - 0 1 2 3 "203.0.113.7" "c" "id" "h" "10.0.0.1:80""#;
    for message in [envoy, "\u{feff}{\"ts\":1772618400,\"ip\":\"203.0.113.7\"}", "at=info ip=203.0.113.7"] {
        for data in ["-", r#"[origin ip="192.0.2.1"][meta n="1"]"#] {
            let line = format!("<190>1 2026-03-04T10:00:00Z web1 envoy 812 - {data} {message}");
            check(&line, None, ("ip", "203.0.113.7"), None);
        }
    }
}

#[test]
fn a_user_agent_in_the_w3c_format_is_decoded() {
    for row in ["2026-03-04\t10:00:00\tBad%20Bot/1.0", "2026-03-04 10:00:00 Bad+Bot/1.0"] {
        check(
            &format!("#Fields: date time cs(User-Agent)\n{row}"),
            None,
            ("user_agent", "Bad Bot/1.0"),
            None,
        );
    }
}
