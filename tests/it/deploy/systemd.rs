//! The systemd units are valid, and the binary supports `Type=notify` and the watchdog.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::example::{example, replaced};
use leasehold_tests::{Process, own_port, require};
use rustix::process::Signal;

use super::program::{check_command, check_node_config, edge_config, seconds};

const UNITS: [&str; 2] = ["leasehold.service", "leasehold-edge.service"];

/// A unit's settings by section and name. A repeated setting keeps all its values.
fn settings(unit: &str) -> BTreeMap<(String, String), Vec<String>> {
    let mut section = String::new();
    let mut settings: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for line in example(&format!("systemd/{unit}")).lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        } else if let Some((name, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) {
            settings.entry((section.clone(), name.to_owned())).or_default().push(value.to_owned());
        }
    }
    settings
}

fn service_setting(unit: &str, name: &str) -> String {
    let found = settings(unit).remove(&("Service".to_owned(), name.to_owned()));
    found.unwrap_or_else(|| panic!("{unit} does not set {name}")).join(" ")
}

#[test]
fn units_have_valid_commands_directories_and_stop_timeouts() {
    for unit in UNITS {
        let run = service_setting(unit, "ExecStart");
        let words: Vec<&str> = run.split(' ').collect();
        assert_eq!(words[0], "/usr/local/bin/leasehold");
        check_command(&["leasehold"].iter().chain(&words[1..]).copied().collect::<Vec<_>>());
        assert_eq!(service_setting(unit, "Type"), "notify");
        assert_ne!(service_setting(unit, "User"), "root");
        let config = words.last().expect("a path").trim_start_matches("/etc/leasehold/").to_owned();
        assert!(["node.yaml", "edge.yaml"].contains(&&*config), "{config}");
    }
    let node = check_node_config(&example("cluster/node.yaml"));
    let state_directory = format!("/var/lib/{}", service_setting(UNITS[0], "StateDirectory"));
    assert_eq!(node["cluster"]["data"], *state_directory);
    let drain_seconds = seconds(&node, "drain_seconds");
    assert!(service_setting(UNITS[0], "TimeoutStopSec").parse::<u64>().expect("seconds") > drain_seconds + 4);
    let edge = edge_config(&example("edge/edge.yaml"));
    let runtime_directory = format!("/run/{}/", service_setting(UNITS[1], "RuntimeDirectory"));
    assert!(edge["clients"]["unix"].as_str().expect("a socket").starts_with(&runtime_directory));
    let drain_seconds = seconds(&edge, "drain_seconds");
    assert!(service_setting(UNITS[1], "TimeoutStopSec").parse::<u64>().expect("seconds") > drain_seconds + 2);
}

#[test]
fn units_pass_systemd_analyze_verify_and_security() {
    let Some(tool) = require("systemd-analyze") else { return };
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    for unit in UNITS {
        let path = folder.path().join(unit);
        let program = leasehold().display().to_string();
        let text = replaced(&example(&format!("systemd/{unit}")), "/usr/local/bin/leasehold", &program);
        fs::write(&path, text).expect("the temporary folder can be written to");
        let result = Command::new(&tool).arg("verify").arg(&path).output().expect("it can be started");
        let errors = String::from_utf8_lossy(&result.stderr);
        assert!(result.status.success() && errors.trim().is_empty(), "{unit}: {errors}");
        let exposure = ["security", "--offline=true", "--threshold=20"];
        let result = Command::new(&tool).args(exposure).arg(&path).output().expect("it can be started");
        assert!(result.status.success(), "{unit}: {}", String::from_utf8_lossy(&result.stdout));
    }
}

fn next_notification(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 512];
    let length = socket.recv(&mut bytes).expect("a notification arrives in time");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

#[test]
fn the_binary_sends_ready_watchdog_and_stopping_notifications() {
    for kind in ["node", "edge"] {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let (path, config) = (folder.path().join("notify"), folder.path().join("config.yaml"));
        let manager = UnixDatagram::bind(&path).expect("a socket can be made");
        manager.set_read_timeout(Some(Duration::from_secs(20))).expect("it takes a timeout");
        let (clients, admin) = (own_port(), own_port());
        let text = format!("clients: {{ listen: '{clients}' }}\nadmin: {{ listen: '{admin}' }}\n");
        fs::write(&config, text).expect("the temporary folder can be written to");
        let mut command = Command::new(leasehold());
        command.args([kind, "--config"]).arg(&config);
        command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "600000");
        let mut process = Process::spawn(kind, &mut command);
        assert!(next_notification(&manager).starts_with("READY=1"), "{kind}");
        process.wait_for_port(clients, Duration::from_secs(5));
        for _ in 0..3 {
            assert_eq!(next_notification(&manager), "WATCHDOG=1", "{kind}");
        }
        process.signal(Signal::TERM);
        let stopping =
            std::iter::repeat_with(|| next_notification(&manager)).find(|message| message != "WATCHDOG=1");
        assert!(stopping.is_some_and(|message| message.starts_with("STOPPING=1")), "{kind}");
        assert!(process.wait(Duration::from_secs(20)).success(), "{kind}: {}", process.printed());
    }
}
