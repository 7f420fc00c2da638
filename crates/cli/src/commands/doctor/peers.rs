//! Checks connectivity to a node's seeds (TCP, TLS and gossip) or a sidecar's upstreams, and clock skew.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use leasehold_client::stream::Address;
use leasehold_gossip::{Incarnation, KeyRing, ProbeResult, probe};
use leasehold_identity::{Callee, Credentials};
use leasehold_node::{ClusterConfig, clock, gossip_keys_of};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::timeout;

use super::Findings;
use super::ports::RunningProcess;
use crate::certificates::Certificates;
use crate::commands::cluster::health::{self, find_problems, is_healthy};
use crate::commands::config::ProcessConfig;
use crate::failure::Failure;
use crate::output;
use crate::remote::{ConnectOptions, Remote};
use leasehold_loadgen::clock::now;

/// Adds a line to `findings`, the report, for each check: passed, warning or failed.
pub(super) async fn examine(
    process_config: &ProcessConfig,
    running: Option<RunningProcess>,
    credentials: Option<&Credentials>,
    peer_timeout: Duration,
    findings: &mut Findings,
) {
    match process_config {
        ProcessConfig::Node(node) => {
            if let Some(cluster) = &node.cluster {
                seeds(cluster, credentials, peer_timeout, findings).await;
            }
            if let Some(running) = running {
                check_cluster(&running, peer_timeout, findings).await;
            }
        }
        ProcessConfig::Edge(edge) => {
            let certificates = Certificates::of(edge.tls.as_ref());
            for upstream in &edge.upstreams {
                self::upstream(upstream, &certificates, peer_timeout, findings).await;
            }
        }
    }
}

/// How long a node may take to refuse a certificate.
const REFUSED_WITHIN: Duration = Duration::from_millis(300);

enum ConnectResult {
    Connected(Duration),
    /// The host is up, but nothing listens on the port.
    Refused,
    TimedOut,
    Failed(String),
}

async fn connect(address: &str, peer_timeout: Duration) -> ConnectResult {
    let began = now();
    match timeout(peer_timeout, TcpStream::connect(address)).await {
        Err(_) => ConnectResult::TimedOut,
        Ok(Ok(_)) => ConnectResult::Connected(began.elapsed()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => ConnectResult::Refused,
        Ok(Err(error)) => ConnectResult::Failed(error.to_string()),
    }
}

fn duration_text(time: Duration) -> String {
    output::duration(u64::try_from(time.as_micros()).unwrap_or(u64::MAX).saturating_mul(1_000))
}

async fn seeds(
    cluster: &ClusterConfig,
    credentials: Option<&Credentials>,
    peer_timeout: Duration,
    findings: &mut Findings,
) {
    let ring = gossip_keys_of(cluster).ok().map(|(encryption_key, rotation_key)| {
        KeyRing::new(&cluster.name, &encryption_key, rotation_key.as_ref())
    });
    for seed in &cluster.seeds {
        if is_this_node(cluster, seed).await {
            findings.ok("peers", format!("{seed} is this node itself"));
            continue;
        }
        let reached = connect(seed, peer_timeout).await;
        let is_reached = matches!(reached, ConnectResult::Connected(_));
        report_seed(seed, reached, findings);
        if let (Some(credentials), true) = (credentials, is_reached) {
            handshake(seed, credentials, peer_timeout, findings).await;
        }
        if let Some(ring) = &ring {
            gossip(cluster, ring, seed, peer_timeout, findings).await;
        }
    }
}

/// Whether a seed is this node's own address: one of this machine's, with the port that it listens on.
async fn is_this_node(cluster: &ClusterConfig, seed: &str) -> bool {
    if cluster.peers.advertise.as_deref() == Some(seed) {
        return true;
    }
    let Ok(mut found) = lookup_host(seed).await else { return false };
    let own = cluster.peers.listen;
    found.any(|address| {
        let here = own.ip() == address.ip()
            || (own.ip().is_unspecified() && std::net::UdpSocket::bind((address.ip(), 0)).is_ok());
        here && address.port() == own.port()
    })
}

fn report_seed(seed: &str, reached: ConnectResult, findings: &mut Findings) {
    match reached {
        ConnectResult::Connected(time) => {
            findings.ok("peers", format!("{seed} reached in {}", duration_text(time)))
        }
        ConnectResult::Refused => findings.warn(
            "peers",
            format!("{seed} is reachable, but nothing listens"),
            "start that node; a new cluster begins when all its seeds run",
        ),
        ConnectResult::TimedOut => findings.fail(
            "peers",
            format!("{seed} did not answer in time"),
            "let TCP through between nodes; or is the machine down?",
        ),
        ConnectResult::Failed(why) => {
            findings.fail(
                "peers",
                format!("{seed} can't be reached: {why}"),
                "see cluster.seeds, and name lookup",
            );
        }
    }
}

/// Checks that a seed and this process accept each other as nodes of the same cluster.
async fn handshake(seed: &str, credentials: &Credentials, peer_timeout: Duration, findings: &mut Findings) {
    let attempt = async {
        let mut stream = credentials.connect(Callee::Peer, TcpStream::connect(seed).await?).await?;
        // In TLS 1.3 a server rejects our certificate only after our handshake completes. One that accepts it stays silent.
        match timeout(REFUSED_WITHIN, stream.read_u8()).await {
            Ok(Err(refused)) => Err(refused),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    };
    let attempt = timeout(peer_timeout + REFUSED_WITHIN, attempt).await;
    match attempt.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(()) => {
            findings.ok("certs", format!("{seed}: a node of our cluster, and it accepts our certificate"))
        }
        Err(why) if why.kind() == io::ErrorKind::TimedOut => {
            findings.fail("certs", format!("{seed}: {why}"), "see whether that node is frozen or overloaded");
        }
        Err(why) => findings.fail(
            "certs",
            format!("{seed}: {why}"),
            "see that both have certificates of one CA and one cluster (leasehold doctor there)",
        ),
    }
}

/// Assumes that the seed uses the same gossip port as this node.
async fn gossip(
    cluster: &ClusterConfig,
    ring: &KeyRing,
    seed: &str,
    peer_timeout: Duration,
    findings: &mut Findings,
) {
    let Some(mut address) = lookup_host(seed).await.ok().and_then(|mut found| found.next()) else { return };
    address.set_port(cluster.gossip.listen.port());
    if address == cluster.gossip.listen {
        // The seed shares this machine, so it must use another port, which is unknown here.
        return;
    }
    // Gossip ignores a sender whose incarnation, which grows with each start, has decreased.
    let incarnation = Incarnation(clock::wall().0 / 1_000_000);
    report_gossip(address, probe(ring, address, incarnation, peer_timeout).await, findings);
}

pub(super) fn report_gossip(address: SocketAddr, result: io::Result<ProbeResult>, findings: &mut Findings) {
    match result {
        Ok(ProbeResult::Answered(time)) => {
            findings.ok("gossip", format!("{address}/udp answers with our key in {}", duration_text(time)));
        }
        Ok(ProbeResult::Silent) => findings.warn(
            "gossip",
            format!("{address}/udp does not answer"),
            "let UDP through both ways, and see that all nodes have the same key and cluster name; does it use another port?",
        ),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            findings.warn("gossip", format!("{address}/udp: nothing listens"), "start that node; does it use another port?");
        }
        Err(error) => findings.warn("gossip", format!("{address}/udp: {error}"), "see the route to it"),
    }
}

/// Checks one of a sidecar's upstream nodes.
async fn upstream(
    address: &Address,
    certificates: &Certificates,
    timeout: Duration,
    findings: &mut Findings,
) {
    let next_step = if matches!(address, Address::Tls(_)) {
        "fix any problem with the certificates first; else start that node, or name others with upstreams"
    } else {
        "start that node, or name others with upstreams"
    };
    match address {
        Address::Unix(path) => match UnixStream::connect(path).await {
            Ok(_) => findings.ok("nodes", format!("{address} can be connected to")),
            Err(error) => findings.fail("nodes", format!("{address}: {error}"), next_step),
        },
        Address::Tls(_) | Address::Tcp(_) => {
            let readiness = async {
                let url = &*address.to_string();
                let remote =
                    Remote::connect(ConnectOptions { url, flag: "upstreams", certificates, timeout }).await?;
                remote.get("/readyz").await?;
                Ok::<_, Failure>(remote.lacks("/v1/check").await)
            };
            match readiness.await {
                Ok(true) => {
                    let next_step = "name the node's clients.listen in upstreams, 7600 by default";
                    findings.fail("nodes", format!("{address} is not a port for clients"), next_step);
                }
                Ok(false) => findings.ok("nodes", format!("{address} answers and is ready")),
                Err(failure) => findings.fail("nodes", output::in_one_line(&failure.error), next_step),
            }
        }
    }
}

/// Reports cluster health and clock skew, as the running node sees them.
async fn check_cluster(running: &RunningProcess, peer_timeout: Duration, findings: &mut Findings) {
    let next_step = format!("leasehold health --admin {}", running.admin);
    let report = async { health::fetch(&running.connect(peer_timeout).await?).await };
    let report = match report.await {
        Ok(report) => report,
        Err(Failure { error, .. }) => {
            return findings.warn("cluster", output::in_one_line(&error), next_step);
        }
    };
    let problems = find_problems(&report);
    let message = format!("{}, as this node sees it", health::verdict(&problems));
    match (is_healthy(&problems), problems.is_empty()) {
        (true, true) => findings.ok("cluster", message),
        (true, false) => findings.warn("cluster", message, next_step),
        (false, _) => findings.fail("cluster", message, next_step),
    }
    for node in &report.overview.nodes {
        if let (Some(offset), Some(error)) = (node.clock_offset_us, node.clock_error_us)
            && report.cluster.as_ref().is_some_and(|cluster| cluster.node != node.id)
        {
            check_clock_skew(&node.name, offset, error, findings);
        }
    }
}

/// With more skew, calendar windows start at visibly different times.
const CLOCK_SKEW_US_MAX: u64 = 500_000;

/// Another node's clock: how far it is ahead of this machine's, give or take the error, in microseconds.
pub(super) fn check_clock_skew(name: &str, offset_us: i64, error_us: u64, findings: &mut Findings) {
    let by = output::duration(offset_us.unsigned_abs().saturating_mul(1_000));
    if offset_us.unsigned_abs().saturating_sub(error_us) <= CLOCK_SKEW_US_MAX {
        return findings.ok("clock", format!("{name}'s is {by} from this machine's"));
    }
    let which = if offset_us > 0 { "ahead of" } else { "behind" };
    findings.warn(
        "clock",
        format!("{name}'s is {by} {which} this machine's"),
        "synchronize both with NTP (chronyc tracking, timedatectl)",
    );
}
