//! The released data directories, archives and rule cache open, and used quota is still used.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_tests::binary::leasehold;
use leasehold_tests::cluster::{Plan, Status};
use leasehold_tests::regions::NAMES;
use leasehold_tests::{Http, ProcessSetup, TestCluster, TestEdge, TestNode, own_port};
use serde_json::{Value, json};

use super::quota::{Stage, assert_requests_left};
use super::{FIRST, RELEASES, Release, SECOND, items, strings};
use crate::life::expect_success;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The limit of the rule `leased`.
const LEASED_LIMIT: u64 = 100_000;

/// The rules under test must come from the stored data, so the configured file has other ones.
fn plan() -> Plan {
    Plan {
        shards: Some(2),
        config: "counters: { retry_window_seconds: 3600 }".to_owned(),
        ..Plan::of_three("domain: other\nlimits:\n  - { name: other, limit: 1/second }\n")
    }
}

/// Peer addresses are part of the stored data.
fn recorded_setup(host: u8) -> ProcessSetup {
    let address = |port| SocketAddr::from(([127, 63, 0, host], port));
    ProcessSetup { peers: address(9601), gossip: address(9603), ..ProcessSetup::on_loopback() }
}

async fn remaining(http: &Http, attributes: &Value) -> u64 {
    let reply = http.post("/v1/peek", &json!({ "domain": "shop", "attributes": attributes })).await;
    assert_eq!(reply.json()["degraded"], false, "{}", reply.text());
    reply.json()["matched"][0]["remaining"].as_u64().unwrap_or_else(|| panic!("{}", reply.text()))
}

async fn assert_quota_is_still_used(release: Release, cluster: &TestCluster) {
    cluster.wait_for_leaders(TIMEOUT).await;
    let (http, recorded) = (cluster.http(0), release.recorded());
    for counter in items(&recorded["used"]) {
        assert_eq!(remaining(&http, &counter["attributes"]).await, counter["remaining"], "{counter}");
    }
    let leased = LEASED_LIMIT - remaining(&http, &json!({ "leased": "a" })).await;
    assert!(
        leased >= recorded["leased"].as_u64().expect("a count"),
        "only {leased} leased tokens are charged"
    );
}

/// The quota check that follows shows that the retry was not charged again.
async fn retry_recorded_request(release: Release, cluster: &TestCluster) {
    cluster.wait_for_leaders(TIMEOUT).await;
    let reply = cluster.http(1).post("/v1/check", &release.recorded()["idempotent"]).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

async fn assert_metrics_exist(release: Release, admin: Http, process: &str) {
    let page = admin.get("/metrics").await.text();
    let mut lost = strings(&release.recorded()["metrics"][process]);
    lost.retain(|metric| !page.contains(&format!("# TYPE {metric}\n")));
    assert!(lost.is_empty(), "{process} lost metrics: {lost:?}");
}

/// The recorded takeover costs every key five tokens, for the first minute that the shard's clock runs.
async fn assert_takeover_is_charged(cluster: &TestCluster) {
    assert_eq!(remaining(&cluster.http(0), &json!({ "memory": "unused" })).await, 95);
}

/// Keeps other tests and test runs off a fixture's recorded addresses.
fn lock_addresses(name: &str) -> File {
    let lock =
        File::create(std::env::temp_dir().join(format!("leasehold-{name}.lock"))).expect("a lock file");
    lock.lock().expect("the file can be locked");
    lock
}

fn unpack(archive: &Path, folder: &Path) {
    expect_success(
        &Command::new("tar").arg("-xzf").arg(archive).current_dir(folder).output().expect("tar runs"),
    );
}

/// Takes a cluster of three nodes to `stage` from the stage before it, and returns a client of each node.
async fn advance(release: Release, cluster: &mut TestCluster, stage: Stage) -> Vec<Http> {
    let latest = FeatureLevels::SUPPORTED.max;
    match stage {
        Stage::Started | Stage::Restarted => {
            cluster.running().into_iter().for_each(|node| cluster.kill(node));
            (0..3).for_each(|node| cluster.restart(node));
            cluster.wait_until_all_ready().await;
        }
        Stage::Raised => {
            let upgraded = |status: &Status| (status.feature_level_max == latest).then_some(());
            cluster.wait_for("all nodes support the latest level", TIMEOUT, upgraded).await;
            expect_success(&cluster.run_cli(0, &["feature-level", "raise", "--to", &latest.to_string()]));
        }
    }
    let level = if stage == Stage::Started { release.feature_level } else { latest };
    for node in 0..3 {
        let reached = |status: &Status| (status.feature_level == level).then_some(());
        cluster.wait_for_on_node(node, &format!("the feature level is {level}"), TIMEOUT, reached).await;
    }
    cluster.wait_for_leaders(TIMEOUT).await;
    (0..3).map(|node| cluster.http(node)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_data_directories_keep_used_quota_through_a_level_raise_and_a_restart() {
    let _lock = lock_addresses("compat");
    for release in RELEASES {
        let mut cluster =
            TestCluster::prepare(Plan { seats: (1..=3).map(recorded_setup).collect(), ..plan() }).await;
        unpack(&release.fixture("data.tar.gz"), cluster.folder());
        for stage in Stage::ALL {
            let nodes = advance(release, &mut cluster, stage).await;
            if release != FIRST {
                if stage == Stage::Started {
                    assert_takeover_is_charged(&cluster).await;
                }
                assert_requests_left(&release.recorded()["cluster"], stage, &nodes).await;
            }
            retry_recorded_request(release, &cluster).await;
            assert_quota_is_still_used(release, &cluster).await;
            if stage == Stage::Started {
                let edge = TestEdge::start(cluster.clients(0));
                let check = json!({ "domain": "shop", "attributes": { "token": "new" } });
                assert_eq!(edge.http().post("/v1/check", &check).await.status, 200);
                assert_metrics_exist(release, cluster.admin_http(0), "node").await;
                assert_metrics_exist(release, edge.admin_http(), "edge").await;
            }
        }
        cluster.wait_until_equal(TIMEOUT).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_regions_keep_used_quota_through_a_level_raise_and_a_restart() {
    let _lock = lock_addresses("compat-regions");
    let setup =
        |(name, host)| ProcessSetup { cluster_config: format!("  region: {name}\n"), ..recorded_setup(host) };
    let seats = NAMES.into_iter().zip(6..).map(setup).collect();
    let mut cluster = TestCluster::prepare(Plan { seats, shards: Some(4), replicas: 1, ..plan() }).await;
    unpack(&SECOND.fixture("regions.tar.gz"), cluster.folder());
    for stage in Stage::ALL {
        let nodes = advance(SECOND, &mut cluster, stage).await;
        assert_requests_left(&SECOND.recorded()["regions"], stage, &nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_standalone_node_keeps_used_quota_through_a_level_raise_and_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    unpack(&SECOND.fixture("durable.tar.gz"), folder.path());
    let config = format!("data: {:?}", folder.path().join("data"));
    for stage in Stage::ALL {
        let mut node = TestNode::start_with(own_port(), &SECOND.text("rules.yaml"), &config);
        assert_requests_left(&SECOND.recorded()["durable"], stage, &[node.http()]).await;
        node.process.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_archive_is_restored_with_its_used_quota() {
    for release in RELEASES {
        let mut cluster = TestCluster::prepare(Plan { founders: 1, ..plan() }).await;
        let mut restore = Command::new(leasehold());
        restore.args(["snapshot", "restore"]).arg(release.fixture("archive"));
        expect_success(&restore.arg("--config").arg(cluster.config(0)).output().unwrap());
        cluster.restart(0);
        cluster.wait_until_ready(0).await;
        assert_quota_is_still_used(release, &cluster).await;
        if release != FIRST {
            assert_requests_left(&release.recorded()["cluster"], Stage::Started, &[cluster.http(0)]).await;
        }
    }
}

#[tokio::test]
async fn a_sidecar_without_a_node_decides_by_a_released_rule_cache() {
    let folder = tempfile::tempdir().unwrap();
    let cache = folder.path().join("rules.cache");
    std::fs::copy(SECOND.fixture("rules.cache"), &cache).unwrap();
    let mut edge = TestEdge::launch(&[own_port()], &format!("rules: {{ cache: {cache:?} }}"));
    edge.wait_until_ready();
    for (rule, status) in [("token", 503), ("lockout", 503), ("calendar", 200)] {
        let check = json!({ "domain": "shop", "attributes": { rule: "a" } });
        let reply = edge.http().post("/v1/check", &check).await;
        assert_eq!(reply.status, status, "{rule}: {}", reply.text());
        assert_eq!(reply.json()["matched"][0]["rule"], rule);
    }
}
