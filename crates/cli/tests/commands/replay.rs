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

const NGINX: &str =
    r#"192.0.2.4 - - [25/Dec/2026:06:00:SS +0000] "GET /login HTTP/1.1" 200 5 "-" "a: b | c""#;
const ISTIO: &str = r#"[2026-12-25T06:00:SS.000Z] "GET /login HTTP/2" 200 - via_upstream - "-" 0 5 3 2 "-" "curl" "id" "h" "10.0.0.1:80" inbound|80|| 127.0.0.6:1 10.0.0.1:80 192.0.2.4:40SS - default"#;
const HAPROXY: &str = r#"::ffff:192.0.2.4:40SS [25/Dec/2026:06:00:SS.000] web~ app/s1 0/0/-1/2/+3 200 9 - - ---- 1/1/0/0/0 0/0 {h|a b} "GET https://h/login HTTP/2.0" 0/0/0/0/0 h/TLSv1.3"#;

#[test]
fn logs_of_load_balancers_and_cdns_give_the_same_result() {
    let elb = r#"2026-12-25T06:00:SS.000000Z lb 192.0.2.4:40SS - -1 -1 -1 503 - 0 5 "GET https://h:443/login?a=<b> HTTP/1.1" "curl" - -"#;
    for line in [
        elb,
        &format!("h2 {elb}"),
        r#"2026-12-25T06:00:SS+00:00 heroku[router]: at=info method=GET path="/login" fwd="192.0.2.4" status=200"#,
        r#"{"ClientIP":"192.0.2.4","ClientRequestURI":"/login?a","EdgeStartTimestamp":17981784SS000000000}"#,
        r#"{"httpRequest":{"remoteIp":"192.0.2.4","requestUrl":"https://h/login"},"timestamp":"2026-12-25T06:00:SSZ"}"#,
        r#"{"client_ip":"192.0.2.4","request":{"uri":"/login"},"service":{"path":"/"},"started_at":17981784SS000}"#,
        r#"{"ip":"192.0.2.4","requestTime":"25/Dec/2026:06:00:SS +0000","resourcePath":"/login"}"#,
    ] {
        check(log("", line), &[]);
    }
    let header = "#Version: 1.0\n#Fields: date time s-ip c-ip cs-uri-stem time-taken\n";
    for separator in [" ", "\t"] {
        check(log(header, &"2026-12-25 06:00:SS 10.0.0.1 192.0.2.4 /login 3".replace(' ', separator)), &[]);
    }
}

#[test]
fn lines_are_found_inside_what_container_runtimes_and_syslog_add() {
    for line in [NGINX, ISTIO, HAPROXY, r#"{"ts": 17981784SS, "ip": "192.0.2.4", "uri": "/login"}"#] {
        for prefix in [
            "",
            "web-1  | ",
            "[pod/web/proxy] 2027-01-01T00:00:00.1Z ",
            "2027-01-01T00:00:00.1Z stdout F ",
            "Jan  1 00:00:00 lb proxy[7]: ",
        ] {
            check(log("", &format!("{prefix}{line}")), &[]);
        }
        let docker =
            json!({ "log": format!("{line}\n"), "stream": "stdout", "time": "2027-01-01T00:00:00Z" });
        check(log("", &docker.to_string()), &[]);
        check(log("", &json!({ "message": line }).to_string()), &[]);
    }
}

#[test]
fn the_client_of_an_address_list_is_the_last_that_is_not_a_proxy() {
    let nginx = |client: &str| log("", &NGINX.replace("192.0.2.4", client));
    for list in ["192.0.2.4, 10.0.0.1", "192.0.2.4,10.0.0.1,fd00::1", "203.0.113.1SS, 192.0.2.4, 10.0.0.1"] {
        for client in ["LIST", "\"LIST\"", "h:443 LIST", "LIST 10.0.0.2", "10.0.0.2 (LIST)"] {
            check(nginx(&client.replace("LIST", list)), &[]);
        }
        check(log("t,X-Forwarded-For,path\n", &format!("17981784SS,\"{list}\",/login")), &[]);
        let forwarded = format!("\"{}\" \"curl\"", list.replace("SS", ""));
        check(log("", ISTIO).replacen("\"-\" \"curl\"", &forwarded, 2), &[]);
    }
    let behind_cdn = nginx("192.0.2.4, 198.51.100.1SS");
    assert!(stderr(&replay(LOGIN, &behind_cdn, &[])).contains("--trusted-proxies"));
    check(behind_cdn, &["--trusted-proxies", "198.51.100.0/24"]);
    assert!(stderr(&replay(LOGIN, nginx("-") + &log("", NGINX), &[])).contains("requests without ip: 4"));
}

#[test]
fn a_number_that_could_be_a_date_needs_its_format() {
    for (log, format, from) in [
        ("time\n46085.0416666667\n", "spreadsheet", "2026-03-04T01:00:00Z"),
        ("time;ip\n46085,5;a\n", "spreadsheet", "2026-03-04T12:00:00Z"),
        ("date,time\n46085,0.25\n", "spreadsheet", "2026-03-04T06:00:00Z"),
        ("time\n46085\n", "unix", "1970-01-01T12:48:05Z"),
        ("time\n202603041000\n", "%Y%m%d%H%M", "2026-03-04T10:00:00Z"),
    ] {
        let refused = replay(LOGIN, log, &[]);
        assert!(!refused.status.success() && stderr(&refused).contains("column \"time\""), "{refused:?}");
        assert_eq!(report(LOGIN, log, &["--time-format", format])["from"], from);
    }
    assert_eq!(report(LOGIN, "t\n0\n46085\n", &[])["requests"], 2);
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

#[test]
fn ipv6_clients_count_by_the_given_prefix() {
    let log = log("time,ip,path\n", "2026-12-25T06:00:SSZ,2001:db8::SS,/login");
    let limited = |flags| report(LOGIN, &log, flags)["results"][0]["keys"].as_array().unwrap().len();
    assert_eq!([limited(&[]), limited(&["--v6-prefix", "128"])], [1, 0]);
}

#[test]
fn more_logs_than_the_soft_limit_on_open_files_are_merged() {
    let folder = tempfile::tempdir().unwrap();
    file(&folder, "rules.yaml", LOGIN);
    for index in 0..100 {
        file(&folder, &format!("{index}.csv"), &csv());
    }
    let script = r#"ulimit -Sn 64 && exec "$0" simulate --rules rules.yaml *.csv"#;
    let mut shell = Command::new("sh");
    let output =
        shell.args(["-c", script, env!("CARGO_BIN_EXE_leasehold")]).current_dir(&folder).output().unwrap();
    assert!(stdout(&output).starts_with("400 requests"), "{output:?}");
}
