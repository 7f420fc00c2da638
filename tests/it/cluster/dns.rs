//! Nodes and sidecars that reach nodes by name, while DNS is silent.

use std::ffi::OsString;
use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::edge::TestEdge;
use leasehold_tests::ports::own_address;
use leasehold_tests::process_setup::ProcessSetup;
use leasehold_tests::{Deadline, require};
use serde_json::json;
use tempfile::TempDir;

use super::{QUOTA, RULES, SETTLES_WITHIN, remaining};

const HOST: &str = "nodes.test";

/// A name server that never answers, and a hosts file that hides it until [`Self::begin_outage`].
struct Names {
    folder: TempDir,
    _server: UdpSocket,
}

impl Names {
    /// `None` without the rights to port 53 and to a mount namespace.
    fn new() -> Option<Self> {
        let (folder, address) = (tempfile::tempdir().expect("a temporary folder"), own_address());
        for (file, text) in [
            ("hosts", format!("{address} {HOST}\n")),
            ("resolv.conf", format!("nameserver {address}\n")),
            ("nsswitch.conf", "hosts: files dns\n".to_owned()),
        ] {
            fs::write(folder.path().join(file), text).expect("a writable folder");
        }
        let names = Self { folder, _server: UdpSocket::bind((address, 53)).ok()? };
        let succeeds = |mut command: Command| command.output().is_ok_and(|output| output.status.success());
        succeeds(names.setup().command(Path::new("true"))).then_some(names)
    }

    /// A process that sees these files in `/etc`.
    fn setup(&self) -> ProcessSetup {
        let script =
            r#"for file in "$0"/*; do mount --bind "$file" "/etc/${file##*/}" || exit; done; exec "$@""#;
        let mut enter = Vec::from(["unshare", "--mount", "sh", "-c", script].map(OsString::from));
        enter.push(self.folder.path().into());
        ProcessSetup { enter, ..ProcessSetup::on_loopback() }
    }

    fn begin_outage(&self) {
        fs::write(self.folder.path().join("hosts"), "").expect("a writable folder");
    }

    fn end_outage(&self) {
        fs::write(self.folder.path().join("hosts"), format!("{} {HOST}\n", own_address()))
            .expect("a writable folder");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_and_sidecars_reconnect_to_a_restarted_node_while_dns_is_silent() {
    let Some(names) = Names::new() else { return require::missing("mount") };
    let seats = (0..3).map(|_| names.setup()).collect();
    let mut cluster = TestCluster::prepare(Plan { seats, ..Plan::of_three(RULES) }).await;
    for node in 0..3 {
        let peers = cluster.peers(node);
        let named = format!("advertise: '{HOST}:{}'", peers.port());
        cluster.reconfigure(node, &format!("advertise: '{peers}'"), &named);
        let seeds = fs::read_to_string(cluster.config(node)).unwrap();
        let seeds = seeds.lines().find(|line| line.contains("seeds:")).unwrap();
        cluster.reconfigure(node, seeds, &seeds.replace(&peers.ip().to_string(), HOST));
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    let mut edge =
        TestEdge::launch_at(&names.setup(), &[format!("{HOST}:{}", cluster.clients(2).port())], "");
    edge.wait_until_ready();

    names.begin_outage();
    cluster.kill(2);
    cluster.restart(2);

    cluster.wait_until_ready(2).await;
    let body = json!({ "domain": "shop", "attributes": { "quota": "a" } });
    let deadline = Deadline::after(SETTLES_WITHIN);
    while edge.http().post("/v1/check", &body).await.status != 200 {
        assert!(!deadline.passed(), "the sidecar does not reconnect");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(remaining(&cluster, 0, "quota", "a").await < QUOTA);

    // A sidecar that starts now knows no address, and has to wait for DNS.
    let mut new = TestEdge::launch_at(&names.setup(), &[format!("{HOST}:{}", cluster.clients(0).port())], "");
    new.process.wait_for_text("no connection to a node", SETTLES_WITHIN);
    names.end_outage();
    new.wait_until_ready();
    assert_eq!(new.http().post("/v1/check", &body).await.status, 200);
}
