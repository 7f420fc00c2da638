//! Limits with `scope: region`: each region counts its own nodes and sidecars, without cross-region requests.

use leasehold_client::stream::Address;
use leasehold_client::{Client, Config as ClientConfig};
use leasehold_limit::check::Verdict;
use tokio::time::Instant;

use super::cluster::ThreeNodes;
use super::*;

/// From one region to the other.
const ONE_WAY: Duration = Duration::from_millis(200);
/// The counter's leader decides each check, so a leader in the other region would cost a round trip.
const RULES: &str = "
domain: d
limits:
  - { name: a, per: [user], limit: 10/8760h, algorithm: fixed_window, scope: region, lease: never, on_unavailable: deny }
";

/// Node `a` is in one region, `b` and `c` in another. Shards have one replica, so that both regions can hold some.
async fn two_regions() -> ThreeNodes {
    ThreeNodes::start_with(RULES, |node_index, cluster| {
        let (here, there) = if node_index == 0 { ("eu", "us") } else { ("us", "eu") };
        here.clone_into(&mut cluster.region);
        // Simulates the distance by delaying messages to the other region.
        cluster.delays = [(there.to_owned(), ONE_WAY)].into();
        cluster.replicas = 1;
    })
    .await
}

/// Sends checks through a node, records their latencies, and returns how many were admitted.
async fn admitted(three: &ThreeNodes, node_index: usize, checks: usize, took: &mut Vec<Duration>) -> usize {
    let node = three.nodes[node_index].as_ref().expect("it runs");
    let mut admitted = 0;
    for _ in 0..checks {
        let asked = Instant::now();
        let body = r#"{"domain":"d","attributes":{"user":"u"}}"#;
        admitted += usize::from(http_request(node.client_addr(), "POST", "/v1/check", body).await.0 == 200);
        took.push(asked.elapsed());
    }
    admitted
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_region_counts_separately_without_cross_region_requests() {
    let three = two_regions().await;
    let addresses: Vec<_> =
        three.nodes.iter().flatten().map(|node| Address::Tcp(node.client_addr().to_string())).collect();
    let config = ClientConfig { region: Some("eu".to_owned()), ..ClientConfig::new("test", addresses) };
    let edge = Client::connect(config).await.expect("it connects");
    let mut took = Vec::new();
    assert_eq!(admitted(&three, 0, 6, &mut took).await, 6);
    let mut by_edge = 0;
    for _ in 0..6 {
        let asked = Instant::now();
        let answer = edge.check("d", &[("user", "u")], 1).await.expect("decided");
        by_edge += usize::from(answer.verdict == Verdict::Allowed);
        took.push(asked.elapsed());
    }
    assert_eq!(by_edge, 4, "the edge and its region's node share ten");
    assert_eq!(admitted(&three, 0, 1, &mut took).await, 0);
    assert_eq!(admitted(&three, 1, 6, &mut took).await, 6, "the other region has ten of its own");
    assert_eq!(admitted(&three, 2, 6, &mut took).await, 4);
    // A busy machine may delay some checks, but a cross-region hop would delay all.
    took.sort_unstable();
    let slow = took[took.len() * 3 / 4];
    assert!(slow < ONE_WAY, "a quarter of the checks took {slow:?} and more: {took:?}");
    assert!(edge.close(Duration::from_secs(10)).await);
    three.stop().await;
}
