//! The client and the path that a log line supplies.

use super::*;
use crate::formats::Parser;

#[track_caller]
fn check(line: &str, proxies: Option<&str>, (attribute, expected): (&str, &str), warning: Option<&str>) {
    let time = TimeFormat { layout: None, zone: jiff::tz::TimeZone::UTC };
    let fields = Fields::new(&BTreeSet::from([attribute]), &[], &[], time).unwrap();
    let mut fields = fields.with_trusted_proxies(proxies.map(str::to_owned).as_slice()).unwrap();
    let record = Parser::default().parse(line, &mut fields).unwrap().unwrap();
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
