//! The Envoy mTLS example, with certificates from the commands in its README.

use std::fs;
use std::process::Command;

use leasehold_tests::binary::leasehold;
use leasehold_tests::example::{example, with_addresses};
use leasehold_tests::{Http, Process, own_port};

use super::backend::{LOGIN_BURST, slow_rules};
use super::client::{Client, WAIT_MAX};
use super::proxy::{Config, Kind, Proxy};

const FAILURES: &str = r#"leasehold_tls_handshake_failures_total{reason="protocol_version"}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envoy_checks_over_mtls_needs_tls_1_3_and_picks_up_a_renewed_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let command = |line: &str| {
        let mut command = Command::new(leasehold());
        command.args(line.split(' ').skip(1)).current_dir(folder.path());
        command
    };
    for line in example("../docs/proxies.md").lines().filter(|line| line.starts_with("leasehold certs ")) {
        let output = command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    let (clients, admin) = (own_port(), own_port());
    let addresses = [("127.0.0.1:7600", clients), ("127.0.0.1:7602", admin)];
    let config = with_addresses(&example("envoy/node-tls.yaml"), ":", &addresses);
    fs::write(folder.path().join("node-tls.yaml"), config).unwrap();
    fs::write(folder.path().join("rules.yaml"), slow_rules(Kind::Envoy)).unwrap();
    let mut node = Process::spawn("node", &mut command("leasehold node --config node-tls.yaml"));
    node.wait_until_ready(admin, WAIT_MAX);

    let text = example("envoy/envoy.yaml") + &example("envoy/tls.yaml");
    let text = with_addresses(&text, ", port_value: ", &addresses[..1]);
    let root = folder.path().display();
    let certs = format!("{root}/certs/");
    let secret = example("envoy/certificate.yaml").replace("certs/", &certs);
    fs::write(folder.path().join("certificate.yaml"), secret).unwrap();
    let config = || {
        let config = Config::envoy(text.clone()).replace("certs/", &certs);
        config.replace("./certificate.yaml", &format!("{root}/certificate.yaml"))
    };
    let Some(proxy) = Proxy::start(vec![config()]).await else { return };
    assert_eq!(Client::new(&proxy).admitted_of(5, "/login").await, LOGIN_BURST);
    assert_eq!(Http::new(admin).get("/metrics").await.metric(FAILURES), 0);

    let default_tls = config().replace("tls_params: { tls_maximum_protocol_version: TLSv1_3 }", "");
    let proxy = Proxy::start(vec![default_tls]).await.unwrap();
    assert_eq!(Client::new(&proxy).admitted_of(5, "/login").await, 5, "Envoy fails open");
    node.wait_for_text("set tls_maximum_protocol_version: TLSv1_3", WAIT_MAX);
    let failures = Http::new(admin).get("/metrics").await.metric(FAILURES);
    let warnings = node.printed().matches("TLS handshake failed").count();
    assert!((warnings as u64) < failures, "{warnings} warnings for {failures} failures");

    // The node rejects another CA's certificate as it does an expired one.
    let other = tempfile::tempdir().unwrap();
    let issue = "leasehold certs issue edge envoy --domain envoy --force";
    for line in ["leasehold certs init --cluster example", issue] {
        assert!(command(line).current_dir(other.path()).output().unwrap().status.success(), "{line}");
    }
    for file in ["certs/edge-envoy.pem", "certs/edge-envoy.key"] {
        fs::copy(other.path().join(file), folder.path().join(file)).unwrap();
    }
    let proxy = Proxy::start(vec![config()]).await.unwrap();
    assert_eq!(Client::new(&proxy).admitted_of(5, "/login").await, 5, "Envoy fails open");
    assert!(command(issue).output().unwrap().status.success());
    Client::new(&proxy).repeat_until("/login", |outcome| outcome.status == 429).await;
}
