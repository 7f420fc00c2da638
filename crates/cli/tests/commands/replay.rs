//! `leasehold simulate --rules`: every log format gives the answers that a node would.

use std::io::Write as _;

use serde_json::json;

use super::*;

const LOGIN: &str = "domain: web\nlimits:\n\
    - { name: login, when: { path: /login }, per: [ip], limit: 2/min, algorithm: sliding_log }\n";

fn replay(rules: &str, log: impl AsRef<[u8]>, flags: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    file(&folder, "rules.yaml", rules);
    file(&folder, "strict.yaml", &rules.replace("2/min", "1/min"));
    std::fs::write(folder.path().join("log"), log).unwrap();
    leasehold(&["simulate", "--rules", "rules.yaml", "log"])
        .args(flags)
        .current_dir(&folder)
        .output()
        .unwrap()
}

fn report(rules: &str, log: impl AsRef<[u8]>, flags: &[&str]) -> Value {
    let output = replay(rules, log, &[flags, &["--output", "json"]].concat());
    assert!(output.status.success(), "{output:?}");
    let report = serde_json::from_slice(&output.stdout).unwrap();
    shapes::check_shape(include_str!("../../../../docs/replay.md"), "JSON output", &report);
    report
}

/// A header and four lines out of order, in which `SS` is the second.
fn log(header: &str, line: &str) -> String {
    header.to_owned() + &["04", "01", "03", "02"].map(|second| line.replace("SS", second) + "\n").concat()
}

fn csv() -> String {
    log("time,ip,path\n", "2026-12-25T06:00:SSZ,192.0.2.4,/login")
}

#[track_caller]
fn check(log: impl AsRef<[u8]>, flags: &[&str]) {
    let report = report(LOGIN, log, flags);
    let expected = json!([{
        "rule": "login", "key": "ip=192.0.2.4", "limited": 2, "first": "2026-12-25T06:00:03Z", "last": "2026-12-25T06:00:04Z",
    }]);
    assert_eq!((&report["results"][0]["keys"], &report["unreadable"]), (&expected, &json!(0)));
}

#[test]
fn every_format_gives_the_same_result() {
    for line in [
        r#"192.0.2.4 - - [25/Dec/2026:07:00:SS +0100] "POST /login?n=SS HTTP/1.1" 200 5 "-" "a \"b\"""#,
        r#"example.com:443 ::ffff:192.0.2.4 - ann [25/Dec/2026:06:00:SS +0000] "GET /login HTTP/2.0" 200 -"#,
        r#"[2026-12-25T06:00:SS.000Z] "GET /login HTTP/2" 200 - 0 5 3 2 "10.0.0.1SS, 192.0.2.4" "curl" "id" "h" "10.0.0.1:80""#,
        r#"{"ts": 17981784SS.0, "request": {"remote_ip": "192.0.2.4", "uri": "/login"}}"#,
        r#"{"@timestamp": 17981784SS000, "remote_addr": "192.0.2.4:50SS", "request": "GET /login HTTP/1.1"}"#,
    ] {
        check(log("", line), &[]);
    }
    check(
        log("\u{feff}Date;Time;Client IP;URL\r\n", "25.12.2026;06:00:SS;192.0.2.4;\"https://h/login?a;b\"\r"),
        &[],
    );
    check(log("t_ms\tclient\n", "17981784SS000\t192.0.2.4"), &["--map", "ip=client", "--set", "path=/login"]);
    let american = log("time,ip,path\n", "12/25/2026 01:00:SS,192.0.2.4,/login");
    assert!(stderr(&replay(LOGIN, &american, &[])).contains("--time-format"));
    check(american, &["--time-format", "%m/%d/%Y %H:%M:%S", "--time-zone", "America/New_York"]);
    check(format!("\u{feff}{}", csv()).encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(), &[]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(csv().as_bytes()).unwrap();
    check(gzip.finish().unwrap(), &[]);
}

#[test]
fn unreadable_and_late_lines_are_counted_and_missing_fields_are_named() {
    let damaged = format!("{}\"open\n{}\nsoon,a,b\n1798178405,a,b\n", csv(), "x".repeat(300_000));
    let read = report(LOGIN, damaged, &["--sort-buffer", "0"]);
    assert_eq!(
        [&read["requests"], &read["unreadable"], &read["first_unreadable"]["line"], &read["out_of_order"]],
        [5, 3, 6, 3]
    );
    assert!(stderr(&replay(LOGIN, "t,client\n1,a\n", &[])).contains("--map ip=FIELD with one of: client, t"));
    assert_eq!(replay(LOGIN, csv(), &["--map", "cost=bytes"]).status.code(), Some(1));
    assert_eq!(replay(LOGIN, "nonsense\n", &[]).status.code(), Some(1));
}

#[test]
fn a_request_is_charged_to_all_rules_or_none_and_a_shadow_rule_limits_nobody() {
    let rules = "domain: web\nlimits:\n- { name: each, per: [key], limit: 5/hour }\n- { name: all, limit: 8/hour }\n\
                 - { name: trial, limit: 1/hour, shadow: true }\n";
    let result = &report(rules, "t,key,cost\n1,a,5\n2,a,3\n3,b,3\n4,c,\n7200,a,5\n", &[])["results"][0];
    assert_eq!(
        [&result["allowed"], &result["rules"][0]["limited"], &result["rules"][1]["limited"]],
        [3, 1, 1]
    );
    assert_eq!(result["rules"][2]["limited"], 4);
}

#[test]
fn route_captures_and_ratelimit_files_are_replayed() {
    let route = "domain: web\nlimits:\n- { name: posts, when: { path: { route: '/users/{id}/*' } }, per: [id], limit: 1/min }\n";
    let rule =
        &report(route, "t,path\n1,/users/1/a\n2,/users/2/a\n3,/users/1/b\n", &[])["results"][0]["rules"][0];
    assert_eq!((&rule["limited"], &rule["missing_attributes"]), (&json!(1), &json!([])));
    let ratelimit = "domain: web\ndescriptors:\n- { key: remote_address, rate_limit: { unit: minute, requests_per_unit: 3 } }\n";
    assert_eq!(report(ratelimit, csv(), &[])["results"][0]["limited"], 1);
}

#[test]
fn rule_files_are_compared_and_logs_are_merged() {
    let compared = report(LOGIN, csv(), &["--against", "strict.yaml"]);
    assert_eq!(compared["difference"], json!({ "newly_limited": 1, "newly_allowed": 0 }));
    let merged = report(LOGIN, "t\n1\n2\n3\n", &["log", "log", "--sort-buffer", "0"]);
    assert_eq!([&merged["requests"], &merged["out_of_order"]], [9, 0]);
    let each = stdout(&replay(LOGIN, csv(), &["--each"]));
    let lines: Vec<_> =
        each.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["line"].take()).collect();
    assert_eq!(lines, [4, 2]);
}

#[test]
fn text_from_a_log_stays_text() {
    let hostile = log(
        r#"{"t": "\u001b[2J"}"#,
        "\n{\"t\": 1SS, \"path\": \"/login\", \"ip\": \"<script>\\u001b\\u009b\\nX\"}",
    );
    for format in ["table", "svg", "json"] {
        let output = replay(LOGIN, &hostile, &["--output", format]);
        let text = stdout(&output) + &stderr(&output);
        assert!(
            text.contains("script") && !text.contains(['\u{1b}', '\u{9b}']) && !text.contains("\nX"),
            "{text}"
        );
    }
    let svg = stdout(&replay(LOGIN, &hostile, &["--output", "svg"]));
    assert!(!svg.contains("<script"));
    leasehold_plot::well_formed(&svg).unwrap();
}
