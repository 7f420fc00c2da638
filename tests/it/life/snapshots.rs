//! What is saved and restored: no spent quota comes back, no damage goes unnoticed, and old nodes stay out.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::Fate;
use serde_json::Value;

use super::{RULES, done, quota_load, refused, remaining, take, three, wait_until_held_by};

/// A node needs a moment to see what answers at its seeds.
const SEEN_WITHIN: Duration = Duration::from_secs(60);

/// Checks of a counter that is busy enough to be leased.
const BUSY: usize = 1_000;

/// Saves a cluster by its first node.
fn save(cluster: &TestCluster, name: &str) -> PathBuf {
    let file = cluster.folder().join(name);
    done(&cluster.run_cli(0, &["snapshot", "save", file.to_str().expect("a path of text")]));
    file
}

fn leasehold_snapshot(arguments: &[&Path]) -> Output {
    let mut command = Command::new(leasehold());
    command.args(["--output", "json", "snapshot"]).args(arguments);
    command.output().expect("leasehold can be started")
}

/// What a file says of itself.
fn status(file: &Path) -> Value {
    serde_json::from_str(&done(&leasehold_snapshot(&[Path::new("status"), file]))).expect("JSON")
}

/// Has a node that was never started begin a new cluster with a file.
fn restore(cluster: &TestCluster, node: usize, file: &Path) -> Output {
    leasehold_snapshot(&[Path::new("restore"), file, Path::new("--config"), cluster.config(node)])
}

/// A cluster of so many nodes that isn't made yet.
async fn unmade(founders: usize) -> TestCluster {
    TestCluster::prepare(Plan { founders, ..Plan::of_three(RULES) }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_10_seven_are_spent_and_saved_and_exactly_three_are_left_in_a_cluster_of_another_size() {
    let old = three().await;
    for turn in 0..7 {
        assert!(take(&old, turn % 3, "ten", "a").await);
    }
    let file = save(&old, "archive");
    let mode = fs::metadata(&file).expect("it was written").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "it contains counter keys");
    let saved = status(&file);
    assert_eq!((&saved["shards"], &saved["name"]), (&8.into(), &"test".into()));
    let mut new = unmade(2).await;
    done(&restore(&new, 0, &file));
    assert!(refused(&restore(&new, 0, &file)).contains("isn't empty"));
    for node in 0..2 {
        new.restart(node);
    }
    new.wait_until_all_ready().await;
    wait_until_held_by(&new, 2, 2).await;
    let mut admitted = 0;
    for turn in 0..20 {
        admitted += u32::from(take(&new, turn % 2, "ten", "a").await);
    }
    assert_eq!(admitted, 3);
    let id = |status: &Value| status["id"].as_str().map(str::to_owned);
    let (before, after) =
        (super::reported(&old, 0, "/v1/cluster").await, super::reported(&new, 0, "/v1/cluster").await);
    assert_ne!(id(&before), id(&after), "no node of the one is ever one of the other");
    assert_eq!(after["rules_version"], before["rules_version"]);
    let audit = super::reported(&new, 1, "/v1/audit").await.to_string();
    assert!(audit.contains("restored from a snapshot"), "{audit}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_admitted_or_lent_before_the_save_stays_counted_also_under_load() {
    let old = three().await;
    // A counter whose units nodes hold on leases, and one that is charged check by check.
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
    assert_eq!(quota.count(Fate::Unknown), 0);
    let mut new = unmade(1).await;
    done(&restore(&new, 0, &file));
    new.restart(0);
    new.wait_until_ready(0).await;
    let quota_charged = 10_000 - remaining(&new, 0, "quota", "b").await;
    assert!(quota_charged >= charged_before, "{quota_charged} of {charged_before}");
    assert!(quota_charged <= quota.admitted_units());
    // What was out counts as spent, whatever became of it: nothing that was admitted by the save is missing.
    let held_charged = 10_000 - remaining(&new, 0, "held", "a").await;
    assert!(held_charged >= admitted, "{held_charged} charged of {admitted}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_byte_is_refused_with_its_part_and_nothing_is_written() {
    let old = three().await;
    assert!(take(&old, 0, "ten", "a").await);
    let file = save(&old, "archive");
    let good = fs::read(&file).expect("it was written");
    let new = unmade(1).await;
    for at in [100, good.len() / 2, good.len() - 100] {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        fs::write(&file, bad).expect("it can be written");
        for output in [leasehold_snapshot(&[Path::new("status"), &file]), restore(&new, 0, &file)] {
            let said = refused(&output);
            assert!(said.contains("part of ") && said.contains("use another copy"), "byte {at}: {said}");
        }
        assert!(!new.data(0).exists(), "byte {at}");
    }
    fs::write(&file, good).expect("it can be written");
    done(&restore(&new, 0, &file));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_the_old_cluster_is_no_node_of_the_restored_one() {
    let mut old = three().await;
    let file = save(&old, "archive");
    for node in 0..3 {
        old.stop(node).await;
    }
    let mut new = unmade(2).await;
    done(&restore(&new, 0, &file));
    new.restart(0);
    new.wait_until_ready(0).await;
    fs::create_dir_all(new.data(1).parent().expect("it lies in a folder")).expect("it can be made");
    fs::rename(old.data(1), new.data(1)).expect("both lie in temporary folders");
    new.restart(1);
    new.wait_until_unready(1, "another cluster", SEEN_WITHIN).await;
    let members = super::reported(&new, 0, "/v1/cluster").await["members"].as_array().map(Vec::len);
    assert_eq!(members, Some(1));
}
