//! Checks that each listen address is free, or held by the process that the configuration belongs to.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use super::Findings;
use crate::certificates::Certificates;
use crate::commands::config::ProcessConfig;
use crate::failure::Failure;
use crate::remote::{ConnectOptions, Remote};

/// A process that is already running with this configuration.
#[derive(Clone, Debug)]
pub(super) struct RunningProcess {
    /// The URL of its admin listener.
    pub(super) admin: String,
    /// Its own certificates, which `doctor` also uses to authenticate to it.
    pub(super) certificates: Certificates,
}

/// The URL of a listener, with the scheme that its TLS settings imply.
fn url(address: impl std::fmt::Display, plaintext: bool, certificates: &Certificates) -> String {
    let scheme = if certificates.are_given() && !plaintext { "https" } else { "http" };
    format!("{scheme}://{address}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Tcp,
    Udp,
}

struct ListenAddress {
    field: &'static str,
    address: SocketAddr,
    protocol: Protocol,
}

/// Checks all addresses, and returns the process if it is already running.
pub(super) async fn examine(
    process_config: &ProcessConfig,
    timeout: Duration,
    findings: &mut Findings,
) -> Option<RunningProcess> {
    let (tls, plaintext) = match process_config {
        ProcessConfig::Node(node) => (node.tls.as_ref(), node.admin.plaintext),
        ProcessConfig::Edge(edge) => (edge.tls.as_ref(), edge.admin.plaintext),
    };
    let certificates = Certificates::of(tls);
    let (admin, listeners, socket) = match process_config {
        ProcessConfig::Node(node) => {
            let mut listeners = vec![tcp("clients.listen", node.clients.listen)];
            if let Some(cluster) = &node.cluster {
                listeners.push(tcp("cluster.peers.listen", cluster.peers.listen));
                listeners.push(ListenAddress {
                    protocol: Protocol::Udp,
                    ..tcp("cluster.gossip.listen", cluster.gossip.listen)
                });
            }
            (node.admin.listen, listeners, None)
        }
        ProcessConfig::Edge(edge) => {
            let clients = edge.clients.listen.map(|listen| tcp("clients.listen", listen));
            (edge.admin.listen, clients.into_iter().collect(), edge.clients.unix.as_deref())
        }
    };
    let url = url(connect_address(admin), plaintext, &certificates);
    let running = admin_port(admin, RunningProcess { admin: url, certificates }, timeout, findings).await;
    for listener in listeners {
        report_bind(&listener, bind(&listener), running.as_ref(), findings);
    }
    if let Some(path) = socket {
        socket_file(path, running.as_ref(), findings);
    }
    running
}

const fn tcp(field: &'static str, address: SocketAddr) -> ListenAddress {
    ListenAddress { field, address, protocol: Protocol::Tcp }
}

/// Checked first, because its response shows whether Leasehold holds the ports.
async fn admin_port(
    address: SocketAddr,
    running: RunningProcess,
    timeout: Duration,
    findings: &mut Findings,
) -> Option<RunningProcess> {
    let listener = tcp("admin.listen", address);
    match bind(&listener) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
        bound => {
            report_bind(&listener, bound, None, findings);
            return None;
        }
    }
    let request = async {
        let remote = running.connect(timeout).await?;
        remote.get_json("/v1/status").await
    };
    let Ok(status) = request.await else {
        // A sidecar's own certificate may not read its status. The handshake shows that the port is of this cluster.
        let is_live = async { running.connect(timeout).await?.get("/livez").await };
        if running.admin.starts_with("https://") && is_live.await.is_ok() {
            findings.ok("ports", format!("{address}: leasehold runs here"));
            return Some(running);
        }
        report_bind(&listener, Err(io::ErrorKind::AddrInUse.into()), None, findings);
        return None;
    };
    let version = status["version"].as_str().unwrap_or("unknown");
    let uptime = status["uptime_ms"].as_u64().unwrap_or_default().saturating_mul(1_000_000);
    let message = format!("{address}: leasehold {version} runs here, up {}", crate::output::seconds(uptime));
    match (status["ready"].as_bool(), status["reason"].as_str()) {
        (Some(true), _) => findings.ok("ports", format!("{message}, ready")),
        (_, reason) => {
            let message = format!("{message}, not ready: {}", reason.unwrap_or("it does not say why"));
            findings.warn("ports", message, format!("leasehold health --admin {}", running.admin));
        }
    }
    Some(running)
}

impl RunningProcess {
    /// Connects to its admin listener.
    pub(super) async fn connect(&self, timeout: Duration) -> Result<Remote, Failure> {
        let (url, flag, certificates) = (&*self.admin, "admin.listen", &self.certificates);
        Remote::connect(ConnectOptions { url, flag, certificates, timeout }).await
    }
}

/// Replaces a wildcard address with loopback.
fn connect_address(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        let loopback: std::net::IpAddr = match address {
            SocketAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        };
        address.set_ip(loopback);
    }
    address
}

fn bind(listener: &ListenAddress) -> io::Result<()> {
    match listener.protocol {
        Protocol::Tcp => TcpListener::bind(listener.address).map(drop),
        Protocol::Udp => UdpSocket::bind(listener.address).map(drop),
    }
}

fn report_bind(
    listener: &ListenAddress,
    bound: io::Result<()>,
    running: Option<&RunningProcess>,
    findings: &mut Findings,
) {
    let ListenAddress { field, address, protocol } = listener;
    let Err(error) = bound else {
        return findings.ok("ports", format!("{address} is free ({field})"));
    };
    let kind = error.kind();
    if kind == io::ErrorKind::AddrInUse && running.is_some() {
        return findings.ok("ports", format!("{address} is in use, as the process runs ({field})"));
    }
    if kind == io::ErrorKind::AddrInUse {
        let flag = if *protocol == Protocol::Tcp { "t" } else { "u" };
        let port = address.port();
        let next_step =
            format!("find the process: ss -ln{flag}p 'sport = :{port}'; or choose another with {field}");
        return findings.fail(
            "ports",
            format!("{address} is in use by another process ({field})"),
            next_step,
        );
    }
    let next_step = if kind == io::ErrorKind::AddrNotAvailable {
        format!("this machine has no such address (ip addr); choose one with {field}")
    } else if kind == io::ErrorKind::PermissionDenied {
        format!("use a port from 1024 up with {field}, or give CAP_NET_BIND_SERVICE")
    } else {
        format!("choose another address with {field}")
    };
    findings.fail("ports", format!("{address} cannot be bound ({field}): {error}"), next_step);
}

/// Checks a sidecar's Unix socket.
fn socket_file(path: &Path, running: Option<&RunningProcess>, findings: &mut Findings) {
    let name = path.display();
    let folder = path.parent().filter(|folder| folder.is_dir());
    match (path.exists(), UnixStream::connect(path), running) {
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
