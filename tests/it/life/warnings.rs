//! Warnings about low disk space, clock skew, lost quorum and plaintext peer traffic.

use std::time::Duration;

use leasehold_tests::cluster::{Plan, Status, TestCluster};
use leasehold_tests::faketime::Clocks;
use leasehold_tests::{Deadline, require};

use super::{RULES, admin_json, expect_success, start_three_nodes};

/// Nodes evaluate warnings every ten seconds.
const WARNED_WITHIN: Duration = Duration::from_secs(60);

/// Waits for a warning that contains `words`, and returns it.
async fn wait_for_warning(cluster: &TestCluster, words: &str) -> String {
    let warned = |status: &Status| {
        let mut warnings = status.members.iter().flat_map(|member| &member.warnings);
        warnings.find(|warning| warning.contains(words)).cloned()
    };
    cluster.wait_for(words, WARNED_WITHIN, warned).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_disk_space_raises_a_warning() {
    let cluster_config = "  disk_free_min_mib: 16777216".to_owned();
    let plan = Plan { founders: 1, replicas: 1, cluster_config, ..Plan::of_three(RULES) };
    let cluster = TestCluster::start(plan).await;
    wait_for_warning(&cluster, "MiB left for the node's data").await;
    // The log line and the event follow the warning: the node polls for new events four times a second.
    let deadline = Deadline::after(WARNED_WITHIN);
    let logged = deadline.poll(|| cluster.printed(0).contains("MiB left for the node's data").then_some(()));
    assert!(logged.is_some(), "{}", cluster.printed(0));
    let metrics = cluster.admin_http(0).get("/metrics").await.text();
    for line in ["leasehold_disk_low 1\n", "leasehold_data_free_bytes ", "leasehold_clocks_apart 0\n"] {
        assert!(metrics.contains(line), "{line:?} in\n{metrics}");
    }
    loop {
        let events = admin_json(&cluster, 0, "/v1/events").await.to_string();
        if events.contains("disk_low") {
            break;
        }
        assert!(!deadline.passed(), "{events}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // Ignore the exit code, because shards may have no leader yet.
    let output = String::from_utf8_lossy(&cluster.run_cli(0, &["status"]).stdout).into_owned();
    assert!(output.contains("warning"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_skew_is_reported_by_both_nodes() {
    let Some(library) = require("libfaketime") else { return };
    let clocks = Clocks::new(false).expect("a temporary folder can be made");
    clocks.set(0, "+0");
    clocks.set(1, "+3600");
    let mut cluster = TestCluster::prepare(Plan { founders: 2, ..Plan::of_three(RULES) }).await;
    for node in 0..2 {
        let own = clocks.variables(node);
        let mut variables = vec![("LD_PRELOAD", library.to_str().expect("the path is UTF-8"))];
        variables.extend(own.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        cluster.set_environment(node, &variables);
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    let ahead = wait_for_warning(&cluster, "ahead of this node's").await;
    assert!(ahead.contains("the clock of n1"), "{ahead}");
    wait_for_warning(&cluster, "the clock of n0").await;
    let metrics = cluster.admin_http(0).get("/metrics").await.text();
    assert!(metrics.contains("leasehold_clocks_apart 1\n"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_passes_its_own_health_check_until_it_restarts() {
    let mut cluster = start_three_nodes().await;
    cluster.kill(1);
    cluster.kill(2);
    cluster.wait_until_unready(0, "leader", WARNED_WITHIN).await;
    let output = expect_success(&cluster.run_cli(0, &["health", "--this-node"]));
    assert!(output.starts_with("healthy, 1 warning"), "{output}");
    assert_eq!(cluster.run_cli(0, &["health"]).status.code(), Some(10));
    cluster.kill(0);
    cluster.restart(0);
    cluster.wait_until_unready(0, "leader", WARNED_WITHIN).await;
    let output = cluster.run_cli(0, &["health", "--this-node"]);
    assert_eq!(output.status.code(), Some(10), "a rolling upgrade must wait for this node: {output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plaintext_non_loopback_peer_listener_logs_a_warning() {
    const WARNING: &str = "peer traffic is unencrypted and unauthenticated";
    let mut cluster = TestCluster::start(Plan { founders: 1, replicas: 1, ..Plan::of_three(RULES) }).await;
    assert!(
        !cluster.printed(0).contains(WARNING),
        "a loopback listener needs no warning: {}",
        cluster.printed(0)
    );
    cluster.stop(0).await;
    let here = format!("peers: {{ listen: '{}'", cluster.peers(0));
    cluster.reconfigure(0, &here, "peers: { plaintext: true, listen: '0.0.0.0:0'");
    cluster.restart(0);
    let deadline = Deadline::after(WARNED_WITHIN);
    while !cluster.printed(0).contains(WARNING) {
        assert!(!deadline.passed() && !cluster.has_ended(0), "{}", cluster.printed(0));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
