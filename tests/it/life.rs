//! The life of a cluster of real processes: saved and restored, drained, made smaller, restarted and upgraded while it serves,
//! and what it warns of.

mod leaving;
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

/// Nothing refills while a test runs, so that what was charged can be counted; `quota` and `ten` to the unit, at any moment.
const RULES: &str = "
domain: shop
limits:
  - { name: ten, per: [ten], limit: 10/8760h, algorithm: fixed_window, on_unavailable: deny, lease: never }
  - { name: quota, per: [quota], limit: 10000/8760h, algorithm: fixed_window, on_unavailable: deny, lease: never }
  - { name: held, per: [held], limit: 10000/8760h, algorithm: fixed_window, on_unavailable: deny }
";

/// What `quota` admits.
const QUOTA: u64 = 10_000;

/// Moving replicas, unoptimised and under load.
const MOVED_WITHIN: Duration = Duration::from_secs(120);

/// Some fifty checks a second, each charged; stopped by its test.
fn quota_load(value: &str) -> Load {
    Load {
        workers: 2,
        pause: Duration::from_millis(30),
        try_within: Duration::from_secs(2),
        within: Duration::from_secs(600),
        ..Load::of("shop", "quota", value)
    }
}

/// What a command printed, which must have done its work.
pub(crate) fn done(output: &Output) -> String {
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}: {out}{err}", output.status);
    out.into_owned()
}

/// What a command complained of, which must not have done its work.
fn refused(output: &Output) -> String {
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// What a node says at one of its paths for operators.
async fn reported(cluster: &TestCluster, node: usize, path: &str) -> Value {
    cluster.admin_http(node).get(path).await.json()
}

/// Waits until so many nodes hold all replicas there should be and nothing moves.
async fn wait_until_held_by(cluster: &TestCluster, nodes: usize, replicas: usize) {
    let settled = |status: &Status| replicas_by_node(status, replicas).filter(|held| held.len() == nodes);
    cluster.wait_for("replicas are where they should be", MOVED_WITHIN, settled).await;
}

async fn three() -> TestCluster {
    TestCluster::start(Plan::of_three(RULES)).await
}
