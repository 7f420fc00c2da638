//! Nodes that are drained, decommissioned and taken for dead by an operator's word.

use std::time::Duration;

use leasehold_tests::Process;
use leasehold_tests::clock::Timeline;
use leasehold_tests::cluster::{Status, TestCluster};
use leasehold_tests::load::Fate;

use super::{QUOTA, done, quota_load, refused, remaining, three, wait_until_held_by};

/// A node that is told something of itself needs a moment to hear of it.
const HEARD_WITHIN: Duration = Duration::from_secs(60);

/// How a node stands: its standing, the shards that it leads, the replicas that it holds.
fn stands(status: &Status, node: usize) -> Option<(&str, u64, u64)> {
    let name = format!("n{node}");
    let member = status.members.iter().find(|member| member.name == name)?;
    Some((&member.standing, member.leads, member.replicas))
}

async fn wait_until_it_stands(cluster: &TestCluster, node: usize, wanted: fn((&str, u64, u64)) -> bool) {
    let stands = |status: &Status| stands(status, node).filter(|stands| wanted(*stands)).map(drop);
    cluster.wait_for("a node stands otherwise", HEARD_WITHIN, stands).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_leads_nothing_and_is_not_ready_until_it_is_activated_or_restarted() {
    let mut cluster = three().await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    done(&cluster.run_cli(0, &["drain", "n1"]));
    cluster.wait_until_unready(1, "drained", HEARD_WITHIN).await;
    wait_until_it_stands(&cluster, 1, |stands| stands == ("draining", 0, 8)).await;
    done(&cluster.run_cli(0, &["members", "activate", "n1"]));
    cluster.wait_until_ready(1).await;
    done(&cluster.run_cli(0, &["drain", "n1"]));
    cluster.wait_until_unready(1, "drained", HEARD_WITHIN).await;
    cluster.stop(1).await;
    cluster.restart(1);
    cluster.wait_until_ready(1).await;
    wait_until_it_stands(&cluster, 1, |(standing, ..)| standing == "active").await;
    let load = load.stop().await;
    println!("{load}");
    assert_eq!((load.count(Fate::Unknown), load.unavailable()), (0, 0));
    assert_eq!(QUOTA - remaining(&cluster, 0, "quota", "a").await, load.admitted_units());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_watches_the_members_sees_them_again_as_they_are_then() {
    let cluster = three().await;
    let watch = ["members", "--watch"];
    let mut watch = Process::spawn("leasehold members --watch", &mut cluster.operation(2, &watch));
    watch.wait_for_text("active", HEARD_WITHIN);
    assert!(!watch.printed().contains("drained"), "{}", watch.printed());
    done(&cluster.run_cli(0, &["drain", "n1"]));
    watch.wait_for_text("drained", HEARD_WITHIN);
    println!("{}", watch.printed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_decommissioned_node_hands_all_over_under_load_and_ends_by_itself() {
    let mut cluster = three().await;
    let refusal = refused(&cluster.run_cli(0, &["decommission", "n2"]));
    assert!(refusal.contains("without n2 there are 2 active nodes"), "{refusal}");
    let fourth = cluster.add_node().await;
    wait_until_held_by(&cluster, 4, 3).await;
    let load = quota_load("a").start(cluster.all_clients(), Timeline::start());
    let said = cluster.run_cli(0, &["decommission", &format!("n{fourth}")]);
    println!("{}{}", done(&said), String::from_utf8_lossy(&said.stderr));
    let status = cluster.wait_until_ended(fourth).await;
    assert!(status.success(), "{status}: {}", cluster.printed(fourth));
    let load = load.stop().await;
    println!("{load}");
    assert_eq!((load.count(Fate::Unknown), load.unavailable()), (0, 0));
    assert_eq!(QUOTA - remaining(&cluster, 0, "quota", "a").await, load.admitted_units());
    wait_until_held_by(&cluster, 3, 3).await;
    // Its directory is nobody's any more.
    cluster.restart(fourth);
    let status = cluster.wait_until_ended(fourth).await;
    assert!(!status.success());
    assert!(cluster.printed(fourth).contains("was decommissioned"), "{}", cluster.printed(fourth));
    done(&cluster.run_cli(0, &["members", "forget", &format!("n{fourth}")]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_forgotten_before_its_process_has_ended_does_not_join_anew() {
    let mut cluster = three().await;
    let fourth = cluster.add_node().await;
    wait_until_held_by(&cluster, 4, 3).await;
    let name = format!("n{fourth}");
    done(&cluster.run_cli(0, &["decommission", &name]));
    done(&cluster.run_cli(0, &["members", "forget", &name]));
    let status = cluster.wait_until_ended(fourth).await;
    assert!(status.success(), "{status}: {}", cluster.printed(fourth));
    let members = cluster.status_from(0).await.expect("it answers").members;
    assert_eq!(members.len(), 3, "{members:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_replaced_at_once_when_an_operator_says_so_and_a_living_one_is_not() {
    let mut cluster = three().await;
    let fourth = cluster.add_node().await;
    wait_until_held_by(&cluster, 4, 3).await;
    let name = format!("n{fourth}");
    let refusal = refused(&cluster.run_cli(0, &["members", "dead", &name]));
    assert!(refusal.contains("it isn't dead"), "{refusal}");
    cluster.kill(fourth);
    // The grace is five minutes.
    let deadline = leasehold_tests::Deadline::after(HEARD_WITHIN);
    while !cluster.run_cli(0, &["members", "dead", &name]).status.success() {
        assert!(!deadline.passed(), "a node that was killed answers");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    wait_until_held_by(&cluster, 3, 3).await;
}
