//! The chaos harness cleans up between scenarios, and when it is interrupted or killed during one.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::require::missing;
use leasehold_tests::{Deadline, Process};
use rustix::process::Signal;

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(120);

const SCENARIO: &str = r#"
about = "It is ended long before it ends."
topology = { nodes = 1, shards = 1 }
phases = { trouble_s = 300 }

[[limit]]
name = "hot"
amount = 40
period_s = 1

[[load]]
limits = ["hot"]
doors = "nodes"
rate = 10
"#;

/// The test ends before this fault starts, but scheduling it makes the harness mount a small file system.
const DISK_FULL: &str = r#"
[[fault]]
kind = "disk-full"
target = "node"
at_s = 290
for_s = 1
"#;

/// Signals the harness during a scenario, and asserts that nothing leaks. Returns its exit code, or `None` if this
/// machine cannot run the scenario.
fn end_midway(signal: Signal, scenario: &str, more: &[&str]) -> Option<Option<i32>> {
    let folder = tempfile::tempdir().expect("a folder");
    let (file, out, temporary) =
        (folder.path().join("long.toml"), folder.path().join("out"), folder.path().join("temporary"));
    fs::write(&file, scenario).expect("the folder is writable");
    fs::create_dir(&temporary).expect("a new folder");
    let mut command = Command::new(leasehold());
    command.arg("chaos").arg(&file).arg("--out").arg(&out).args(more);
    // Child processes inherit `TMPDIR`, which identifies them later.
    command.env("TMPDIR", &temporary).process_group(0);
    let mut harness = Process::spawn("chaos", &mut command);

    let history = out.join("long-1/history.jsonl");
    let deadline = Deadline::after(WITHIN);
    while !fs::read_to_string(&history).is_ok_and(|text| text.contains("\"trouble\"")) {
        if harness.printed().contains(": skipped") {
            missing("namespaces");
            return None;
        }
        assert!(
            harness.is_running() && !deadline.passed(),
            "the fault phase did not start:\n{}",
            harness.printed()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    let started = processes(&temporary);
    assert!(started.iter().any(|process| is_node(process)), "{started:?} includes no node");
    let own = namespaces(Path::new("/proc/self"));
    let theirs: BTreeSet<PathBuf> = started.iter().flat_map(|process| namespaces(process)).collect();
    let created: BTreeSet<&PathBuf> = theirs.difference(&own).collect();
    assert_eq!(created.is_empty(), more.contains(&"--loopback"), "{created:?}");

    harness.signal(signal);
    let ended = harness.wait(WITHIN);
    let leftovers = || {
        let running = processes(&temporary).len();
        let files = fs::read_dir(&temporary).expect("the temporary folder is readable").count();
        let held =
            all_processes().iter().flat_map(|process| namespaces(process)).any(|one| created.contains(&one));
        (running, files, held)
    };
    let cleaned_up = Deadline::after(WITHIN).poll(|| (leftovers() == (0, 0, false)).then_some(()));
    assert!(cleaned_up.is_some(), "processes, files, and whether a namespace is left: {:?}", leftovers());
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("/proc is readable");
    assert!(!mounts.contains(&*temporary.to_string_lossy()), "{mounts}");
    Some(ended.code())
}

fn all_processes() -> Vec<PathBuf> {
    let listed = fs::read_dir("/proc").expect("/proc is readable").filter_map(Result::ok);
    let is_number =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().parse::<u32>().is_ok());
    listed.map(|entry| entry.path()).filter(is_number).collect()
}

/// The processes whose environment contains `marker`.
fn processes(marker: &Path) -> Vec<PathBuf> {
    let marker = marker.as_os_str().as_encoded_bytes();
    let has_marker = |process: &PathBuf| {
        let environment = fs::read(process.join("environ")).unwrap_or_default();
        environment.windows(marker.len()).any(|part| part == marker)
    };
    all_processes().into_iter().filter(has_marker).collect()
}

fn is_node(process: &Path) -> bool {
    fs::read_to_string(process.join("cmdline")).is_ok_and(|line| line.contains("\0node\0--config\0"))
}

/// The ids of a process's network, mount and PID namespaces.
fn namespaces(process: &Path) -> BTreeSet<PathBuf> {
    ["net", "mnt", "pid"]
        .iter()
        .filter_map(|kind| fs::read_link(process.join("ns").join(kind)).ok())
        .collect()
}

#[test]
fn a_harness_that_is_interrupted_leaves_no_process_namespace_mount_or_file() {
    let ended = end_midway(Signal::INT, &format!("{SCENARIO}{DISK_FULL}"), &[]);
    assert!(matches!(ended, None | Some(Some(130))), "{ended:?}");
}

#[test]
fn a_harness_that_is_killed_leaves_no_process_namespace_mount_or_file() {
    let ended = end_midway(Signal::KILL, &format!("{SCENARIO}{DISK_FULL}"), &[]);
    assert!(matches!(ended, None | Some(None)), "{ended:?}");
}

#[test]
fn a_killed_harness_cleans_up_in_loopback_mode() {
    assert_eq!(end_midway(Signal::KILL, SCENARIO, &["--loopback"]), Some(None));
}

#[test]
fn a_scenario_starts_while_packets_of_the_previous_one_are_still_delayed() {
    let folder = tempfile::tempdir().expect("a folder");
    let (distant, next) = (folder.path().join("distant.toml"), folder.path().join("next.toml"));
    let scenario = SCENARIO
        .replace(
            "nodes = 1, shards = 1",
            r#"nodes = 2, shards = 2, regions = ["a", "b"], between_regions_ms = 75"#,
        )
        .replace("trouble_s = 300", "faults_s = 1, recovery_s = 1, steady_s = 1");
    fs::write(&distant, scenario).expect("the folder is writable");
    fs::write(&next, SCENARIO).expect("the folder is writable");
    let mut command = Command::new(leasehold());
    command.arg("chaos").args([&distant, &next]).arg("--out").arg(folder.path()).process_group(0);

    let mut harness = Process::spawn("chaos", &mut command);

    let history = folder.path().join("next-1/history.jsonl");
    Deadline::after(3 * WITHIN).poll(|| (history.exists() || !harness.is_running()).then_some(()));
    assert!(history.exists(), "{}", harness.printed());
    if !harness.printed().contains("in network namespaces") {
        missing("namespaces");
    }
    harness.signal(Signal::INT);
    harness.wait(WITHIN);
}

#[test]
fn invariants_map_to_the_same_guarantees_as_in_the_simulator() {
    let simulator = include_str!("../../crates/sim/src/invariants/mod.rs");
    for (name, guarantee) in leasehold_chaos::invariants() {
        let row = format!("(\"{name}\", \"{guarantee}\")");
        assert!(simulator.contains(&row), "the simulator has no {row}");
    }
}
