//! A rolling upgrade from the real binary of an earlier commit, with a sidecar of that commit attached throughout.
//! `just upgrade COMMIT` builds it and runs this.

use std::path::Path;

use leasehold_tests::cluster::{Plan, Status};
use leasehold_tests::require::older_build;
use leasehold_tests::{Deadline, TestCluster, TestEdge, Timeline};
use serde_json::json;

use super::rolling::{assert_none_failed, roll};
use super::{MOVED_WITHIN, QUOTA, RULES, expect_success, quota_load, remaining};

/// Checks in a row on one key: enough for a sidecar to take a lease.
const BURST: u64 = 200;

/// Spends [`BURST`] tokens through the sidecar, some of them from a lease.
async fn spend(edge: &TestEdge) -> u64 {
    let (http, check) = (edge.http(), json!({ "domain": "shop", "attributes": { "held": "a" } }));
    // The sidecar's node may have just restarted.
    let deadline = Deadline::after(MOVED_WITHIN);
    let probe = json!({ "domain": "shop", "attributes": { "ten": "probe" } });
    while http.post("/v1/peek", &probe).await.status != 200 {
        assert!(!deadline.passed(), "the sidecar does not reconnect");
    }
    let mut leased = false;
    for _ in 0..BURST {
        let reply = http.post("/v1/check", &check).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        leased |= reply.json()["matched"][0]["source"] == "lease";
    }
    assert!(leased, "the sidecar got no lease");
    BURST
}

async fn sidecar(cluster: &TestCluster, program: Option<&Path>) -> TestEdge {
    let mut edge = TestEdge::launch(&cluster.all_clients(), "");
    if let Some(program) = program {
        edge.restart_as(program);
    }
    edge.wait_until_ready();
    cluster.wait_for_leaders(MOVED_WITHIN).await;
    edge
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_an_older_build_is_upgraded_under_load_and_no_check_fails() {
    let Some(older) = older_build() else { return };
    let mut cluster = TestCluster::prepare(Plan::of_three(RULES)).await;
    for node in 0..3 {
        cluster.set_program(node, Some(&older));
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    let (old_edge, new_edge) = (sidecar(&cluster, Some(&older)).await, sidecar(&cluster, None).await);
    let mut spent = spend(&old_edge).await + spend(&new_edge).await;
    for (node, key) in ["a", "b", "c"].into_iter().enumerate() {
        let load = quota_load(key).start(cluster.all_clients(), Timeline::start());
        roll(&mut cluster, node).await;
        spent += spend(&old_edge).await + spend(&new_edge).await;
        assert_none_failed(&cluster, &load.stop().await, key).await;
        // Old and new replicas must reach the same state from the same log.
        cluster.wait_until_equal(MOVED_WITHIN).await;
    }
    let raisable = |status: &Status| Some(status.feature_level_max > status.feature_level);
    if cluster.wait_for("the feature level is known", MOVED_WITHIN, raisable).await {
        println!("{}", expect_success(&cluster.run_cli(0, &["feature-level", "raise"])));
    }
    spent += spend(&old_edge).await + spend(&new_edge).await;
    let charged = QUOTA - remaining(&cluster, 0, "held", "a").await;
    assert!(charged >= spent, "{spent} tokens were spent and only {charged} charged");
    cluster.wait_until_equal(MOVED_WITHIN).await;
}
