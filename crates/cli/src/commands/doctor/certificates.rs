//! Certificates and API keys: whether they can be read and fit each other, whose they are, and until when.

use std::net::SocketAddr;

use leasehold_identity::{Callee, Credentials, Door, Name, Role};
use leasehold_node::clock;
use leasehold_node::security::Security;
use leasehold_service::config::{AccessConfig, TlsConfig};

use super::{Findings, files};
use crate::commands::config::Read;
use crate::commands::events::at;

/// In seconds. Whoever renews by hand needs some of it.
const ENDS_SOON_SECS: u64 = 14 * 86_400;

/// Bytes on their way in a handshake of a process with itself.
const HANDSHAKE_BYTES: usize = 64 << 10;

/// Whose certificate a process should have.
struct Wanted<'a> {
    role: Role,
    /// `None`: of any.
    cluster: Option<&'a str>,
}

/// Looks at what a configuration names; what others are connected to with, if it can be used.
pub(super) async fn examine(read: &Read, findings: &mut Findings) -> Option<Credentials> {
    let (tls, access) = match read {
        Read::Node(node) => (node.tls.as_ref(), &node.access),
        Read::Edge(edge) => (edge.tls.as_ref(), &edge.access),
    };
    let Some(tls) = tls else {
        none(read, findings);
        keys(None, access, findings);
        return None;
    };
    keys(Some(tls), access, findings);
    let credentials = match Security::load(Some(tls), &AccessConfig::default()) {
        Ok(security) => security.credentials?,
        Err(error) => {
            let next = "leasehold certs issue makes a certificate with its key, leasehold certs init a CA";
            findings.fail("certs", error.to_string(), next);
            return None;
        }
    };
    files::rights("certs", &tls.key, findings);
    let wanted = match read {
        Read::Node(node) => {
            Wanted { role: Role::Node, cluster: node.cluster.as_ref().map(|cluster| &*cluster.name) }
        }
        Read::Edge(_) => Wanted { role: Role::Edge, cluster: None },
    };
    if let Some(name) = credentials.name() {
        judge_name(&name, &wanted, findings);
    }
    let now = clock::wall().0 / 1_000_000_000;
    if let Some(ends) = credentials.not_after() {
        judge_end("the certificate", ends, now, findings);
    }
    judge_end("the CA", credentials.ca_not_after(), now, findings);
    itself(&credentials, &wanted, findings).await;
    Some(credentials)
}

/// Without certificates.
fn none(read: &Read, findings: &mut Findings) {
    let listens: Vec<SocketAddr> = match read {
        Read::Node(node) => {
            let peers = node.cluster.as_ref().map(|cluster| cluster.peers.listen);
            [node.clients.listen, node.admin.listen].into_iter().chain(peers).collect()
        }
        Read::Edge(edge) => edge.clients.listen.into_iter().chain([edge.admin.listen]).collect(),
    };
    if listens.iter().all(|listen| listen.ip().is_loopback()) {
        return findings.ok("certs", "none: nothing is encrypted, and everything listens on loopback");
    }
    let says = "none: other machines can reach it without TLS or authentication";
    findings.warn("certs", says, "make some with leasehold certs init, and name them under tls:");
}

/// API keys.
fn keys(tls: Option<&TlsConfig>, access: &AccessConfig, findings: &mut Findings) {
    let Some(path) = &access.api_keys else { return };
    match Security::load(None, access) {
        Ok(_) if tls.is_some() => findings.ok("keys", format!("{}: API keys", path.display())),
        Ok(_) => findings.warn(
            "keys",
            format!("{}: API keys, which can be read on the way: nothing is encrypted", path.display()),
            "make certificates with leasehold certs init, and name them under tls:",
        ),
        Err(error) => findings.fail("keys", error.to_string(), "leasehold certs key makes one"),
    }
}

fn judge_name(name: &Name, wanted: &Wanted<'_>, findings: &mut Findings) {
    if name.role != wanted.role {
        let says = format!("the certificate is for {}, and {} is wanted", name.who(), wanted.role);
        return findings.fail("certs", says, format!("leasehold certs issue {} NAME", wanted.role));
    }
    if let Some(cluster) = wanted.cluster.filter(|cluster| **cluster != name.cluster) {
        let says = format!("the certificate is of the cluster {:?}, and this is {cluster:?}", name.cluster);
        return findings.fail("certs", says, "issue one by this cluster's CA");
    }
    findings.ok("certs", format!("the certificate is for {}, of the cluster {}", name.who(), name.cluster));
}

/// Both in seconds since 1970.
pub(super) fn judge_end(whose: &str, ends: u64, now: u64, findings: &mut Findings) {
    let day = at(ends.saturating_mul(1_000), "%Y-%m-%d");
    let next = "issue another with leasehold certs: it is taken up without a restart";
    match ends.checked_sub(now) {
        None => findings.fail("certs", format!("{whose} ended on {day}"), next),
        Some(left) if left < ENDS_SOON_SECS => {
            let days = left / 86_400;
            findings.warn("certs", format!("{whose} ends on {day}, in {days} days"), next);
        }
        Some(_) => findings.ok("certs", format!("{whose} holds until {day}")),
    }
}

/// A handshake of the process with itself: whether the chain leads to the CA, and others would take it.
async fn itself(credentials: &Credentials, wanted: &Wanted<'_>, findings: &mut Findings) {
    let (callee, door) = match wanted.role {
        Role::Node => (Callee::Peer, Door::Peers),
        Role::Edge | Role::Admin | Role::Observer => (Callee::Server, Door::Clients),
    };
    let (ours, theirs) = tokio::io::duplex(HANDSHAKE_BYTES);
    let (called, taken) = tokio::join!(credentials.connect(callee, ours), credentials.accept(door, theirs));
    let failed = called.err().map(|error| error.to_string()).or(taken.err().map(|error| error.to_string()));
    match failed {
        None => findings.ok("certs", "a handshake of it with itself: the chain leads to the CA"),
        Some(why) => {
            let next = "have ca.pem and the certificate from one CA; openssl verify -CAfile CA CERTIFICATE";
            findings.fail("certs", format!("others would not take it: {why}"), next);
        }
    }
}
