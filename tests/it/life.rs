//! Cluster operations on real processes: backup and restore, draining, decommissioning, rolling restarts, upgrades and
//! warnings.

mod decommission;
mod rolling;
mod snapshots;
mod upgrade;
mod warnings;

use std::process::Output;
use std::time::Duration;

use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::load::Load;
use serde_json::Value;

use crate::cluster::{remaining, replicas_by_node, take};

/// Nothing refills during a test. `quota` and `ten` are never leased, so their charges can be counted exactly.
const RULES: &str = "
domain: shop
limits:
  - { name: ten, per: [ten], limit: 10/8760h, algorithm: fixed_window, on_unavailable: deny, lease: never }
  - { name: quota, per: [quota], limit: 10000/8760h, algorithm: fixed_window, on_unavailable: deny, lease: never }
  - { name: held, per: [held], limit: 10000/8760h, algorithm: fixed_window, on_unavailable: deny }
";

/// The limit of the rule `quota`.
const QUOTA: u64 = 10_000;

/// Enough for a debug build to move replicas under load.
const MOVED_WITHIN: Duration = Duration::from_secs(120);

/// About 50 checks a second, all within the quota, until the test stops it.
fn quota_load(value: &str) -> Load {
    Load {
        workers: 2,
        pause: Duration::from_millis(30),
        try_within: Duration::from_secs(2),
        within: Duration::from_secs(600),
        ..Load::of("shop", "quota", value)
    }
}

/// Asserts that a command succeeded, and returns its stdout.
pub(crate) fn expect_success(output: &Output) -> String {
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}: {out}{err}", output.status);
    out.into_owned()
}

/// Asserts that a command failed, and returns its stderr.
fn expect_failure(output: &Output) -> String {
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn admin_json(cluster: &TestCluster, node: usize, path: &str) -> Value {
    cluster.admin_http(node).get(path).await.json()
}

/// Waits until every shard has `replicas` voters, spread over `nodes` nodes, and no move is in progress.
async fn wait_for_placement(cluster: &TestCluster, nodes: usize, replicas: usize) {
    let stable_placement =
        |status: &Status| replicas_by_node(status, replicas).filter(|held| held.len() == nodes);
    cluster.wait_for("replicas are where they should be", MOVED_WITHIN, stable_placement).await;
}

async fn start_three_nodes() -> TestCluster {
    TestCluster::start(Plan::of_three(RULES)).await
}
