//! Every node is restarted, one after the other, under load: with the same program and with another.
//!
//! Callers know all nodes and turn to the next one when one doesn't answer, as clients of several nodes do. A check that
//! nobody decided, and one that was answered by what stands in for its counter, failed.

use std::path::Path;

use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::load::{Fate, Recording};

use super::{MOVED_WITHIN, QUOTA, RULES, done, quota_load, refused, remaining, three, wait_until_held_by};

/// A program of the first feature level.
const PREVIOUS: &str = env!("CARGO_BIN_EXE_leasehold-previous");

pub(super) async fn assert_none_failed(cluster: &TestCluster, load: &Recording, value: &str) {
    assert_eq!((load.count(Fate::Unknown), load.unavailable()), (0, 0), "{load}");
    let charged = QUOTA - remaining(cluster, 1, "quota", value).await;
    assert_eq!(charged, load.admitted_units(), "a check was charged twice, or not at all");
}

/// Restarts a node with this commit's binary.
pub(super) async fn roll(cluster: &mut TestCluster, node: usize) {
    let status = cluster.stop(node).await;
    assert!(status.success(), "{status}: {}", cluster.printed(node));
    cluster.set_program(node, None);
    cluster.restart(node);
    cluster.wait_until_ready(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarting_every_node_under_callers_that_turn_to_the_next_fails_no_check() {
    let mut cluster = three().await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    for node in 0..3 {
        roll(&mut cluster, node).await;
    }
    let load = load.stop().await;
    println!("{load}");
    assert_none_failed(&cluster, &load, "a").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrading_every_node_under_load_fails_no_check_and_the_level_is_raised_only_at_the_end() {
    let mut cluster = TestCluster::prepare(Plan::of_three(RULES)).await;
    for node in 0..3 {
        cluster.set_program(node, Some(Path::new(PREVIOUS)));
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    for node in 0..3 {
        // Old and new serve side by side, at the level that both support.
        let level = cluster.status().await.map(|status| status.feature_level);
        assert_eq!(level, Some(1));
        let refusal = refused(&cluster.run_cli(0, &["feature-level", "raise", "--to", "2"]));
        assert!(refusal.contains("doesn't support that level"), "{refusal}");
        let refusal = refused(&cluster.run_cli(0, &["decommission", "n2", "--no-wait"]));
        assert!(refusal.contains("without n2") || refusal.contains("feature level 2"), "{refusal}");
        roll(&mut cluster, node).await;
    }
    wait_until_held_by(&cluster, 3, 3).await;
    // A node says what it supports a moment after it has come back.
    let supported = |status: &Status| (status.feature_level_max == 10).then_some(());
    cluster.wait_for("every node supports level 10", MOVED_WITHIN, supported).await;
    let said = done(&cluster.run_cli(0, &["feature-level", "raise"]));
    assert!(said.contains("feature level 10"), "{said}");
    let load = load.stop().await;
    println!("{load}");
    assert_none_failed(&cluster, &load, "a").await;
    check_old_is_refused(&mut cluster).await;
}

/// A program that doesn't support the level ends, says why, and its directory is as good as before.
async fn check_old_is_refused(cluster: &mut TestCluster) {
    cluster.stop(1).await;
    cluster.set_program(1, Some(Path::new(PREVIOUS)));
    cluster.restart(1);
    let status = cluster.wait_until_ended(1).await;
    assert!(!status.success());
    let said = cluster.printed(1);
    assert!(said.contains("runs at feature level 10 and this program supports 1"), "{said}");
    cluster.set_program(1, None);
    cluster.restart(1);
    cluster.wait_until_ready(1).await;
}
