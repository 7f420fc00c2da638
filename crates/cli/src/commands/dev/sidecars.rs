//! Runs one sidecar in each region of a development cluster. It leases from that region's nodes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::anyhow;
use leasehold_client::stream::Address;
use leasehold_edge::config::Flags;
use leasehold_edge::{Config, Edge};
use leasehold_node::Node;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::{NodeSpec, node_port};
use crate::commands::edge::start_failure;
use crate::failure::Failure;
use crate::output::{table, text};

/// Offsets from the ports of the region's first node. They fall in the gap before the next node's ports.
const CLIENT_PORT_OFFSET: u16 = 5;
const ADMIN_PORT_OFFSET: u16 = 4;
/// How long a sidecar may take to receive its rules.
const READY_WITHIN: Duration = Duration::from_secs(20);

/// A running sidecar.
pub(super) struct Sidecar {
    pub(super) region: String,
    pub(super) edge: Edge,
    /// Where it serves clients.
    pub(super) clients: SocketAddr,
}

/// The client and admin addresses of a process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addresses {
    pub(super) http: SocketAddr,
    pub(super) admin: SocketAddr,
}

impl Addresses {
    /// Given the first node's addresses, returns those of the sidecar next to `node`. Port 0 stays 0.
    fn for_sidecar(self, node: u16) -> Result<Self, Failure> {
        let moved = |mut addr: SocketAddr, port_offset| {
            if addr.port() != 0 {
                addr.set_port(node_port(addr.port(), node, port_offset)?);
            }
            Ok::<_, Failure>(addr)
        };
        Ok(Self { http: moved(self.http, CLIENT_PORT_OFFSET)?, admin: moved(self.admin, ADMIN_PORT_OFFSET)? })
    }
}

/// Starts one for each region, and waits until each has its rules.
pub(super) async fn start(
    addresses: Addresses,
    specs: &[NodeSpec],
    nodes: &[Node],
) -> Result<Vec<Sidecar>, Failure> {
    let mut sidecars: Vec<Sidecar> = Vec::new();
    for (index, spec) in (0..).zip(specs) {
        let Some(region) = &spec.region else { continue };
        if sidecars.iter().any(|sidecar| sidecar.region == *region) {
            continue;
        }
        let of_region = specs.iter().zip(nodes).filter(|(spec, _)| spec.region.as_ref() == Some(region));
        let upstreams = of_region.map(|(_, node)| Address::Tcp(node.client_addr().to_string())).collect();
        let addresses = addresses.for_sidecar(index)?;
        let config = Config::default().with(Flags {
            upstreams,
            region: Some(region.clone()),
            name: Some(name(region)),
            http: Some(addresses.http),
            unix: None,
            admin: Some(addresses.admin),
            tls: None,
        });
        let edge = Edge::start(config.map_err(|message| Failure::usage(anyhow!(message)))?);
        let edge = edge.await.map_err(start_failure)?;
        let clients = edge.clients_addr().unwrap_or(addresses.http);
        sidecars.push(Sidecar { region: region.clone(), edge, clients });
    }
    let waiting = || sidecars.iter().filter_map(|sidecar| sidecar.edge.not_ready()).collect::<Vec<_>>();
    let ready = async {
        while !waiting().is_empty() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(READY_WITHIN, ready)
        .await
        .map_err(|_| Failure::error(anyhow!("the sidecars are not ready: {}", waiting().join("; "))))?;
    Ok(sidecars)
}

fn name(region: &str) -> String {
    format!("{region}-edge")
}

pub(super) fn address_table(sidecars: &[Sidecar]) -> String {
    let columns = [text("region"), text("sidecar"), text("clients"), text("admin")];
    let rows = sidecars.iter().map(|Sidecar { region, edge, clients }| {
        vec![
            region.clone(),
            name(region),
            format!("http://{clients}"),
            format!("http://{}", edge.admin_addr()),
        ]
    });
    table(&columns, rows)
}

/// Drains all concurrently. Returns whether each one returned its leases.
pub(super) async fn drain(sidecars: Vec<Sidecar>) -> bool {
    let mut draining: JoinSet<bool> = sidecars.into_iter().map(|sidecar| sidecar.edge.drain()).collect();
    let mut finished = true;
    while let Some(drained) = draining.join_next().await {
        finished &= drained.unwrap_or(false);
    }
    finished
}
