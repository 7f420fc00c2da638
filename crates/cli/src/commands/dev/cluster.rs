//! `leasehold dev --nodes N`, or `--regions A,B`: a whole cluster in this process.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use leasehold_node::config::{AdminConfig, ListenerConfig};
use leasehold_node::{ClusterConfig, Config, EXAMPLE_RULES_YAML, Node};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::load::{Latencies, Load, RULES_YAML};
use super::regions::Regions;
use super::sidecars::{self, Addresses, Sidecar};
use super::watch::watch;
use super::{Args, example_curl, rules_table};
use crate::commands::node::{NodeToStart, drain, start};
use crate::commands::serving::until_stopped_with;
use crate::failure::{Failure, Outcome};
use crate::output::{self, table, text};

/// The distance between the ports of consecutive nodes.
const PORT_STRIDE: u16 = 10;

/// The cluster's name, which isolates it from other clusters on this machine.
const NAME: &str = "dev";

/// The timeout for forming the cluster. All nodes are in one process, so exceeding it indicates a
/// fault.
const FORMED_WITHIN: Duration = Duration::from_secs(60);

/// More nodes in one process would only compete for the CPU.
const NODES_MAX: usize = 15;

/// The default, which equals a shard's default replica count.
const NODES_PER_REGION: u16 = 3;

/// Fewer than usual, because many nodes share one process and each shard costs heartbeats.
const MULTI_REGION_SHARDS: u32 = 8;

/// One node, before it is started.
#[derive(Clone, Debug)]
pub(super) struct NodeSpec {
    name: String,
    pub(super) region: Option<String>,
}

/// The nodes to start, grouped by region.
fn node_specs(args: &Args, regions: Option<&Regions>) -> Result<Vec<NodeSpec>, Failure> {
    let Some(regions) = regions else {
        let spec = |number| NodeSpec { name: format!("node-{number}"), region: None };
        return Ok((1..=args.nodes.unwrap_or(1)).map(spec).collect());
    };
    let nodes = args.nodes.unwrap_or(NODES_PER_REGION);
    let spec = |region: &String, number| NodeSpec {
        name: format!("{region}-{number}"),
        region: Some(region.clone()),
    };
    let specs: Vec<_> = regions
        .names()
        .iter()
        .flat_map(|region| (1..=nodes).map(move |number| spec(region, number)))
        .collect();
    if specs.len() > NODES_MAX {
        let message = anyhow!("--nodes: {nodes} in each region are {} nodes", specs.len());
        let fix = format!("run at most {NODES_MAX} in all, for example --nodes {NODES_PER_REGION}");
        return Err(Failure::usage(message).with_next_step(fix));
    }
    Ok(specs)
}

/// The parent of the nodes' data directories. A temporary one is removed on exit.
enum DataDir {
    Named(PathBuf),
    Temporary(TempDir),
}

impl DataDir {
    fn at(named: Option<&Path>) -> Result<Self, Failure> {
        match named {
            Some(path) => {
                fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))?;
                Ok(Self::Named(path.to_owned()))
            }
            None => {
                let made = tempfile::Builder::new().prefix("leasehold-dev-").tempdir();
                Ok(Self::Temporary(made.context("cannot create a temporary directory")?))
            }
        }
    }

    fn path(&self) -> &Path {
        match self {
            Self::Named(path) => path,
            Self::Temporary(dir) => dir.path(),
        }
    }
}

/// Runs the cluster.
pub(super) fn run(args: &Args, regions: Option<&Regions>, level: &str) -> Result<Outcome, Failure> {
    let specs = node_specs(args, regions)?;
    let data = DataDir::at(args.data.as_deref())?;
    let mut planned = plan_nodes(args, &specs, regions, data.path())?;
    for node in &mut planned {
        level.clone_into(&mut node.config.log.level);
    }
    let first = planned.first().ok_or_else(|| Failure::usage(anyhow!("--nodes: there is none")))?;
    leasehold_node::logging::init(&first.config.log).map_err(Failure::usage)?;
    output::note(format!("forming a cluster of {} nodes ...", planned.len()));
    let start = async {
        let nodes = start(planned).await?;
        timeout(FORMED_WITHIN, formed(&nodes)).await.map_err(|_| {
            anyhow!("the nodes have not found each other: {}", not_ready_reasons(&nodes).join("; "))
        })?;
        let sidecars =
            sidecars::start(Addresses { http: args.http, admin: args.admin }, &specs, &nodes).await?;
        let running = Running { nodes, sidecars };
        output::raw(&banner(&running, &specs, regions, &data));
        Ok(running)
    };
    until_stopped_with(
        start,
        async |running| {
            if let Some(per_second) = args.load {
                running.show(&specs, per_second).await;
            }
        },
        Running::drain,
    )
}

struct Running {
    nodes: Vec<Node>,
    sidecars: Vec<Sidecar>,
}

impl Running {
    /// Sends `per_second` checks to each sidecar, and prints live statistics.
    async fn show(&self, specs: &[NodeSpec], per_second: u32) {
        let latencies: Vec<_> = self.sidecars.iter().map(|_| Latencies::default()).collect();
        let book = self.nodes.first().map(Node::rules).unwrap_or_default();
        let mut loads = JoinSet::new();
        match Load::new(&book, per_second).filter(|_| per_second > 0) {
            Some(load) => {
                for (sidecar, latencies) in self.sidecars.iter().zip(&latencies) {
                    loads.spawn(load.clone().run(sidecar.clients, latencies.clone()));
                }
            }
            None if per_second > 0 => output::note("no rule is leased, so there is no load to generate"),
            None => {}
        }
        watch(specs, &self.nodes, &self.sidecars, &latencies).await;
    }

    /// Drains the sidecars first, so that the nodes can still accept their returned tokens.
    async fn drain(self) -> bool {
        let sidecars = sidecars::drain(self.sidecars).await;
        let nodes = drain(self.nodes).await;
        sidecars && nodes
    }
}

fn plan_nodes(
    args: &Args,
    specs: &[NodeSpec],
    regions: Option<&Regions>,
    data: &Path,
) -> Result<Vec<NodeToStart>, Failure> {
    let rules = match &args.rules {
        Some(rules) => rules.clone(),
        None => example_rules(data, args.load.is_some())?,
    };
    let mut ports = Vec::new();
    for (node, _) in (0..).zip(specs) {
        ports.push(match args.http.port() {
            0 => PeerPorts::free()?,
            port => PeerPorts {
                bound_listener: None,
                peers: node_port(port, node, 1)?,
                gossip: node_port(port, node, 3)?,
            },
        });
    }
    let seeds: Vec<_> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.peers)).collect();
    let mut planned = Vec::new();
    for (node, (spec, PeerPorts { bound_listener, peers, gossip })) in (0..).zip(specs.iter().zip(ports)) {
        let mut cluster = ClusterConfig::new(NAME, data.join(&spec.name), seeds.clone());
        cluster.node = Some(spec.name.clone());
        if let (Some(regions), Some(region)) = (regions, &spec.region) {
            cluster.region.clone_from(region);
            cluster.delays = regions.one_way_delays(region);
            cluster.shards = MULTI_REGION_SHARDS;
            // With more replicas than a region has nodes, commits would cross regions.
            cluster.replicas = cluster.replicas.min(u32::from(args.nodes.unwrap_or(NODES_PER_REGION)));
        }
        cluster.peers.listen.set_port(peers);
        cluster.gossip.listen.set_port(gossip);
        let config = Config {
            clients: listener(args.http, node)?,
            admin: admin(args.admin, node)?,
            rules: Some(rules.clone()),
            cluster: Some(cluster),
            ..Config::default()
        };
        planned.push(NodeToStart { config, peers: bound_listener });
    }
    Ok(planned)
}

/// The listener of the node with this index, offset from the first node's. Port 0 stays 0.
fn listener(first: SocketAddr, node: u16) -> Result<ListenerConfig, Failure> {
    let mut listen = first;
    if first.port() != 0 {
        listen.set_port(node_port(first.port(), node, 0)?);
    }
    // An address given as a flag counts as opting in to plaintext, as for a single node.
    Ok(ListenerConfig { listen, plaintext: true })
}

/// Like [`listener`]. On loopback, the admin API also shows attribute values.
fn admin(first: SocketAddr, node: u16) -> Result<AdminConfig, Failure> {
    let ListenerConfig { listen, plaintext } = listener(first, node)?;
    Ok(AdminConfig { listen, plaintext, show_key_values: listen.ip().is_loopback() })
}

/// Computes `port + node * PORT_STRIDE + port_offset`.
pub(super) fn node_port(port: u16, node: u16, port_offset: u16) -> Result<u16, Failure> {
    let port =
        node.checked_mul(PORT_STRIDE).and_then(|shift| port.checked_add(shift)?.checked_add(port_offset));
    port.ok_or_else(|| {
        Failure::usage(anyhow!("--http, --admin: the ports of the last node are beyond 65535"))
            .with_next_step("choose lower ones, for example --http 127.0.0.1:7600")
    })
}

/// Where one node talks to the others.
struct PeerPorts {
    /// An ephemeral peer port stays bound until the node takes it over, so that no other process gets it.
    bound_listener: Option<TcpListener>,
    peers: u16,
    /// 0 picks a free port, which the node advertises to its peers.
    gossip: u16,
}

impl PeerPorts {
    fn free() -> Result<Self, Failure> {
        let bound_listener = TcpListener::bind(("127.0.0.1", 0)).context("cannot open a port for peers")?;
        let peers = bound_listener.local_addr().context("cannot open a port for peers")?.port();
        Ok(Self { bound_listener: Some(bound_listener), peers, gossip: 0 })
    }
}

/// Writes the example rules to a folder, which a cluster needs to bootstrap. With `load`, adds the rules of `--load`.
fn example_rules(data: &Path, load: bool) -> Result<PathBuf, Failure> {
    let folder = data.join("example-rules");
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let files = [Some(("api.yaml", EXAMPLE_RULES_YAML)), load.then_some(("load.yaml", RULES_YAML))];
    for (name, text) in files.into_iter().flatten() {
        let path = folder.join(name);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(folder)
}

async fn formed(nodes: &[Node]) {
    while !not_ready_reasons(nodes).is_empty() {
        sleep(Duration::from_millis(20)).await;
    }
}

fn not_ready_reasons(nodes: &[Node]) -> Vec<String> {
    let reasons = nodes.iter().filter_map(Node::not_ready);
    reasons.collect()
}

fn banner(running: &Running, specs: &[NodeSpec], regions: Option<&Regions>, data: &DataDir) -> String {
    let Running { nodes, sidecars } = running;
    let (first, last) = (nodes.first(), nodes.last());
    let clients = first.map_or_else(String::new, |node| example_curl(&node.rules(), node.client_addr()));
    let rules = first.map_or_else(String::new, |node| rules_table(&node.rules()));
    let other = last.map_or_else(String::new, |node| format!("http://{}", node.client_addr()));
    let admin = first.map_or_else(String::new, |node| format!("http://{}", node.admin_addr()));
    let second = specs.get(1).map_or("node-2", |spec| &spec.name);
    let end = match data {
        DataDir::Named(path) => format!("Ctrl-C ends it; {} keeps the counters.", path.display()),
        DataDir::Temporary(_) => "Ctrl-C ends it, and discards the counters.".to_owned(),
    };
    format!(
        "leasehold {version} is ready: a cluster of {count} nodes in this process\n\n\
         {nodes}{sidecars}{topology}\n\
         {rules}\n\
         Send checks to any node; they all share the same counters{exception}:\n\n\
         {clients}\n\
         \x20 curl -i {other}/v1/check ...\n\n\
         Look at it and move things:\n\n\
         \x20 leasehold status  --admin {admin}\n\
         \x20 leasehold members --admin {admin}\n\
         \x20 leasehold shards  --admin {admin} --watch\n\
         \x20 leasehold shards move-leader 0 {second} --admin {admin}\n\n\
         {end}\n",
        version = env!("CARGO_PKG_VERSION"),
        count = nodes.len(),
        nodes = nodes_table(nodes, specs),
        sidecars = if sidecars.is_empty() {
            String::new()
        } else {
            format!("\n{}", sidecars::address_table(sidecars))
        },
        topology = regions.map_or_else(String::new, topology),
        exception = if regions.is_some() { ",\nexcept for limits with `scope: region`" } else { "" },
    )
}

fn nodes_table(nodes: &[Node], specs: &[NodeSpec]) -> String {
    let mut columns = vec![text("node"), text("clients"), text("admin")];
    let regions = specs.iter().any(|spec| spec.region.is_some());
    if regions {
        columns.insert(0, text("region"));
    }
    let rows = specs.iter().zip(nodes).map(|(spec, node)| {
        let mut row = vec![
            spec.name.clone(),
            format!("http://{}", node.client_addr()),
            format!("http://{}", node.admin_addr()),
        ];
        if regions {
            row.insert(0, spec.region.clone().unwrap_or_default());
        }
        row
    });
    table(&columns, rows)
}

/// The banner's lines on round trips and shard placement.
fn topology(regions: &Regions) -> String {
    format!(
        "\nRound trips: {}.\n{MULTI_REGION_SHARDS} shards (instead of 16, as all nodes share one process), each with\none home region.\n",
        regions.describe()
    )
}

#[cfg(test)]
mod tests;
