//! The addresses that a configuration listens on: free, or held by the very process that it is for.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use super::Findings;
use crate::certificates::Certificates;
use crate::commands::config::Read;
use crate::failure::Failure;
use crate::remote::{Remote, Way};

/// A process of this configuration that runs.
#[derive(Clone, Debug)]
pub(super) struct Ours {
    /// Its operators' port.
    pub(super) admin: String,
    /// What it shows others, which shows this program to it as well.
    pub(super) certificates: Certificates,
}

/// Where a door of a process with these certificates is reached.
fn url(address: impl std::fmt::Display, plaintext: bool, certificates: &Certificates) -> String {
    let scheme = if certificates.are_given() && !plaintext { "https" } else { "http" };
    format!("{scheme}://{address}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Tcp,
    Udp,
}

/// An address to listen on.
struct Place {
    field: &'static str,
    address: SocketAddr,
    protocol: Protocol,
}

/// Looks at all addresses; says whether the process runs.
pub(super) async fn examine(read: &Read, patience: Duration, findings: &mut Findings) -> Option<Ours> {
    let (tls, plaintext) = match read {
        Read::Node(node) => (node.tls.as_ref(), node.admin.plaintext),
        Read::Edge(edge) => (edge.tls.as_ref(), edge.admin.plaintext),
    };
    let certificates = Certificates::of(tls);
    let (admin, places, socket) = match read {
        Read::Node(node) => {
            let mut places = vec![tcp("clients.listen", node.clients.listen)];
            if let Some(cluster) = &node.cluster {
                places.push(tcp("cluster.peers.listen", cluster.peers.listen));
                places.push(Place {
                    protocol: Protocol::Udp,
                    ..tcp("cluster.gossip.listen", cluster.gossip.listen)
                });
            }
            (node.admin.listen, places, None)
        }
        Read::Edge(edge) => {
            let clients = edge.clients.listen.map(|listen| tcp("clients.listen", listen));
            (edge.admin.listen, clients.into_iter().collect(), edge.clients.unix.as_deref())
        }
    };
    let url = url(reached(admin), plaintext, &certificates);
    let ours = admin_port(admin, Ours { admin: url, certificates }, patience, findings).await;
    for place in places {
        judge(&place, bind(&place), ours.as_ref(), findings);
    }
    if let Some(path) = socket {
        socket_file(path, ours.as_ref(), findings);
    }
    ours
}

const fn tcp(field: &'static str, address: SocketAddr) -> Place {
    Place { field, address, protocol: Protocol::Tcp }
}

/// The operators' port first: whoever answers there says what it is.
async fn admin_port(
    address: SocketAddr,
    ours: Ours,
    patience: Duration,
    findings: &mut Findings,
) -> Option<Ours> {
    let place = tcp("admin.listen", address);
    match bind(&place) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
        bound => {
            judge(&place, bound, None, findings);
            return None;
        }
    }
    let asked = async {
        let remote = ours.connect(patience).await?;
        remote.get_json("/v1/status").await
    };
    let Ok(status) = asked.await else {
        judge(&place, Err(io::ErrorKind::AddrInUse.into()), None, findings);
        return None;
    };
    let version = status["version"].as_str().unwrap_or("unknown");
    let uptime = status["uptime_ms"].as_u64().unwrap_or_default().saturating_mul(1_000_000);
    let says = format!("{address}: leasehold {version} runs here, up {}", crate::output::seconds(uptime));
    match (status["ready"].as_bool(), status["reason"].as_str()) {
        (Some(true), _) => findings.ok("ports", format!("{says}, ready")),
        (_, reason) => {
            let says = format!("{says}, not ready: {}", reason.unwrap_or("it does not say why"));
            findings.warn("ports", says, format!("leasehold health --admin {}", ours.admin));
        }
    }
    Some(ours)
}

impl Ours {
    /// Connects to its operators' port.
    pub(super) async fn connect(&self, timeout: Duration) -> Result<Remote, Failure> {
        let (url, flag, certificates) = (&*self.admin, "admin.listen", &self.certificates);
        Remote::connect(Way { url, flag, certificates, timeout }).await
    }
}

/// Where a listener is reached from its own machine.
fn reached(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        let loopback: std::net::IpAddr = match address {
            SocketAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        };
        address.set_ip(loopback);
    }
    address
}

fn bind(place: &Place) -> io::Result<()> {
    match place.protocol {
        Protocol::Tcp => TcpListener::bind(place.address).map(drop),
        Protocol::Udp => UdpSocket::bind(place.address).map(drop),
    }
}

fn judge(place: &Place, bound: io::Result<()>, ours: Option<&Ours>, findings: &mut Findings) {
    let Place { field, address, protocol } = place;
    let Err(error) = bound else {
        return findings.ok("ports", format!("{address} is free ({field})"));
    };
    let kind = error.kind();
    if kind == io::ErrorKind::AddrInUse && ours.is_some() {
        return findings.ok("ports", format!("{address} is in use, as the process runs ({field})"));
    }
    if kind == io::ErrorKind::AddrInUse {
        let flag = if *protocol == Protocol::Tcp { "t" } else { "u" };
        let port = address.port();
        let next =
            format!("find the process: ss -ln{flag}p 'sport = :{port}'; or choose another with {field}");
        return findings.fail("ports", format!("{address} is in use by another process ({field})"), next);
    }
    let next = if kind == io::ErrorKind::AddrNotAvailable {
        format!("this machine has no such address (ip addr); choose one with {field}")
    } else if kind == io::ErrorKind::PermissionDenied {
        format!("use a port from 1024 up with {field}, or give CAP_NET_BIND_SERVICE")
    } else {
        format!("choose another address with {field}")
    };
    findings.fail("ports", format!("{address} can't be had ({field}): {error}"), next);
}

/// An edge's socket file.
fn socket_file(path: &Path, ours: Option<&Ours>, findings: &mut Findings) {
    let name = path.display();
    let folder = path.parent().filter(|folder| folder.is_dir());
    match (path.exists(), UnixStream::connect(path), ours) {
        (true, Ok(_), Some(_)) => {
            findings.ok("ports", format!("{name}: the process serves it (clients.unix)"))
        }
        (true, Ok(_), None) => findings.fail(
            "ports",
            format!("{name}: another process serves it (clients.unix)"),
            "end it, or choose another path with clients.unix",
        ),
        (true, Err(_), _) => {
            findings.ok("ports", format!("{name}: left by a process that ended, to be replaced"))
        }
        (false, ..) if folder.is_some() => findings.ok("ports", format!("{name} is free (clients.unix)")),
        (false, ..) => findings.fail(
            "ports",
            format!("{name}: there is no folder for it (clients.unix)"),
            "make it, or let systemd do so: RuntimeDirectory=leasehold",
        ),
    }
}
