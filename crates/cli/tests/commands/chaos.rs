//! `leasehold chaos` with a user's rules, on its own cluster and against a running server.

use serde_json::Value;

use super::shapes::check_shape;
use super::*;

const LIMITS: &str = "domain: api
limits:
  - { name: login, when: { path: /login }, per: [ip], limit: 5/hour, algorithm: sliding_log, on_unavailable: deny }
  - { name: posts, when: { path: '/users/{id}' }, per: [id], limit: 5/hour }
";

/// The only node is down for a second, so each rule must apply its failure mode.
const OUTAGE: &str = r#"
topology = { nodes = 1, shards = 1, sidecars = 1 }
phases = { faults_s = 2, steady_s = 1 }
fault = [{ kind = "kill", target = "leader", at_s = 0.5, for_s = 1 }]
"#;

/// The exit code, the JSON of the only run, and the HTML report.
fn chaos(folder: &tempfile::TempDir, args: &[&str]) -> (i32, Value, String) {
    let mut command = leasehold(&[&["chaos", "--loopback", "--output", "json"], args].concat());
    let output = command.current_dir(folder).output().unwrap();
    let json: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    check_shape(include_str!("../../OUTPUT.md"), "leasehold chaos", &json);
    let report = std::fs::read_to_string(folder.path().join("leasehold-chaos.html")).unwrap_or_default();
    (output.status.code().unwrap(), json["runs"][0].clone(), report)
}

#[test]
fn an_outage_shows_each_rules_failure_mode_and_fails_a_threshold() {
    let folder = tempfile::tempdir().unwrap();
    let (rules, scenario) = (file(&folder, "rules.yaml", LIMITS), file(&folder, "outage.toml", OUTAGE));
    let (code, run, report) = chaos(&folder, &[&scenario, "--rules", &rules, "--max-fail-open", "0"]);
    let figure =
        |rule: usize, name: &str| run["rules"][rule][name].as_u64().unwrap_or_else(|| panic!("{run:#}"));
    assert_eq!(
        [figure(0, "overshoot"), figure(0, "fail_open"), figure(1, "overshoot_granted")],
        [0; 3],
        "{run:#}"
    );
    assert!(
        figure(0, "fault_denials") > 0 && figure(1, "fail_open") > 0 && figure(1, "failover_ms_max") > 0,
        "{run:#}"
    );
    assert_eq!(code, 10, "{run:#}");
    assert!(report.contains("fail-open admissions, and the maximum is 0") && report.contains("<svg"));
}

#[test]
fn measuring_finds_a_server_that_admits_more_than_the_rules_say() {
    let folder = tempfile::tempdir().unwrap();
    let rules = file(&folder, "rules.yaml", LIMITS);
    let dev = Dev::start(&rules);
    let log = file(&folder, "log.csv", "time,path,ip\n2025-01-01T00:00:00Z,/login,192.0.2.77\n");
    let measure = ["--endpoint", &dev.clients, "--duration", "2s", "--timeout", "10s", "--rules"];

    let (code, run, report) = chaos(&folder, &[&measure[..], &[&rules, "--traffic", &log]].concat());
    assert_eq!((code, &run["rules"][0]["admitted"]), (0, &Value::from(5)), "{run:#}");
    assert!(
        run["warnings"][0].as_str().unwrap().ends_with("api/posts") && !report.contains("192.0.2.77"),
        "{run:#}"
    );

    let stricter = file(&folder, "stricter.yaml", &LIMITS.replace("5/hour", "2/hour"));
    let (code, run, _) = chaos(&folder, &[&measure[..], &[&stricter]].concat());
    assert_eq!((code, &run["rules"][0]["overshoot"]), (10, &Value::from(3)), "{run:#}");
}

#[test]
fn the_debt_of_post_paid_rules_is_not_overshoot() {
    let folder = tempfile::tempdir().unwrap();
    let rule = |algorithm| {
        format!("- {{ name: {algorithm}, limit: 100/year, post_paid: true, algorithm: {algorithm} }}\n")
    };
    let limits = ["token_bucket", "fixed_window", "sliding_log", "sliding_counter"].map(rule).concat();
    let rules = file(&folder, "rules.yaml", &format!("domain: llm\nlimits:\n{limits}"));
    let (dev, log) = (Dev::start(&rules), file(&folder, "log.csv", "t,cost\n1,70\n"));
    let measure = ["--endpoint", &dev.clients, "--duration", "1s", "--timeout", "10s"];
    let (code, run, _) = chaos(&folder, &[&measure[..], &["--rules", &rules, "--traffic", &log]].concat());
    assert_eq!((code, &run["rules"][0]["admitted"]), (0, &Value::from(2)), "{run:#}");
}

#[test]
fn a_scenario_that_cannot_run_here_says_what_it_needs_and_fails() {
    let folder = tempfile::tempdir().unwrap();
    for more in [&[][..], &["--allow-skipped"], &["--regions", "eu,us,ap", "--rtt", "20ms,eu-us=80ms"]] {
        let (code, run, report) = chaos(&folder, &[&["lossy-network"], more].concat());
        assert_eq!((code, &run["verdict"], &*report), (1, &Value::from("skipped"), ""));
        assert!(run["reasons"][0].as_str().unwrap().starts_with("needs root"), "{run}");
    }
}

#[test]
fn mistakes_exit_2_before_anything_starts() {
    let folder = tempfile::tempdir().unwrap();
    let (rules, outage) = (file(&folder, "rules.yaml", LIMITS), file(&folder, "outage.toml", OUTAGE));
    let typo = file(&folder, "typo.toml", &OUTAGE.replace("for_s", "for"));
    check_fails(&["chaos", &typo], 2, "typo.toml:4: fault[0].for: unknown field");
    check_fails(&["chaos", &outage], 2, "or pass --rules");
    check_fails(&["chaos", &rules], 2, "write --rules");
    check_fails(&["chaos", "--rules", &rules, "--only", "logon"], 2, "logon");
    check_fails(&["chaos", "--rules", &rules, "--rate", "2001"], 2, "--rate");
    check_fails(&["chaos", "--traffic", "access.log"], 2, "--rules");
    check_fails(&["chaos", "--regions", "eu,us", "--rtt", "eu-ap=80ms"], 2, "name two of eu, us");
    check_ok(&["chaos", "--print", "kill-owners"], "[[fault]]");
    check_ok(&["chaos", "--list"], "libfaketime");
}
