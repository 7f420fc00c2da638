//! What callers and sidecars share, through real sidecars and a real cluster: nobody takes more of it than is theirs.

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

/// A shard that had no number to give is asked again after 10 s.
const SOON: Duration = Duration::from_secs(30);

async fn shown(admin: Http, name: &str) -> u64 {
    admin.get("/metrics").await.metric(name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_beyond_their_own_limits_take_nothing_of_a_shared_one_through_a_sidecar() {
    let cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let edge = TestEdge::start(cluster.all_clients()[0]);
    let mut refused = 0;
    // So many pairs that some have the shared counter on the lower shard.
    for pair in (0..20).cycle().take(100) {
        let value = format!("pair-{pair}");
        let reply =
            edge.http().post("/v1/check", &check("shop", &[("site", &value), ("user", &value)])).await;
        refused += u32::from(reply.status == 429);
    }
    let admin = || Http::new(cluster.admin(0));
    assert!(refused > 50 && shown(admin(), "leasehold_cluster_spread_requests_total").await > 0);
    assert_eq!(shown(admin(), "leasehold_cluster_returns_total").await, 0, "charges for refused requests");
}

/// Asks once; whether the sidecar has a share then.
async fn has_a_share(edge: &TestEdge) -> bool {
    edge.http().post("/v1/check", &check("shop", &[("own", "a")])).await;
    shown(edge.admin_http(), "leasehold_wallet_shards_without_share").await == 0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_that_stops_leaves_its_share_to_the_one_that_replaces_it() {
    let cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let nodes = cluster.all_clients();
    let mut old = TestEdge::start(nodes[0]);
    for node in nodes {
        let deadline = Deadline::after(SOON);
        while !has_a_share(&old).await {
            assert!(!deadline.passed(), "the only sidecar has no share:\n{}", old.process.printed());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let new = TestEdge::start(node);
        assert!(!has_a_share(&new).await, "two have the one share: beyond the limit");
        old.process.signal(Signal::TERM);
        assert!(old.process.wait(SOON).success(), "{}", old.process.printed());
        old = new;
    }
}
