//! Rolling restarts and upgrades under load.
//!
//! Clients retry on the next node when one does not respond. A check counts as failed if it stays undecided or gets a
//! failure-mode response.

use std::path::Path;

use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::load::{Outcome, Recording};

use super::{
    MOVED_WITHIN, QUOTA, RULES, expect_failure, expect_success, quota_load, remaining, start_three_nodes,
    wait_for_placement,
};

/// A binary that supports only feature level 1.
const PREVIOUS: &str = env!("CARGO_BIN_EXE_leasehold-previous");

pub(super) async fn assert_none_failed(cluster: &TestCluster, load: &Recording, value: &str) {
    assert_eq!((load.count(Outcome::Unknown), load.unavailable()), (0, 0), "{load}");
    let charged = QUOTA - remaining(cluster, 1, "quota", value).await;
    assert_eq!(charged, load.admitted_tokens(), "a check was charged twice, or not at all");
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
async fn a_rolling_restart_fails_no_check_of_clients_that_retry() {
    let mut cluster = start_three_nodes().await;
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
        let refusal = expect_failure(&cluster.run_cli(0, &["feature-level", "raise", "--to", "2"]));
        assert!(refusal.contains("doesn't support that level"), "{refusal}");
        let refusal = expect_failure(&cluster.run_cli(0, &["decommission", "n2", "--no-wait"]));
        assert!(refusal.contains("without n2") || refusal.contains("feature level 2"), "{refusal}");
        roll(&mut cluster, node).await;
    }
    wait_for_placement(&cluster, 3, 3).await;
    // A node reports its supported level shortly after it restarts.
    let supported = |status: &Status| (status.feature_level_max == 10).then_some(());
    cluster.wait_for("every node supports level 10", MOVED_WITHIN, supported).await;
    let output = expect_success(&cluster.run_cli(0, &["feature-level", "raise"]));
    assert!(output.contains("feature level 10"), "{output}");
    let load = load.stop().await;
    println!("{load}");
    assert_none_failed(&cluster, &load, "a").await;
    check_old_is_refused(&mut cluster).await;
}

/// A binary that does not support the cluster's level exits with an error, and leaves the data intact.
async fn check_old_is_refused(cluster: &mut TestCluster) {
    cluster.stop(1).await;
    cluster.set_program(1, Some(Path::new(PREVIOUS)));
    cluster.restart(1);
    let status = cluster.wait_until_ended(1).await;
    assert!(!status.success());
    let output = cluster.printed(1);
    assert!(output.contains("runs at feature level 10 and this program supports 1"), "{output}");
    cluster.set_program(1, None);
    cluster.restart(1);
    cluster.wait_until_ready(1).await;
}
