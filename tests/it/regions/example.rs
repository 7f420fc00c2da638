//! The files of `deploy/regions`, on loopback and without TLS.

use std::fs;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::cluster::Status;
use leasehold_tests::example::{example, replaced, with_addresses};
use leasehold_tests::machine::Permit;
use leasehold_tests::{Deadline, Http, Process, ProcessSetup};
use serde_json::json;

use super::{WITHIN, check_with_retries};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_grows_to_a_second_region_that_decides_locally() {
    let (_permit, folder) = (Permit::acquire(), tempfile::tempdir().unwrap());
    fs::write(folder.path().join("rules.yaml"), example("regions/rules.yaml")).unwrap();
    fs::write(folder.path().join("gossip.key"), "5a".repeat(32)).unwrap();
    let setups: Vec<_> = (0..6).map(|_| ProcessSetup::on_loopback()).collect();
    let start = |(node, setup): (usize, &ProcessSetup)| {
        let addresses = [
            ("0.0.0.0:7600", setup.clients),
            ("0.0.0.0:7601", setup.peers),
            ("0.0.0.0:7602", setup.admin),
            ("0.0.0.0:7603", setup.gossip),
            ("eu-1.internal:7601", setups[0].peers),
            ("eu-2.internal:7601", setups[1].peers),
            ("eu-3.internal:7601", setups[2].peers),
        ];
        let text =
            replaced(&with_addresses(&example("regions/node.yaml"), ":", &addresses), "\ntls:", "\n# tls:");
        let text = replaced(&text, "/var/lib/leasehold", &format!("/etc/leasehold/n{node}\n  node: n{node}"));
        let config = folder.path().join(format!("n{node}.yaml"));
        fs::write(&config, replaced(&text, "/etc/leasehold", &folder.path().display().to_string())).unwrap();
        let mut command = Command::new(leasehold());
        command
            .args(["node", "--config"])
            .arg(config)
            .env("REGION", ["eu", "us"][node / 3])
            .env("ZONE", format!("zone-{node}"));
        Process::spawn(&format!("n{node}"), &mut command)
    };
    let _nodes: Vec<_> = setups.iter().enumerate().map(start).collect();

    let (admin, deadline) = (Http::new(setups[3].admin), Deadline::after(2 * WITHIN));
    let is_settled = |status: Status| {
        let in_us = status
            .shards
            .iter()
            .filter(|shard| shard.home.as_deref() == Some("us") && shard.group.leader.is_some());
        in_us.filter(|shard| status.replicas_of(shard.shard).iter().all(|&node| node >= 3)).count()
            == status.shards.len() / 2
    };
    loop {
        let reply = admin.try_send(http::Method::GET, "/v1/cluster", &[], bytes::Bytes::new()).await.ok();
        if reply.and_then(|reply| serde_json::from_slice(&reply.body).ok()).is_some_and(is_settled) {
            break;
        }
        assert!(!deadline.passed(), "half of the shards do not move to the second region");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }

    let cross_region_calls = async || admin.get("/metrics").await.metric("leasehold_cluster_far_calls_total");
    let before = cross_region_calls().await;
    for user in 0..20 {
        let check = json!({ "domain": "api", "attributes": { "api_key": user, "tenant": user, "ip": format!("192.0.2.{user}") } });
        let reply = check_with_retries(&Http::new(setups[3].clients), &check).await;
        assert_eq!(
            (reply.status.as_u16(), reply.json()["matched"].as_array().map(Vec::len)),
            (200, Some(3)),
            "{}",
            reply.text()
        );
    }
    assert_eq!(cross_region_calls().await, before);
}
