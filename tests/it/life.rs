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
use serde_json::{Value, json};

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

/// Takes one unit through one node: whether it was admitted.
async fn take(cluster: &TestCluster, node: usize, attribute: &str, value: &str) -> bool {
    let body = json!({ "domain": "shop", "attributes": { attribute: value } });
    let reply = cluster.http(node).post("/v1/check", &body).await;
    assert!([200, 429].contains(&reply.status.as_u16()), "{}: {}", reply.status, reply.text());
    reply.status == 200
}

/// Units left to one counter, as a look through one node says.
async fn remaining(cluster: &TestCluster, node: usize, attribute: &str, value: &str) -> u64 {
    let body = json!({ "domain": "shop", "attributes": { attribute: value } });
    let reply = cluster.http(node).post("/v1/peek", &body).await;
    reply.json()["matched"][0]["remaining"].as_u64().unwrap_or_else(|| panic!("{}", reply.text()))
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
async fn told(cluster: &TestCluster, node: usize, path: &str) -> Value {
    cluster.admin_http(node).get(path).await.json()
}

/// Waits until so many nodes hold all replicas there should be and nothing moves.
async fn wait_until_held_by(cluster: &TestCluster, nodes: usize, replicas: usize) {
    let settled = |status: &Status| {
        let mut holders = std::collections::BTreeSet::new();
        for shard in &status.shards {
            let group = &shard.group;
            let votes = |role: &Option<String>| role.as_deref().is_some_and(|role| role != "learner");
            let whole =
                group.replicas.len() == replicas && group.replicas.iter().all(|replica| votes(&replica.role));
            if !whole || group.moving.is_some() {
                return None;
            }
            holders.extend(group.replicas.iter().map(|replica| replica.node));
        }
        (holders.len() == nodes).then_some(())
    };
    cluster.wait_for("replicas are where they should be", MOVED_WITHIN, settled).await;
}

async fn three() -> TestCluster {
    TestCluster::start(Plan::of_three(RULES)).await
}
