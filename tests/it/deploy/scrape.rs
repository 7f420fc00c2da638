//! Scrapes the metrics of a real cluster, a sidecar, and one of each with TLS.

use std::fs;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::collector::Collector;
use leasehold_tests::metrics::Page;
use leasehold_tests::{Deadline, Http, Process, TestEdge, own_port};

use crate::clients::check;

/// Part of every user name, so that tests can detect keys in metrics.
pub(crate) const SECRET: &str = "alice-and-her-key";

const RULES: &str = "
domain: api
limits:
  - { name: strict, when: { path: /login }, per: [user], limit: 1/h, on_unavailable: deny }
  - { name: fair-use, per: [user], limit: 1000/min }
";

/// The metrics after some checks were served.
pub(crate) struct Scrape {
    pub(crate) node: Page,
    pub(crate) edge: Page,
}

impl Scrape {
    pub(crate) async fn take() -> Self {
        let collector = Collector::start().await;
        let plan = Plan { config: collector.config("0.5"), ..Plan::of_three(RULES) };
        let cluster = TestCluster::start(plan).await;
        let mut edge = TestEdge::launch(&cluster.all_clients(), &collector.config("0.5"));
        edge.wait_until_ready();
        for listener in [cluster.http(0), cluster.http(1), edge.http()] {
            for (path, user) in [("/login", "a"), ("/login", "a"), ("/other", "b"), ("/other", "c")] {
                let user = format!("{SECRET}-{user}");
                listener.post("/v1/check", &check("api", &[("path", path), ("user", &user)])).await;
            }
            listener.post("/v1/check", &check("unknown", &[("user", SECRET)])).await;
        }
        // This metric appears after the first periodic clock comparison.
        let mut node = wait_for_metric(&cluster.admin_http(0), "leasehold_clock_offset_seconds").await;
        for index in 1..3 {
            node.merge(page(&cluster.admin_http(index)).await);
        }
        node.merge(tls_page("node", &[], "").await);
        let mut edge = page(&edge.admin_http()).await;
        edge.merge(
            tls_page("edge", &["--domain", "api"], &format!("upstreams: ['https://{}']", own_port())).await,
        );
        Self { node, edge }
    }

    /// The node and sidecar metrics, merged.
    pub(crate) fn all(self) -> Page {
        let Self { node: mut all, edge } = self;
        all.merge(edge);
        all
    }
}

/// The metrics of a node or sidecar with certificates, scraped over a plaintext listener.
async fn tls_page(role: &str, issue_flags: &[&str], settings: &str) -> Page {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let certs = folder.path().join("certs").display().to_string();
    for arguments in [&["init", "--cluster", "test"][..], &[&["issue", role, "n"], issue_flags].concat()] {
        let mut command = Command::new(leasehold());
        let result = command.arg("certs").args(arguments).args(["--dir", &certs]).output();
        assert!(result.expect("leasehold can be started").status.success(), "{arguments:?}");
    }
    let (clients, admin, config) = (own_port(), own_port(), folder.path().join("config.yaml"));
    let text = format!(
        "clients: {{ listen: '{clients}', plaintext: true }}\nadmin: {{ listen: '{admin}', plaintext: true }}\n\
         tls: {{ ca: '{certs}/ca.pem', certificate: '{certs}/{role}-n.pem', key: '{certs}/{role}-n.key' }}\n{settings}"
    );
    fs::write(&config, text).expect("the temporary folder can be written to");
    let mut server = Process::spawn(role, Command::new(leasehold()).args([role, "--config"]).arg(config));
    server.wait_for_port(admin, Duration::from_secs(30));
    // Its listeners open before its certificates' expiry is known.
    wait_for_metric(&Http::new(admin), "leasehold_certificate_expiry_timestamp_seconds").await
}

/// Scrapes until the page has a sample called `name`.
async fn wait_for_metric(admin: &Http, name: &str) -> Page {
    let deadline = Deadline::after(Duration::from_secs(30));
    loop {
        let page = page(admin).await;
        if page.samples(name).next().is_some() {
            return page;
        }
        assert!(!deadline.passed(), "{name} has no sample");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn page(admin: &Http) -> Page {
    let reply = admin.get("/metrics").await;
    assert_eq!(reply.status, 200);
    let kind = reply.header("content-type").unwrap_or_default();
    assert!(kind.starts_with("application/openmetrics-text; version=1.0.0"), "{kind}");
    Page::read(&reply.text())
}
