//! Backup and restore preserve usage, detect corruption, and exclude nodes of the old cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::Outcome;
use leasehold_tests::{Deadline, TestEdge};
use serde_json::Value;

use super::{
    RULES, expect_failure, expect_success, quota_load, remaining, start_three_nodes, take, wait_for_placement,
};

/// The timeout for a node to contact its seeds.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Enough checks for a counter to be leased.
const BUSY: usize = 1_000;

/// Runs `snapshot save` against the first node.
fn save(cluster: &TestCluster, name: &str) -> PathBuf {
    let file = cluster.folder().join(name);
    expect_success(&cluster.run_cli(0, &["snapshot", "save", file.to_str().expect("the path is UTF-8")]));
    file
}

fn leasehold_snapshot(arguments: &[&Path]) -> Output {
    let mut command = Command::new(leasehold());
    command.args(["--output", "json", "snapshot"]).args(arguments);
    command.output().expect("leasehold can be started")
}

/// The output of `snapshot status`.
fn status(file: &Path) -> Value {
    serde_json::from_str(&expect_success(&leasehold_snapshot(&[Path::new("status"), file]))).expect("JSON")
}

/// Restores an archive into a node that has never started.
fn restore(cluster: &TestCluster, node: usize, file: &Path) -> Output {
    leasehold_snapshot(&[Path::new("restore"), file, Path::new("--config"), cluster.config(node)])
}

async fn prepare_cluster(founders: usize) -> TestCluster {
    TestCluster::prepare(Plan { founders, ..Plan::of_three(RULES) }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_survives_a_restore_into_a_cluster_of_another_size() {
    let old = start_three_nodes().await;
    for turn in 0..7 {
        assert!(take(&old, turn % 3, "ten", "a").await);
    }
    let file = save(&old, "archive");
    let mode = fs::metadata(&file).expect("it was written").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "it contains counter keys");
    let saved = status(&file);
    assert_eq!((&saved["shards"], &saved["name"]), (&8.into(), &"test".into()));
    let mut new = prepare_cluster(2).await;
    expect_success(&restore(&new, 0, &file));
    assert!(expect_failure(&restore(&new, 0, &file)).contains("isn't empty"));
    for node in 0..2 {
        new.restart(node);
    }
    new.wait_until_all_ready().await;
    wait_for_placement(&new, 2, 2).await;
    let mut admitted = 0;
    for turn in 0..20 {
        admitted += u32::from(take(&new, turn % 2, "ten", "a").await);
    }
    assert_eq!(admitted, 3);
    let id = |status: &Value| status["id"].as_str().map(str::to_owned);
    let (before, after) =
        (super::admin_json(&old, 0, "/v1/cluster").await, super::admin_json(&new, 0, "/v1/cluster").await);
    assert_ne!(id(&before), id(&after), "a restored cluster must get a new id");
    assert_eq!(after["rules_version"], before["rules_version"]);
    let audit = super::admin_json(&new, 1, "/v1/audit").await.to_string();
    assert!(audit.contains("restored from a snapshot"), "{audit}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_outage_nodes_find_the_peers_that_joined_since_the_control_groups_snapshot() {
    let old = start_three_nodes().await;
    assert!(take(&old, 0, "ten", "a").await);
    let mut new = prepare_cluster(1).await;
    expect_success(&restore(&new, 0, &save(&old, "archive")));
    new.restart(0);
    new.wait_until_ready(0).await;
    let joiners = [new.add_node().await, new.add_node().await];
    wait_for_placement(&new, 3, 3).await;

    (0..3).for_each(|node| new.kill(node));
    joiners.into_iter().for_each(|node| new.restart(node));

    for node in joiners {
        new.wait_until_ready(node).await;
    }
    assert!(remaining(&new, joiners[0], "ten", "a").await < 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_under_load_includes_admitted_and_leased_tokens() {
    let old = start_three_nodes().await;
    // `quota` commits every check, while `held` is leased.
    let quota = quota_load("b").start(old.all_clients(), Timeline::start());
    let (mut admitted, mut saves) = (0, 0);
    // Idle leases are returned, which on a busy machine can happen before the save.
    let (file, charged_before) = loop {
        for turn in 0..BUSY {
            admitted += u64::from(take(&old, turn % 3, "held", "a").await);
        }
        let charged_before = 10_000 - remaining(&old, 0, "quota", "b").await;
        saves += 1;
        let file = save(&old, &format!("archive-{saves}"));
        let saved = status(&file);
        if saved["parts"].as_array().expect("parts").iter().any(|part| part["leases"].as_u64() > Some(0)) {
            break (file, charged_before);
        }
        assert!(saves < 10, "no archive has a lease: {saved}");
    };
    let quota = quota.stop().await;
    println!("{quota}");
    assert_eq!(quota.count(Outcome::Unknown), 0);
    let mut new = prepare_cluster(1).await;
    expect_success(&restore(&new, 0, &file));
    new.restart(0);
    new.wait_until_ready(0).await;
    let quota_charged = 10_000 - remaining(&new, 0, "quota", "b").await;
    assert!(quota_charged >= charged_before, "{quota_charged} of {charged_before}");
    assert!(quota_charged <= quota.admitted_tokens());
    // Outstanding tokens are restored as spent, so every admission before the save is covered.
    let held_charged = 10_000 - remaining(&new, 0, "held", "a").await;
    assert!(held_charged >= admitted, "{held_charged} charged of {admitted}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_archive_is_refused_by_part_before_anything_is_written() {
    let old = start_three_nodes().await;
    assert!(take(&old, 0, "ten", "a").await);
    let file = save(&old, "archive");
    let good = fs::read(&file).expect("it was written");
    let new = prepare_cluster(1).await;
    for at in [100, good.len() / 2, good.len() - 100] {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        fs::write(&file, bad).expect("it can be written");
        for output in [leasehold_snapshot(&[Path::new("status"), &file]), restore(&new, 0, &file)] {
            let error = expect_failure(&output);
            assert!(error.contains("part of ") && error.contains("use another copy"), "byte {at}: {error}");
        }
        assert!(!new.data(0).exists(), "byte {at}");
    }
    fs::write(&file, good).expect("it can be written");
    expect_success(&restore(&new, 0, &file));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_the_old_cluster_cannot_join_the_restored_one() {
    let mut old = start_three_nodes().await;
    let file = save(&old, "archive");
    for node in 0..3 {
        old.stop(node).await;
    }
    let mut new = prepare_cluster(2).await;
    expect_success(&restore(&new, 0, &file));
    new.restart(0);
    new.wait_until_ready(0).await;
    fs::create_dir_all(new.data(1).parent().expect("the path has a parent")).expect("it can be made");
    fs::rename(old.data(1), new.data(1)).expect("the data directory can be moved");
    new.restart(1);
    new.wait_until_unready(1, "another cluster", DISCOVERY_TIMEOUT).await;
    let members = super::admin_json(&new, 0, "/v1/cluster").await["members"].as_array().map(Vec::len);
    assert_eq!(members, Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_sidecar_returns_to_the_restored_rules() {
    let mut cluster = prepare_cluster(1).await;
    cluster.restart(0);
    cluster.wait_until_ready(0).await;
    let (archive, later) = (save(&cluster, "archive"), cluster.folder().join("later.yaml"));
    fs::write(&later, RULES.replace("10/8760h", "900/8760h")).unwrap();
    expect_success(&cluster.run_cli(0, &["rules", "apply", later.to_str().unwrap()]));
    let edge = TestEdge::start(cluster.clients(0));
    let wait_for_limit = async |n: u64| {
        let (deadline, check) =
            (Deadline::after(DISCOVERY_TIMEOUT), crate::clients::check("shop", &[("ten", "a")]));
        loop {
            let answer = edge.http().post("/v1/check", &check).await.json();
            if answer["matched"][0]["n"] == n && answer["degraded"] == false {
                return;
            }
            assert!(!deadline.passed(), "{answer}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    wait_for_limit(900).await;

    cluster.kill(0);
    cluster.wipe(0);
    expect_success(&restore(&cluster, 0, &archive));
    cluster.restart(0);

    wait_for_limit(10).await;
    assert!(remaining(&cluster, 0, "ten", "a").await < 10);
}
