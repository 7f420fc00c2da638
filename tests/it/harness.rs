//! The chaos harness, ended in the middle of a run: nothing of it is left, however it ends.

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

/// A busy machine takes its time.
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

/// It never comes, but its node gets a small file system that is mounted for it.
const DISK_FULL: &str = r#"
[[fault]]
kind = "disk-full"
target = "node"
at_s = 290
for_s = 1
"#;

/// Runs the harness until it is in the middle of a scenario, ends it, and looks for what is left. Returns how it ended; `None`:
/// this machine lacks what the scenario needs.
fn end_midway(signal: Signal, scenario: &str, more: &[&str]) -> Option<Option<i32>> {
    let folder = tempfile::tempdir().expect("a folder");
    let (file, out, temporary) =
        (folder.path().join("long.toml"), folder.path().join("out"), folder.path().join("temporary"));
    fs::write(&file, scenario).expect("there is room");
    fs::create_dir(&temporary).expect("a new folder");
    let mut command = Command::new(leasehold());
    command.arg("chaos").arg(&file).arg("--out").arg(&out).args(more);
    // Whatever it starts has the folder's name in its environment.
    command.env("TMPDIR", &temporary).process_group(0);
    let mut harness = Process::spawn("chaos", &mut command);

    let history = out.join("long-1/history.jsonl");
    let deadline = Deadline::after(WITHIN);
    while !fs::read_to_string(&history).is_ok_and(|text| text.contains("\"trouble\"")) {
        if harness.printed().contains(": skipped") {
            missing("namespaces");
            return None;
        }
        assert!(harness.is_running() && !deadline.passed(), "no run:\n{}", harness.printed());
        std::thread::sleep(Duration::from_millis(50));
    }
    let started = processes(&temporary);
    assert!(started.iter().any(|process| is_node(process)), "{started:?} are no nodes");
    let own = namespaces(Path::new("/proc/self"));
    let theirs: BTreeSet<PathBuf> = started.iter().flat_map(|process| namespaces(process)).collect();
    let made: BTreeSet<&PathBuf> = theirs.difference(&own).collect();
    assert_eq!(made.is_empty(), more.contains(&"--loopback"), "{made:?}");

    harness.signal(signal);
    let ended = harness.wait(WITHIN);
    let left = || {
        let running = processes(&temporary).len();
        let files = fs::read_dir(&temporary).expect("it is ours").count();
        let held =
            all_processes().iter().flat_map(|process| namespaces(process)).any(|one| made.contains(&one));
        (running, files, held)
    };
    let nothing = Deadline::after(WITHIN).poll(|| (left() == (0, 0, false)).then_some(()));
    assert!(nothing.is_some(), "processes, files, and whether a namespace is left: {:?}", left());
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("the system's own");
    assert!(!mounts.contains(&*temporary.to_string_lossy()), "{mounts}");
    Some(ended.code())
}

fn all_processes() -> Vec<PathBuf> {
    let listed = fs::read_dir("/proc").expect("the system's own").filter_map(Result::ok);
    let is_number =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().parse::<u32>().is_ok());
    listed.map(|entry| entry.path()).filter(is_number).collect()
}

/// Those that were started with a word in their environment.
fn processes(word: &Path) -> Vec<PathBuf> {
    let word = word.as_os_str().as_encoded_bytes();
    let has_it = |process: &PathBuf| {
        let environment = fs::read(process.join("environ")).unwrap_or_default();
        environment.windows(word.len()).any(|part| part == word)
    };
    all_processes().into_iter().filter(has_it).collect()
}

fn is_node(process: &Path) -> bool {
    fs::read_to_string(process.join("cmdline")).is_ok_and(|line| line.contains("\0node\0--config\0"))
}

/// Its network, mounts and processes, as the system names them.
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
fn a_harness_on_the_loopback_leaves_nothing_either_when_it_is_killed() {
    assert_eq!(end_midway(Signal::KILL, SCENARIO, &["--loopback"]), Some(None));
}

#[test]
fn an_invariant_defends_the_same_guarantee_here_and_in_the_simulator() {
    let simulator = include_str!("../../crates/sim/src/invariants/mod.rs");
    for (name, guarantee) in leasehold_chaos::invariants() {
        let row = format!("(\"{name}\", \"{guarantee}\")");
        assert!(simulator.contains(&row), "the simulator has no {row}");
    }
}
