//! Draining nodes, decommissioning them, and declaring them dead.

use std::time::Duration;

use leasehold_tests::Process;
use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Status, TestCluster};
use leasehold_tests::load::Outcome;

use super::{
    QUOTA, admin_json, expect_failure, expect_success, quota_load, remaining, start_three_nodes,
    wait_for_placement,
};

/// The timeout for a membership change to reach a node.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A node's lifecycle state, the number of shards that it leads, and its replica count.
fn node_state(status: &Status, node: usize) -> Option<(&str, u64, u64)> {
    let name = format!("n{node}");
    let member = status.members.iter().find(|member| member.name == name)?;
    Some((&member.standing, member.leads, member.replicas))
}

async fn wait_for_state(cluster: &TestCluster, node: usize, wanted: fn((&str, u64, u64)) -> bool) {
    let reached = |status: &Status| node_state(status, node).filter(|state| wanted(*state)).map(drop);
    cluster.wait_for("the node reaches the expected state", TIMEOUT, reached).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_leads_nothing_and_is_not_ready_until_it_is_activated_or_restarted() {
    let mut cluster = start_three_nodes().await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    expect_success(&cluster.run_cli(0, &["drain", "n1"]));
    cluster.wait_until_unready(1, "drained", TIMEOUT).await;
    wait_for_state(&cluster, 1, |state| state == ("draining", 0, 8)).await;
    expect_success(&cluster.run_cli(0, &["members", "activate", "n1"]));
    cluster.wait_until_ready(1).await;
    expect_success(&cluster.run_cli(0, &["drain", "n1"]));
    cluster.wait_until_unready(1, "drained", TIMEOUT).await;
    cluster.stop(1).await;
    cluster.restart(1);
    cluster.wait_until_ready(1).await;
    wait_for_state(&cluster, 1, |(standing, ..)| standing == "active").await;
    let load = load.stop().await;
    println!("{load}");
    assert_eq!((load.count(Outcome::Unknown), load.unavailable()), (0, 0));
    assert_eq!(QUOTA - remaining(&cluster, 0, "quota", "a").await, load.admitted_tokens());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_watch_prints_state_changes() {
    let cluster = start_three_nodes().await;
    let watch = ["members", "--watch"];
    let mut watch = Process::spawn("leasehold members --watch", &mut cluster.operation(2, &watch));
    watch.wait_for_text("active", TIMEOUT);
    assert!(!watch.printed().contains("drained"), "{}", watch.printed());
    expect_success(&cluster.run_cli(0, &["drain", "n1"]));
    watch.wait_for_text("drained", TIMEOUT);
    println!("{}", watch.printed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_decommissioned_node_moves_its_replicas_under_load_and_exits() {
    let mut cluster = start_three_nodes().await;
    let refusal = expect_failure(&cluster.run_cli(0, &["decommission", "n2"]));
    assert!(refusal.contains("without n2 there are 2 active nodes"), "{refusal}");
    let fourth = cluster.add_node().await;
    wait_for_placement(&cluster, 4, 3).await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    let output = cluster.run_cli(0, &["decommission", &format!("n{fourth}")]);
    println!("{}{}", expect_success(&output), String::from_utf8_lossy(&output.stderr));
    let status = cluster.wait_until_ended(fourth).await;
    assert!(status.success(), "{status}: {}", cluster.printed(fourth));
    let load = load.stop().await;
    println!("{load}");
    assert_eq!((load.count(Outcome::Unknown), load.unavailable()), (0, 0));
    assert_eq!(QUOTA - remaining(&cluster, 0, "quota", "a").await, load.admitted_tokens());
    wait_for_placement(&cluster, 3, 3).await;
    // A decommissioned node's data directory cannot be reused.
    cluster.restart(fourth);
    let status = cluster.wait_until_ended(fourth).await;
    assert!(!status.success());
    assert!(cluster.printed(fourth).contains("was decommissioned"), "{}", cluster.printed(fourth));
    let again = expect_success(&cluster.run_cli(0, &["decommission", &format!("n{fourth}")]));
    assert!(again.contains("is gone"), "{again}");
    let refusal = expect_failure(&cluster.run_cli(0, &["drain", &format!("n{fourth}")]));
    assert!(refusal.contains("with a new data directory") && !refusal.contains("warning"), "{refusal}");
    expect_success(&cluster.run_cli(0, &["members", "forget", &format!("n{fourth}")]));
}

/// Runs `command` for all `nodes` at the same time, and returns for how many it succeeded. The others must print `refusal`.
fn run_at_once(cluster: &TestCluster, command: &str, nodes: &[usize], refusal: &str) -> usize {
    let spawn = |node| Process::spawn(command, &mut cluster.operation(0, &[command, &format!("n{node}")]));
    let mut succeeded = 0;
    for mut process in nodes.iter().map(spawn).collect::<Vec<_>>() {
        if process.wait(TIMEOUT).success() {
            succeeded += 1;
        } else {
            assert!(process.printed().contains(refusal), "{}", process.printed());
        }
    }
    succeeded
}

async fn count_in_state(cluster: &TestCluster, standing: &str) -> usize {
    let members = cluster.status_from(0).await.expect("it answers").members;
    members.iter().filter(|member| member.standing == standing).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_drains_leave_a_node_that_can_lead() {
    let cluster = start_three_nodes().await;
    let drained = run_at_once(&cluster, "drain", &[0, 1, 2], "can lead");
    assert!(drained < 3);
    assert_eq!(count_in_state(&cluster, "active").await, 3 - drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_decommissions_leave_enough_nodes_for_the_replicas() {
    let mut cluster = start_three_nodes().await;
    let fourth = cluster.add_node().await;
    wait_for_placement(&cluster, 4, 3).await;
    let removed = run_at_once(&cluster, "decommission", &[2, fourth], "there are 2 active nodes");
    assert!(removed < 2);
    assert_eq!(count_in_state(&cluster, "active").await, 4 - removed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_forgotten_before_it_exits_does_not_rejoin() {
    let mut cluster = start_three_nodes().await;
    let fourth = cluster.add_node().await;
    wait_for_placement(&cluster, 4, 3).await;
    let name = format!("n{fourth}");
    expect_success(&cluster.run_cli(0, &["decommission", &name]));
    expect_success(&cluster.run_cli(0, &["members", "forget", &name]));
    let status = cluster.wait_until_ended(fourth).await;
    assert!(status.success(), "{status}: {}", cluster.printed(fourth));
    let members = cluster.status_from(0).await.expect("it answers").members;
    assert_eq!(members.len(), 3, "{members:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_dead_replaces_a_killed_node_and_refuses_a_running_one() {
    let mut cluster = start_three_nodes().await;
    let fourth = cluster.add_node().await;
    wait_for_placement(&cluster, 4, 3).await;
    let name = format!("n{fourth}");
    let refusal = expect_failure(&cluster.run_cli(0, &["members", "dead", &name]));
    assert!(refusal.contains("it isn't dead"), "{refusal}");
    cluster.kill(fourth);
    // Automatic replacement would take five minutes, longer than this test waits.
    let deadline = leasehold_tests::Deadline::after(TIMEOUT);
    while !cluster.run_cli(0, &["members", "dead", &name]).status.success() {
        assert!(!deadline.passed(), "the killed node cannot be declared dead");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    wait_for_placement(&cluster, 3, 3).await;
    let refusal = expect_failure(&cluster.run_cli(0, &["decommission", &name]));
    assert!(refusal.contains("can rejoin if it is started with its data"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_that_keep_a_replica_on_a_dead_node_show_in_the_metrics() {
    let mut cluster = start_three_nodes().await;
    cluster.kill(2);
    let deadline = leasehold_tests::Deadline::after(TIMEOUT);
    while cluster.admin_http(0).get("/metrics").await.metric("leasehold_cluster_shards_misplaced") == 0 {
        assert!(!deadline.passed(), "no shard counts as misplaced");
        // It fails until the node's death is noticed.
        drop(cluster.run_cli(0, &["members", "dead", "n2"]));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Waits until the first node does, or does not, report how many keys the third has.
async fn wait_for_key_count(cluster: &TestCluster, is_known: bool) {
    let deadline = leasehold_tests::Deadline::after(TIMEOUT);
    loop {
        let status = admin_json(cluster, 0, "/v1/cluster").await;
        let member = &status["members"][2];
        if member["name"] == "n2" && member["keys"].is_u64() == is_known {
            return;
        }
        assert!(!deadline.passed(), "{status}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_shows_no_key_count() {
    let mut cluster = start_three_nodes().await;
    wait_for_key_count(&cluster, true).await;
    cluster.kill(2);
    wait_for_key_count(&cluster, false).await;
}
