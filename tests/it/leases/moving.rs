//! P5 as a sidecar sees it: while there is a quorum it is served, whatever becomes of the node that it leases from.

use std::time::Duration;

use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::Answer;
use leasehold_tests::{Deadline, TestEdge};

use super::traffic::ask;

const RULES: &str = "
domain: shop
limits:
  - { name: lent, per: [lent], limit: 100/second, on_unavailable: deny }
  - { name: exact, per: [exact], limit: 100/second, on_unavailable: deny, lease: never }
";

/// It takes two seconds; the rest is for a busy machine.
const MOVES_WITHIN: Duration = Duration::from_secs(20);

/// Troubles a sidecar's node for good, and asks the sidecar until a counter that it holds nothing of is granted. Returns how
/// long that took.
async fn check_moves(attribute: &str, trouble: impl FnOnce(&mut TestCluster, usize)) -> Duration {
    let mut cluster = TestCluster::start(Plan { links: true, ..Plan::of_three(RULES) }).await;
    let mut edge = TestEdge::launch(&cluster.all_clients(), "");
    tokio::task::block_in_place(|| {
        edge.wait_until_ready();
        edge.process.wait_for_text("connected to a node", MOVES_WITHIN);
    });
    let log = edge.process.printed();
    let connected =
        |node: &usize| log.rfind(&format!("connected to a node address=http://{} ", cluster.clients(*node)));
    let node = (0..3).filter(|node| connected(node).is_some()).max_by_key(connected);
    trouble(&mut cluster, node.unwrap_or_else(|| panic!("no node in:\n{log}")));

    let (within, http) = (Deadline::after(MOVES_WITHIN), edge.http());
    while !matches!(ask(&http, attribute, 0).await, Answer::Admitted(_)) {
        assert!(!within.passed(), "the sidecar stays with its node:\n{}", edge.process.printed());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    within.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_leaves_a_node_that_is_cut_off_from_the_quorum() {
    for attribute in ["lent", "exact"] {
        let took = check_moves(attribute, |cluster, node| cluster.links().isolate(&[node])).await;
        println!("{attribute}: granted again after {took:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_leaves_a_node_that_falls_silent() {
    let took = check_moves("lent", |cluster, node| cluster.pause(node)).await;
    println!("granted again after {took:?}");
}
