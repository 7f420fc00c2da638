//! Who must be reached: a node's seeds, over TCP and by gossip; an edge's nodes; and how far apart clocks are.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use leasehold_client::stream::Address;
use leasehold_gossip::{Boot, KeyRing, Probed, probe};
use leasehold_identity::{Callee, Credentials};
use leasehold_node::{ClusterConfig, clock, gossip_keys_of};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::timeout;

use super::Findings;
use super::ports::Ours;
use crate::certificates::Certificates;
use crate::commands::cluster::health::{self, is_healthy, judge};
use crate::commands::config::Read;
use crate::failure::Failure;
use crate::output;
use crate::remote::{Remote, Way};
use leasehold_loadgen::clock::now;

/// Looks at whom the process needs.
pub(super) async fn examine(
    read: &Read,
    ours: Option<Ours>,
    credentials: Option<&Credentials>,
    patience: Duration,
    findings: &mut Findings,
) {
    match read {
        Read::Node(node) => {
            if let Some(cluster) = &node.cluster {
                seeds(cluster, credentials, patience, findings).await;
            }
            if let Some(ours) = ours {
                running(&ours, patience, findings).await;
            }
        }
        Read::Edge(edge) => {
            let certificates = Certificates::of(edge.tls.as_ref());
            for upstream in &edge.upstreams {
                self::upstream(upstream, &certificates, patience, findings).await;
            }
        }
    }
}

/// How long a node may take to refuse a certificate.
const REFUSED_WITHIN: Duration = Duration::from_millis(300);

/// What came of a connection.
enum Reached {
    Yes(Duration),
    /// The machine is there, and nobody listens.
    Refused,
    /// Nothing came back.
    Silence,
    No(String),
}

async fn connect(address: &str, patience: Duration) -> Reached {
    let began = now();
    match timeout(patience, TcpStream::connect(address)).await {
        Err(_) => Reached::Silence,
        Ok(Ok(_)) => Reached::Yes(began.elapsed()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Reached::Refused,
        Ok(Err(error)) => Reached::No(error.to_string()),
    }
}

fn took(time: Duration) -> String {
    output::duration(u64::try_from(time.as_micros()).unwrap_or(u64::MAX).saturating_mul(1_000))
}

async fn seeds(
    cluster: &ClusterConfig,
    credentials: Option<&Credentials>,
    patience: Duration,
    findings: &mut Findings,
) {
    let ring = gossip_keys_of(cluster)
        .ok()
        .map(|(sealing, other)| KeyRing::new(&cluster.name, &sealing, other.as_ref()));
    for seed in &cluster.seeds {
        if is_this_node(cluster, seed).await {
            findings.ok("peers", format!("{seed} is this node itself"));
            continue;
        }
        let reached = connect(seed, patience).await;
        let is_reached = matches!(reached, Reached::Yes(_));
        judge_seed(seed, reached, findings);
        if let (Some(credentials), true) = (credentials, is_reached) {
            handshake(seed, credentials, patience, findings).await;
        }
        if let Some(ring) = &ring {
            gossip(cluster, ring, seed, patience, findings).await;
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

fn judge_seed(seed: &str, reached: Reached, findings: &mut Findings) {
    match reached {
        Reached::Yes(time) => findings.ok("peers", format!("{seed} reached in {}", took(time))),
        Reached::Refused => findings.warn(
            "peers",
            format!("{seed} is reachable, but nothing listens"),
            "start that node; a new cluster begins when all its seeds run",
        ),
        Reached::Silence => findings.fail(
            "peers",
            format!("{seed} did not answer in time"),
            "let TCP through between nodes; or is the machine down?",
        ),
        Reached::No(why) => {
            findings.fail(
                "peers",
                format!("{seed} can't be reached: {why}"),
                "see cluster.seeds, and name lookup",
            );
        }
    }
}

/// Whether a seed is a node of our cluster, and takes this process for one.
async fn handshake(seed: &str, credentials: &Credentials, patience: Duration, findings: &mut Findings) {
    let shaken = async {
        let mut stream = credentials.connect(Callee::Peer, TcpStream::connect(seed).await?).await?;
        // Whoever doesn't take our certificate says so only after we took theirs; whoever does waits for us to speak.
        match timeout(REFUSED_WITHIN, stream.read_u8()).await {
            Ok(Err(refused)) => Err(refused),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    };
    let shaken = timeout(patience + REFUSED_WITHIN, shaken).await;
    match shaken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(()) => findings.ok("certs", format!("{seed}: a node of our cluster, and it takes us for one")),
        Err(why) => findings.fail(
            "certs",
            format!("{seed}: {why}"),
            "see that both have certificates of one CA and one cluster (leasehold doctor there)",
        ),
    }
}

/// Gossip is asked where it is by default: on the seed's host, at the port that this node has.
async fn gossip(
    cluster: &ClusterConfig,
    ring: &KeyRing,
    seed: &str,
    patience: Duration,
    findings: &mut Findings,
) {
    let Some(mut address) = lookup_host(seed).await.ok().and_then(|mut found| found.next()) else { return };
    address.set_port(cluster.gossip.listen.port());
    if address == cluster.gossip.listen {
        // Several nodes on one machine each have a port of their own, which nobody here knows.
        return;
    }
    let boot = Boot(clock::wall().0 / 1_000_000);
    judge_gossip(address, probe(ring, address, boot, patience).await, findings);
}

pub(super) fn judge_gossip(address: SocketAddr, probed: io::Result<Probed>, findings: &mut Findings) {
    match probed {
        Ok(Probed::Answered(time)) => {
            findings.ok("gossip", format!("{address}/udp answers with our key in {}", took(time)));
        }
        Ok(Probed::Silent) => findings.warn(
            "gossip",
            format!("{address}/udp does not answer"),
            "let UDP through both ways, and see that all nodes have the same key and cluster name; is its port another?",
        ),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            findings.warn("gossip", format!("{address}/udp: nothing listens"), "start that node; is its port another?");
        }
        Err(error) => findings.warn("gossip", format!("{address}/udp: {error}"), "see the route to it"),
    }
}

/// An edge's node.
async fn upstream(
    address: &Address,
    certificates: &Certificates,
    timeout: Duration,
    findings: &mut Findings,
) {
    let next = "start that node, or name others with upstreams";
    match address {
        Address::Unix(path) => match UnixStream::connect(path).await {
            Ok(_) => findings.ok("nodes", format!("{address} can be connected to")),
            Err(error) => findings.fail("nodes", format!("{address}: {error}"), next),
        },
        Address::Tls(_) | Address::Tcp(_) => {
            let asked = async {
                let url = &*address.to_string();
                let remote = Remote::connect(Way { url, flag: "upstreams", certificates, timeout }).await?;
                remote.get("/readyz").await
            };
            match asked.await {
                Ok(_) => findings.ok("nodes", format!("{address} answers and is ready")),
                Err(failure) => findings.fail("nodes", output::in_one_line(&failure.error), next),
            }
        }
    }
}

/// What a node that runs says of its cluster, and its clock beside the others'.
async fn running(ours: &Ours, patience: Duration, findings: &mut Findings) {
    let next = format!("leasehold health --admin {}", ours.admin);
    let told = async { health::ask(&ours.connect(patience).await?).await };
    let told = match told.await {
        Ok(told) => told,
        Err(Failure { error, .. }) => return findings.warn("cluster", output::in_one_line(&error), next),
    };
    let reasons = judge(&told);
    let says = format!("{}, as this node sees it", health::verdict(&reasons));
    match (is_healthy(&reasons), reasons.is_empty()) {
        (true, true) => findings.ok("cluster", says),
        (true, false) => findings.warn("cluster", says, next),
        (false, _) => findings.fail("cluster", says, next),
    }
    for node in &told.overview.nodes {
        if let (Some(offset), Some(error)) = (node.clock_offset_us, node.clock_error_us)
            && Some(node.id) != told.cluster.as_ref().map(|cluster| cluster.node)
        {
            judge_clock_of(&node.name, offset, error, findings);
        }
    }
}

/// Clocks that are farther apart begin calendar windows at visibly different times.
const CLOCKS_APART_US: u64 = 500_000;

/// Another node's clock: how far it is ahead of this machine's, give or take the error, in microseconds.
pub(super) fn judge_clock_of(name: &str, offset_us: i64, error_us: u64, findings: &mut Findings) {
    let by = output::duration(offset_us.unsigned_abs().saturating_mul(1_000));
    if offset_us.unsigned_abs().saturating_sub(error_us) <= CLOCKS_APART_US {
        return findings.ok("clock", format!("{name}'s is {by} from this machine's"));
    }
    let which = if offset_us > 0 { "ahead of" } else { "behind" };
    findings.warn(
        "clock",
        format!("{name}'s is {by} {which} this machine's"),
        "have one time service set both (chronyc tracking, timedatectl)",
    );
}
