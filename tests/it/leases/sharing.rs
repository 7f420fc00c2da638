//! Shared limits and fallback slots, with real sidecars and a real cluster.

use std::time::Duration;

use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::{Deadline, Http, TestEdge};
use rustix::process::Signal;

use crate::clients::check;

const RULES: &str = "
domain: shop
limits:
  - { name: all, per: [site], limit: 1000/second, on_unavailable: deny, lease: never }
  - { name: each, per: [user], limit: 1/hour, on_unavailable: deny, lease: never }
  - { name: own, per: [own], limit: 80/second, on_unavailable: local, edges: 1 }
";

/// A sidecar that found no free fallback slot retries after 10 s.
const TIMEOUT: Duration = Duration::from_secs(30);

async fn read_metric(admin: Http, name: &str) -> u64 {
    admin.get("/metrics").await.metric(name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_denied_by_their_own_limit_do_not_charge_a_shared_limit() {
    let cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let edge = TestEdge::start(cluster.all_clients()[0]);
    let mut refused = 0;
    // Enough pairs that some have the shared counter on the lower shard.
    for pair in (0..20).cycle().take(100) {
        let value = format!("pair-{pair}");
        let reply =
            edge.http().post("/v1/check", &check("shop", &[("site", &value), ("user", &value)])).await;
        refused += u32::from(reply.status == 429);
    }
    let admin = || Http::new(cluster.admin(0));
    assert!(refused > 50 && read_metric(admin(), "leasehold_cluster_spread_requests_total").await > 0);
    assert_eq!(
        read_metric(admin(), "leasehold_cluster_returns_total").await,
        0,
        "charges for refused requests"
    );
}

/// Sends one check, and returns whether the sidecar then has a fallback share.
async fn has_a_share(edge: &TestEdge) -> bool {
    edge.http().post("/v1/check", &check("shop", &[("own", "a")])).await;
    read_metric(edge.admin_http(), "leasehold_wallet_shards_without_share").await == 0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_sidecar_releases_its_fallback_slot() {
    let cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let nodes = cluster.all_clients();
    let mut old = TestEdge::start(nodes[0]);
    for node in nodes {
        let deadline = Deadline::after(TIMEOUT);
        while !has_a_share(&old).await {
            assert!(!deadline.passed(), "the only sidecar has no share:\n{}", old.process.printed());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let new = TestEdge::start(node);
        assert!(!has_a_share(&new).await, "two sidecars hold the only fallback slot");
        old.process.signal(Signal::TERM);
        assert!(old.process.wait(TIMEOUT).success(), "{}", old.process.printed());
        old = new;
    }
}
