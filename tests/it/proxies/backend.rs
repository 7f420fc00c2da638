//! The Leasehold side of the suite: the examples' rules on a node or a cluster, and the sidecar of `deploy/edge`.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use leasehold_tests::cluster::Plan;
use leasehold_tests::example::{example, replaced};
use leasehold_tests::{Process, TestCluster, TestEdge, TestNode, own_port};
use tempfile::TempDir;

use super::client::WAIT_MAX;
use super::proxy::{Config, KINDS, Kind};

/// What the examples' rules admit at once: logins, requests per API key, requests per address.
pub(super) const LOGIN_BURST: usize = 3;
pub(super) const KEY_BURST: usize = 10;
pub(super) const ADDRESS_BURST: usize = 100;

const SOCKET: &str = "/run/leasehold/edge.sock";

/// An example's rules, with periods so long that nothing refills during a test.
pub(super) fn slow_rules(kind: Kind) -> String {
    let rules = example(&format!("{}/rules.yaml", kind.name()));
    [("3/5s", "3/hour"), ("2/second", "2/hour"), ("600/minute", "2/hour")]
        .iter()
        .fold(rules, |rules, (shipped, slow)| replaced(&rules, shipped, slow))
}

/// A standalone node with the settings of `nginx/node.yaml` and every example's rules.
pub(super) fn node(more_rules: &str, more_config: &str) -> TestNode {
    let rules = KINDS.map(|kind| slow_rules(kind) + more_rules);
    let config = example("nginx/node.yaml");
    let (_, settings) = config.split_once("rules: rules.yaml\n").expect("the example names its rules");
    TestNode::start_with_domains(&rules.each_ref().map(String::as_str), &format!("{settings}{more_config}"))
}

/// Three nodes with one rule file per proxy. `shards: None` is the default count.
pub(super) async fn cluster(shards: Option<u32>, rules: impl Fn(Kind) -> String) -> TestCluster {
    let mut cluster = TestCluster::prepare(Plan { shards, ..Plan::of_three("") }).await;
    let folder = cluster.folder().join("domains");
    fs::create_dir(&folder).expect("the folder is writable");
    for kind in KINDS {
        fs::write(folder.join(format!("{}.yaml", kind.name())), rules(kind)).expect("the folder is writable");
    }
    for node in 0..3 {
        cluster.reconfigure(node, "/rules.yaml", "/domains");
        cluster.restart(node);
    }
    cluster.wait_until_all_ready().await;
    cluster.wait_for_leaders(WAIT_MAX).await;
    cluster
}

/// The sidecar of `edge/edge.yaml`, with a TCP listener beside its socket.
pub(super) struct Sidecar {
    pub(super) clients: SocketAddr,
    process: Process,
    folder: TempDir,
}

impl Sidecar {
    pub(super) fn start(cluster: &TestCluster) -> Self {
        let (folder, clients) = (tempfile::tempdir().expect("a temporary folder can be made"), own_port());
        let mut text = example("edge/edge.yaml");
        for node in 0..3 {
            text = replaced(&text, &format!("leasehold-{node}:7600"), &cluster.clients(node).to_string());
        }
        for documented in ["/run/leasehold", "/var/lib/leasehold"] {
            text = replaced(&text, documented, &folder.path().display().to_string());
        }
        text = replaced(&text, "listen: null", &format!("listen: {clients}"));
        text = replaced(&text, "0.0.0.0:7682", &own_port().to_string());
        let config = folder.path().join("edge.yaml");
        fs::write(&config, text).expect("the folder is writable");
        let mut process = TestEdge::spawn(&config);
        process.wait_until_ready(clients, WAIT_MAX);
        Self { clients, process, folder }
    }

    /// Kills the process and starts it again.
    pub(super) fn restart(&mut self) {
        self.process.kill();
        self.process = TestEdge::spawn(&self.file("edge.yaml"));
        self.process.wait_until_ready(self.clients, WAIT_MAX);
    }

    /// `edge/envoy.yaml`, pointed at this sidecar's socket.
    pub(super) fn envoy(&self) -> Config {
        Config::envoy(example("edge/envoy.yaml"))
            .replace(SOCKET, &self.file("edge.sock").display().to_string())
            .replace("0.0.0.0", "127.0.0.1")
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}
