//! Failing, full and corrupted disks (P4, P10).

use std::fs;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_tests::binary::leasehold;
use leasehold_tests::clock::{Deadline, Timeline};
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::disk::{damage, newest_segment};
use leasehold_tests::load::{Load, Outcome, Recording};
use leasehold_tests::machine::Permit;
use leasehold_tests::{Process, SmallDisk, TestNode, own_port, require};
use serde_json::json;

use super::{
    LOAD_MAX, QUOTA, RULES, SETTLES_WITHIN, assert_replicas_become_equal, quota_load, remaining,
    start_three_nodes, take,
};

/// Slightly more than two log segments.
const SMALL_DISK_MEBIBYTES: u32 = 64;

/// The size of each rule change that is used to fill the log.
const RULES_BYTES: usize = 60_000;

/// Enough rule changes to exceed a log segment's preallocated space.
const CHANGES_MAX: usize = 1_500;

/// Asserts that every admitted token was charged exactly once.
fn assert_nothing_lost(recording: &Recording, left: u64) {
    let (charged, admitted) = (QUOTA - left, recording.admitted_tokens());
    let unknown = recording.count(Outcome::Unknown) as u64;
    assert!(charged >= admitted, "{} acknowledged charges are lost", admitted - charged);
    assert!(charged <= admitted + unknown, "{} tokens were charged twice", charged - admitted - unknown);
}

/// Waits until the load has started `checks` more checks.
async fn wait_for_checks(load: &leasehold_tests::load::Running, checks: u64) {
    let (begun, deadline) = (load.begun(), Deadline::after(SETTLES_WITHIN));
    while load.begun() < begun + checks {
        assert!(!deadline.passed(), "{} of {checks} more checks in {SETTLES_WITHIN:?}", load.begun() - begun);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sync_stops_the_node_with_an_error_and_the_cluster_keeps_serving() {
    let Some(strace) = require("strace") else { return };
    let mut cluster = start_three_nodes().await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    wait_for_checks(&load, 20).await;
    let failing = 2;
    let id = cluster.process_id(failing).expect("it runs").to_string();
    let mut tracer = Command::new(strace);
    tracer.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync"]);
    tracer.args(["-e", "inject=fdatasync:error=EIO", "-p", &id]);
    let tracer = Process::spawn("strace", &mut tracer);
    let status = cluster.wait_until_ended(failing).await;
    assert_eq!(status.code(), Some(70), "{status}: {}", cluster.printed(failing));
    let printed = cluster.printed(failing);
    for part in ["this node can't go on: the log failed", "Input/output error"] {
        assert!(printed.contains(part), "no {part:?} in {printed}");
    }
    drop(tracer);

    load.set_nodes(cluster.all_clients());
    cluster.wait_for_leaders(SETTLES_WITHIN).await;
    wait_for_checks(&load, 100).await;
    // Without strace, syncs succeed again.
    cluster.restart(failing);
    cluster.wait_until_ready(failing).await;
    let recording = load.stop().await;
    println!("{recording}");
    assert_nothing_lost(&recording, remaining(&cluster, failing, "quota", "a").await);
    assert_replicas_become_equal(&cluster).await;
}

/// Appends a large entry to every node's log.
async fn change_rules(cluster: &TestCluster, round: usize) {
    let text = format!("domain: extra # {round} {}\nlimits: []\n", "x".repeat(RULES_BYTES));
    let reply = cluster.admin_http(0).send(Method::PUT, "/v1/rules/extra", &[], Bytes::from(text)).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

async fn reports_full_disk(cluster: &TestCluster, node: usize) -> bool {
    let response = cluster.readiness(node).await;
    response.is_some_and(|reply| reply.status == 503 && reply.text().contains("the disk is full"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_becomes_unready_and_recovers_without_data_loss() {
    let _permit = Permit::busy();
    // Frequent snapshots make snapshot writes hit the full disk too.
    let plan = Plan { cluster_config: "  snapshot_every: 100".to_owned(), ..Plan::of_three(RULES) };
    let mut cluster = TestCluster::prepare(plan).await;
    let full = 2;
    let Ok(disk) = SmallDisk::mount(&cluster.data(full), SMALL_DISK_MEBIBYTES) else {
        return leasehold_tests::require::missing("mount");
    };
    for node in 0..3 {
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    disk.fill();
    let mut round = 0;
    while !reports_full_disk(&cluster, full).await {
        assert!(round < CHANGES_MAX, "the disk never was full:\n{}", cluster.printed(full));
        change_rules(&cluster, round).await;
        round += 1;
    }
    // Route around the unready node, as a load balancer would.
    let others = vec![cluster.clients(0), cluster.clients(1)];
    load.set_nodes(others.clone());
    wait_for_checks(&load, 20).await;
    let served = Load { within: LOAD_MAX, checks_max: 100, ..quota_load("b") };
    let served = served.start(others, Timeline::start()).finish().await;
    println!("while it is full: {served}");
    assert_eq!(served.count(Outcome::Admitted), 100, "{served}");
    assert!(reports_full_disk(&cluster, full).await && !cluster.has_ended(full), "{}", cluster.printed(full));
    assert!(cluster.is_ready(0).await && cluster.is_ready(1).await);

    disk.empty();
    cluster.wait_until_ready(full).await;
    load.set_nodes(cluster.all_clients());
    wait_for_checks(&load, 20).await;
    let recording = load.stop().await;
    println!("{recording}");
    assert_nothing_lost(&recording, remaining(&cluster, full, "quota", "a").await);
    assert_nothing_lost(&served, remaining(&cluster, full, "quota", "b").await);
    assert_replicas_become_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_a_node_with_a_full_disk_reports_no_failed_replica() {
    let mut cluster = TestCluster::prepare(Plan::of_three(RULES)).await;
    let full = 2;
    let Ok(disk) = SmallDisk::mount(&cluster.data(full), SMALL_DISK_MEBIBYTES) else {
        return require::missing("mount");
    };
    for node in 0..3 {
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    cluster.stop(full).await;
    disk.fill();
    cluster.restart(full);
    cluster.wait_until_unready(full, "the disk is full", SETTLES_WITHIN).await;
    cluster.wait_until_ready(0).await;
    change_rules(&cluster, 0).await;
    let deadline = Deadline::after(SETTLES_WITHIN);
    while !cluster.printed(full).contains("the group waits for space") {
        assert!(!deadline.passed(), "no write waits:\n{}", cluster.printed(full));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let status = cluster.stop(full).await;
    let printed = cluster.printed(full);
    assert!(status.success() && !printed.contains("can't go on"), "{status}: {printed}");
}

async fn check_status(node: &TestNode, rule: &str) -> u16 {
    let body = json!({ "domain": "shop", "attributes": { rule: "a" } });
    node.http().post("/v1/check", &body).await.status.as_u16()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_node_that_restarts_on_a_full_disk_answers_by_failure_mode() {
    let rules = "
domain: shop
limits:
  - { name: open, per: [open], limit: 1/8760h, on_unavailable: allow }
  - { name: closed, per: [closed], limit: 1/8760h, on_unavailable: deny }
";
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let Ok(disk) = SmallDisk::mount(&data, SMALL_DISK_MEBIBYTES) else {
        return require::missing("mount");
    };
    let mut node = TestNode::start_with(own_port(), rules, &format!("data: '{}'\n", data.display()));
    assert_eq!([check_status(&node, "open").await, check_status(&node, "closed").await], [200, 200]);
    node.process.kill();
    disk.fill();

    let mut restart = Command::new(leasehold());
    restart.args(["node", "--config"]).arg(node.folder().join("node.yaml"));
    node.process = Process::spawn("node", &mut restart);
    node.process.wait_for_port(node.clients, SETTLES_WITHIN);
    let readiness = node.http().get("/readyz").await;
    assert!(readiness.status == 503 && readiness.text().contains("the disk is full"), "{}", readiness.text());
    assert_eq!([check_status(&node, "open").await, check_status(&node, "closed").await], [200, 503]);

    disk.empty();
    node.process.wait_until_ready(node.clients, SETTLES_WITHIN);
    // The counters have the same keys as before. A circuit breaker may answer for a moment longer.
    let deadline = Deadline::after(SETTLES_WITHIN);
    loop {
        match check_status(&node, "closed").await {
            503 if !deadline.passed() => tokio::time::sleep(Duration::from_millis(50)).await,
            status => {
                assert_eq!(status, 429);
                return;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_corrupt_log_refuses_to_start_and_rejoins_with_an_empty_directory() {
    let mut cluster = start_three_nodes().await;
    for turn in 0..7 {
        assert!(take(&cluster, turn % 3, "ten", "a").await);
    }
    let load = Load { checks_max: 200, ..quota_load("a") };
    let before = load.start(cluster.all_clients(), Timeline::start()).finish().await;
    let damaged = 1;
    cluster.kill(damaged);
    damage(&newest_segment(&cluster.data(damaged)));
    cluster.restart(damaged);
    let status = cluster.wait_until_ended(damaged).await;
    let printed = cluster.printed(damaged);
    assert_eq!(status.code(), Some(1), "{status}: {printed}");
    for part in ["is damaged at byte", "move its data directory away", "join as a new node"] {
        assert!(printed.contains(part), "no {part:?} in {printed}");
    }

    let data = cluster.data(damaged);
    fs::rename(&data, data.with_extension("damaged")).expect("the data directory can be moved");
    cluster.restart(damaged);
    cluster.wait_until_ready(damaged).await;
    assert_replicas_become_equal(&cluster).await;
    assert_nothing_lost(&before, remaining(&cluster, damaged, "quota", "a").await);
    let mut admitted = 0;
    for turn in 0..10 {
        admitted += u32::from(take(&cluster, turn % 3, "ten", "a").await);
    }
    assert_eq!(admitted, 3);
    assert_replicas_become_equal(&cluster).await;
}
