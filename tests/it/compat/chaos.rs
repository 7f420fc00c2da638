//! The `leasehold-chaos` program keeps the subcommands and exit codes of release 0.1.0.

use std::fs;
use std::path::Path;
use std::process::Command;

use leasehold_tests::binary::leasehold;
use leasehold_tests::machine::Permit;

/// With the field names of that release.
const SCENARIO: &str = r#"
topology = { nodes = 1, shards = 1 }
phases = { trouble_s = 300, calm_s = 1 }
limit = [{ name = "hot", amount = 4, period_s = 600, leased = false }]
load = [{ limits = ["hot"], doors = "nodes", rate = 10, ids = true }]
"#;

#[track_caller]
fn check(folder: &Path, arguments: &str, code: i32, text: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leasehold-chaos"));
    command.env("LEASEHOLD_BIN", leasehold()).env("LEASEHOLD_REQUIRE", "mount").current_dir(folder);
    let output = command.args(arguments.split(' ')).output().expect("the program starts");
    let printed = String::from_utf8_lossy(if code == 2 { &output.stderr } else { &output.stdout });
    assert!(output.status.code() == Some(code) && printed.contains(text), "{output:?}");
}

#[test]
fn a_scenario_is_run_checked_and_reported() {
    let (_permit, folder) = (Permit::acquire(), tempfile::tempdir().unwrap());
    let folder = folder.path();
    fs::write(folder.join("own.toml"), SCENARIO).unwrap();
    check(folder, "run own.toml --seed 7 --minutes 0.01 --out runs --loopback", 0, "passed");
    check(folder, "check runs/own-7/history.jsonl", 0, "passed");
    check(folder, "report runs", 0, "runs/report.md");

    let history = folder.join("runs/own-7/history.jsonl");
    fs::write(&history, fs::read_to_string(&history).unwrap().replace("over_limit", "allowed")).unwrap();
    check(folder, "check runs/own-7/history.jsonl", 1, "bounded_overshoot");
    check(folder, "report runs", 1, "runs/report.md");
    assert!(fs::read_to_string(folder.join("runs/own-7/report.md")).unwrap().contains("bounded_overshoot"));
}

#[test]
fn a_skipped_scenario_exits_0_unless_it_is_required_and_errors_exit_2() {
    let folder = tempfile::tempdir().unwrap();
    for (arguments, code, text) in [
        ("list", 0, "* kill-leaders"),
        ("run lossy-network --loopback", 0, "skipped"),
        ("run disk-full --loopback", 2, "LEASEHOLD_REQUIRE"),
        ("run nothing", 2, "nothing"),
        ("check nothing", 2, "nothing"),
        ("report .", 2, "history.jsonl"),
        ("planted --bin nothing", 2, "build it first"),
    ] {
        check(folder.path(), arguments, code, text);
    }
}
