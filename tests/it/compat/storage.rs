//! The released data directories and archive open, and used quota is still used.

use std::fs::File;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::cluster::{Plan, Status};
use leasehold_tests::{Http, Seat, TestCluster, TestEdge};
use serde_json::{Value, json};

use super::{fixture, items, recorded, strings};
use crate::life::done;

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
fn recorded_seat(host: u8) -> Seat {
    let address = |port| SocketAddr::from(([127, 63, 0, host], port));
    Seat { peers: address(9601), gossip: address(9603), ..Seat::own() }
}

async fn remaining(http: &Http, attributes: &Value) -> u64 {
    let reply = http.post("/v1/peek", &json!({ "domain": "shop", "attributes": attributes })).await;
    assert_eq!(reply.json()["degraded"], false, "{}", reply.text());
    reply.json()["matched"][0]["remaining"].as_u64().unwrap_or_else(|| panic!("{}", reply.text()))
}

async fn assert_quota_is_still_used(cluster: &TestCluster) {
    cluster.wait_until_led(TIMEOUT).await;
    let (http, recorded) = (cluster.http(0), recorded());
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
async fn retry_recorded_request(cluster: &TestCluster) {
    cluster.wait_until_led(TIMEOUT).await;
    let reply = cluster.http(1).post("/v1/check", &recorded()["idempotent"]).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

async fn assert_metrics_exist(admin: Http, process: &str) {
    let page = admin.get("/metrics").await.text();
    let mut lost = strings(&recorded()["metrics"][process]);
    lost.retain(|metric| !page.contains(&format!("# TYPE {metric}\n")));
    assert!(lost.is_empty(), "{process} lost metrics: {lost:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_data_directories_keep_used_quota_through_a_level_raise_and_a_restart() {
    // Two test runs on one machine would otherwise compete for the recorded addresses.
    let lock = File::create(std::env::temp_dir().join("leasehold-compat.lock")).unwrap();
    lock.lock().unwrap();
    let mut cluster =
        TestCluster::prepare(Plan { seats: (1..=3).map(recorded_seat).collect(), ..plan() }).await;
    done(
        &Command::new("tar")
            .arg("-xzf")
            .arg(fixture("data.tar.gz"))
            .current_dir(cluster.folder())
            .output()
            .unwrap(),
    );
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_until_all_ready().await;
    retry_recorded_request(&cluster).await;
    assert_quota_is_still_used(&cluster).await;

    let edge = TestEdge::start(cluster.clients(0));
    let check = json!({ "domain": "shop", "attributes": { "token": "new" } });
    assert_eq!(edge.http().post("/v1/check", &check).await.status, 200);
    assert_metrics_exist(cluster.admin_http(0), "node").await;
    assert_metrics_exist(edge.admin_http(), "edge").await;

    let upgraded = |status: &Status| (status.feature_level_max > 3).then_some(status.feature_level);
    assert_eq!(cluster.wait_for("all nodes support a later level", TIMEOUT, upgraded).await, 3);
    done(&cluster.operate(0, &["feature-level", "raise"]));
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_until_all_ready().await;
    retry_recorded_request(&cluster).await;
    assert_quota_is_still_used(&cluster).await;
    cluster.wait_until_equal(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_archive_is_restored_with_its_used_quota() {
    let mut cluster = TestCluster::prepare(Plan { founders: 1, ..plan() }).await;
    let mut restore = Command::new(leasehold());
    restore.args(["snapshot", "restore"]).arg(fixture("archive")).arg("--config").arg(cluster.config(0));
    done(&restore.output().unwrap());
    cluster.restart(0);
    cluster.wait_until_ready(0).await;
    assert_quota_is_still_used(&cluster).await;
}
