//! Configurations and flags as people type them.

use super::*;

fn print(text: &str) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let mut command = leasehold(&["config", "print", &file(&folder, "c.yaml", text), "--output", "json"]);
    command.env("PORT", "7000").env_remove("UNSET").output().unwrap()
}

#[track_caller]
fn check_same(typed: &str, clean: &str) {
    let (typed, clean) = (print(typed), print(clean));
    assert!(clean.status.success(), "{clean:?}");
    assert_eq!(stdout(&typed), stdout(&clean), "{}", stderr(&typed));
}

#[test]
fn ordinary_spellings_mean_the_same_as_clean_ones() {
    check_same("clients: { listen: localhost:${PORT} }", "clients: { listen: 127.0.0.1:7000 }");
    check_same(
        "drain_seconds: 1m30s\nintake: { request_timeout_ms: 2 s }",
        "drain_seconds: 90\nintake: { request_timeout_ms: 2000 }",
    );
    check_same("drain_seconds: ${UNSET:-0s}", "drain_seconds: 0");
    check_same(
        "upstreams: ['n:${PORT}']\nwallet: { idle_ms: 3s }",
        "upstreams: [http://n:7000]\nwallet: { idle_ms: 3000 }",
    );
    for sidecar in ["# CR\rupstreams: [n:1]\r", "\u{feff}upstreams: [n:1]", r#"{"upstreams": ["n:1"]}"#] {
        check_same(sidecar, "upstreams: [n:1]");
    }
    let tls = "tls: { ca: a, certificate: b, key: c }\nupstreams:";
    check_same(&format!("{tls} [n:1, http://m:1]"), &format!("{tls} [https://n:1, http://m:1]"));
    check_ok(&["edge", "--check-config", "--upstream", "localhost:7600", "--http", "localhost:7000"], "ok");
    assert!(print("log: { level: warning }").status.success());
}

#[test]
fn an_ambiguous_value_gets_an_error_that_names_the_cause() {
    for (text, cause) in [
        ("data: ${UNSET}", "c.yaml:1:7: the environment variable UNSET is not set"),
        ("drain_seconds: 5\ndata:\u{a0}d\nrules: r", "line 2 has a no-break space"),
        ("drain_seconds: 500ms", "not a whole number of seconds"),
        ("clients: { listen: ':7600' }", "0.0.0.0:7600"),
        ("data: d\ncluster: { name: c, data: e, seeds: ['127.0.0.1:1'] }", "cluster.data"),
    ] {
        let output = print(text);
        assert!(output.status.code() == Some(2) && stderr(&output).contains(cause), "{output:?}");
    }
}

#[test]
fn doctor_accepts_a_new_relative_data_directory() {
    let folder = tempfile::tempdir().unwrap();
    file(&folder, "node.yaml", "clients: { listen: 127.0.0.1:0 }\nadmin: { listen: 127.0.0.1:0 }\ndata: d1");
    let output = leasehold(&["doctor", "node.yaml"]).current_dir(&folder).output().unwrap();
    assert!(stdout(&output).contains("d1, to be made: can be written"), "{output:?}");
}
