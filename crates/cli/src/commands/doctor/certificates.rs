//! Checks that certificates and API keys load, match each other, have the right identity, and are not about to expire.

use std::net::SocketAddr;

use leasehold_identity::{Credentials, Name, Role};
use leasehold_node::clock;
use leasehold_node::security::Security;
use leasehold_service::config::{AccessConfig, TlsConfig};
use leasehold_service::security::EXPIRY_WARNING_SECONDS;

use super::{Findings, files};
use crate::commands::config::ProcessConfig;
use crate::commands::events::format_utc;

struct ExpectedIdentity<'a> {
    role: Role,
    /// `None` accepts any cluster.
    cluster: Option<&'a str>,
}

/// Returns the credentials for connecting to peers, if they load.
pub(super) fn examine(config: &ProcessConfig, findings: &mut Findings) -> Option<Credentials> {
    let (tls, access) = match config {
        ProcessConfig::Node(node) => (node.tls.as_ref(), &node.access),
        ProcessConfig::Edge(edge) => (edge.tls.as_ref(), &edge.access),
    };
    let Some(tls) = tls else {
        check_without_tls(config, findings);
        keys(None, access, findings);
        return None;
    };
    keys(Some(tls), access, findings);
    let credentials = match Security::load(Some(tls), &AccessConfig::default()) {
        Ok(security) => security.credentials?,
        Err(error) => {
            let fix = "leasehold certs issue makes a certificate with its key, leasehold certs init a CA";
            findings.fail("certs", error.to_string(), fix);
            return None;
        }
    };
    files::check_permissions("certs", &tls.key, findings);
    let expected = match config {
        ProcessConfig::Node(node) => ExpectedIdentity {
            role: Role::Node,
            cluster: node.cluster.as_ref().map(|cluster| &*cluster.name),
        },
        ProcessConfig::Edge(_) => ExpectedIdentity { role: Role::Edge, cluster: None },
    };
    if let Some(name) = credentials.name() {
        check_identity(&name, &expected, findings);
    }
    let now = clock::wall().epoch_seconds();
    if let Some(expiry) = credentials.not_after() {
        check_expiry("the certificate", expiry, now, findings);
    }
    check_expiry(
        "the first to expire of the CAs in tls.ca and tls.certificate",
        credentials.ca_not_after(),
        now,
        findings,
    );
    check_chain(&credentials, config, tls, now, findings);
    Some(credentials)
}

fn check_without_tls(config: &ProcessConfig, findings: &mut Findings) {
    let listens: Vec<SocketAddr> = match config {
        ProcessConfig::Node(node) => {
            let peers = node.cluster.as_ref().map(|cluster| cluster.peers.listen);
            [node.clients.listen, node.admin.listen].into_iter().chain(peers).collect()
        }
        ProcessConfig::Edge(edge) => edge.clients.listen.into_iter().chain([edge.admin.listen]).collect(),
    };
    if listens.iter().all(|listen| listen.ip().is_loopback()) {
        return findings.ok("certs", "none: nothing is encrypted, and everything listens on loopback");
    }
    let message = "none: other machines can reach it without TLS or authentication";
    findings.warn("certs", message, "make some with leasehold certs init, and name them under tls:");
}

fn keys(tls: Option<&TlsConfig>, access: &AccessConfig, findings: &mut Findings) {
    let Some(path) = &access.api_keys else { return };
    match Security::load(None, access) {
        Ok(_) if tls.is_some() => findings.ok("keys", format!("{}: API keys", path.display())),
        Ok(_) => findings.warn(
            "keys",
            format!("{}: API keys, which are sent unencrypted", path.display()),
            "make certificates with leasehold certs init, and name them under tls:",
        ),
        Err(error) => findings.fail("keys", error.to_string(), "leasehold certs key makes one"),
    }
}

fn check_identity(name: &Name, expected: &ExpectedIdentity<'_>, findings: &mut Findings) {
    if name.role != expected.role {
        let message =
            format!("the certificate is for {}, and {} is wanted", name.display_name(), expected.role);
        return findings.fail("certs", message, format!("leasehold certs issue {} NAME", expected.role));
    }
    if let Some(cluster) = expected.cluster.filter(|cluster| **cluster != name.cluster) {
        let message =
            format!("the certificate is of the cluster {:?}, and this is {cluster:?}", name.cluster);
        return findings.fail("certs", message, "correct cluster.name, or issue one by this cluster's CA");
    }
    findings.ok(
        "certs",
        format!("the certificate is for {}, of the cluster {}", name.display_name(), name.cluster),
    );
}

/// `expiry` and `now` are in Unix seconds.
pub(super) fn check_expiry(subject: &str, expiry: u64, now: u64, findings: &mut Findings) {
    let day = format_utc(expiry.saturating_mul(1_000), "%Y-%m-%d");
    let fix = "replace it, for example with leasehold certs: it is reloaded without a restart";
    match expiry.checked_sub(now) {
        None => findings.fail("certs", format!("{subject} expired on {day}"), fix),
        Some(left) if left < EXPIRY_WARNING_SECONDS => {
            let days = left / 86_400;
            findings.warn("certs", format!("{subject} expires on {day}, in {days} days"), fix);
        }
        Some(_) => findings.ok("certs", format!("{subject} is valid until {day}")),
    }
}

/// Verifies the chain for the purposes that the process uses it for.
fn check_chain(
    credentials: &Credentials,
    config: &ProcessConfig,
    tls: &TlsConfig,
    now: u64,
    findings: &mut Findings,
) {
    let (is_client, is_server) = match config {
        ProcessConfig::Node(node) => (node.cluster.is_some(), true),
        ProcessConfig::Edge(edge) => {
            (true, !edge.admin.plaintext || (edge.clients.listen.is_some() && !edge.clients.plaintext))
        }
    };
    let as_client = is_client.then(|| credentials.verify_as_client(now));
    let as_server = is_server.then(|| credentials.verify_as_server(now));
    match as_client.into_iter().chain(as_server).find_map(Result::err) {
        None => findings.ok("certs", "the chain leads to the CA"),
        Some(error) => {
            let (ca, certificate) = (tls.ca.display(), tls.certificate.display());
            let fix = format!("openssl verify -CAfile {ca} -untrusted {certificate} {certificate}");
            findings.fail("certs", format!("{certificate}: {error}"), fix);
        }
    }
}
