//! The processes, network, clocks and disks of a run.
//!
//! A [`Host`] identifies a process, which the history calls `node-0` or `edge-1`. After the faults, [`Testbed::heal`]
//! restarts stopped processes and waits until all are ready.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::kit::cluster::{Cluster, Plan, ShardStatus, Status};
use crate::kit::faketime::Clocks;
use crate::kit::process_setup::listen;
use crate::kit::tools::find_faketime;
use crate::kit::{Deadline, Http, Links, Process, ProcessSetup, SmallDisk, own_port};
use leasehold_model::planted::Bug;

use crate::check::EXITED;
use crate::isolate;
use crate::net::switch::Switch;
use crate::net::{Host, Net};
use crate::poll::StatePoller;
use crate::scenario::{FaultKind, Scenario};
use crate::shim::DiskShim;
use crate::traffic::Listener;
use crate::traffic::player::Endpoint;

/// Room for a little more than two log segments.
const SMALL_DISK_MEBIBYTES: u32 = 72;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Lines of a log that an error quotes.
const QUOTED_LINES: usize = 8;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Replies must stay cached for the whole run, because they are looked up at its end.
const NODE_CONFIG: &str = "counters: { retry_window_seconds: 3600 }";

#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) cluster: Cluster,
    pub(crate) edges: Vec<Edge>,
    pub(crate) net: Net,
    pub(crate) clocks: Option<Clocks>,
    pub(crate) disks: BTreeMap<usize, SmallDisk>,
    /// The preloaded library that injects disk faults.
    pub(crate) shim: Option<DiskShim>,
    pub(crate) scenario: Scenario,
    /// The `leasehold` binary.
    program: PathBuf,
    /// Environment variables for every process.
    environment: Vec<(String, String)>,
    /// The shard of the first counter that the scenario's traffic uses, once it is known.
    pub(crate) first_counter_shard: Option<u32>,
}

/// A sidecar, with what is needed to restart it.
#[derive(Debug)]
pub(crate) struct Edge {
    setup: ProcessSetup,
    config: PathBuf,
    running: Option<Process>,
    /// The output of its earlier processes.
    earlier_output: String,
}

impl Testbed {
    /// Starts a scenario's processes and waits until they are ready.
    ///
    /// # Errors
    /// When the network or the files can't be made.
    pub(crate) async fn start(
        program: PathBuf,
        scenario: &Scenario,
        rules: String,
        seed: u64,
        planted: Option<Bug>,
    ) -> io::Result<Self> {
        let topology = &scenario.topology;
        // Isolated means in network namespaces, which a user-space switch connects.
        let (mut net, is_isolated) = (None, isolate::is_isolated());
        if is_isolated {
            net = Some(Switch::new(seed)?);
        }
        let setups = (0..topology.nodes)
            .map(|node| process_setup(net.as_mut(), Host::Node(node), scenario.region(node)));
        let setups = setups.collect::<io::Result<Vec<ProcessSetup>>>()?;
        let plan = Plan {
            founders: topology.nodes,
            shards: Some(topology.shards),
            replicas: u32::try_from(topology.nodes.min(3)).unwrap_or(3),
            rules,
            config: format!("{}\n{}", node_config(&topology.node_config), topology.node_config),
            cluster_config: topology.cluster_config.clone(),
            // On loopback, peers connect through proxies that can be cut.
            links: !is_isolated,
            // Each node's addresses and launch settings.
            seats: setups,
        };
        let cluster = Cluster::prepare(&program, plan).await;
        let net = match net {
            Some(switch) => Net::Namespaces(switch),
            None => loopback(&cluster, topology.nodes).await,
        };
        let mut testbed = Self {
            cluster,
            edges: Vec::new(),
            net,
            clocks: None,
            disks: BTreeMap::new(),
            shim: None,
            scenario: scenario.clone(),
            environment: vec![("TOKIO_WORKER_THREADS".to_owned(), "1".to_owned())],
            first_counter_shard: None,
            program,
        };
        testbed.environment.extend(planted.map(|bug| ("LEASEHOLD_PLANT".to_owned(), bug.name().to_owned())));
        testbed.prepare_faults()?;
        for node in 0..topology.nodes {
            testbed.cluster.restart(node);
        }
        testbed.apply_region_delays();
        testbed.wait_until_started().await?;
        testbed.start_edges(topology.edges).await?;
        testbed.wait_until_started().await?;
        Ok(testbed)
    }

    /// Waits until every process serves. The error quotes the end of the log of one that exited.
    async fn wait_until_started(&mut self) -> io::Result<()> {
        let deadline = Deadline::after(START_TIMEOUT);
        loop {
            let node = self.cluster.running().into_iter().find(|node| self.cluster.has_ended(*node));
            let mut edges = self.edges.iter_mut().filter_map(|edge| edge.running.as_mut());
            let edge = edges.find_map(|edge| (!edge.is_running()).then(|| ("a sidecar", edge.printed())));
            if let Some((who, log)) = node.map(|node| ("a node", self.cluster.printed(node))).or(edge) {
                let lines: Vec<&str> = log.lines().collect();
                let last = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n");
                return Err(io::Error::other(format!("{who} exited:\n{last}")));
            }
            let health_problems = self.health_problems().await;
            if health_problems.is_empty() {
                return Ok(());
            }
            if deadline.passed() {
                return Err(io::Error::other(format!(
                    "after {START_TIMEOUT:?}, {}",
                    health_problems.join("; ")
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sets up the fake clocks, small disks and preloaded libraries that the faults need.
    fn prepare_faults(&mut self) -> io::Result<()> {
        let scenario = self.scenario.clone();
        let mut preloads: Vec<String> = Vec::new();
        let mut variables = self.environment.clone();
        if scenario.has(FaultKind::SyncFails)
            || scenario.has(FaultKind::SlowDisk)
            || scenario.has(FaultKind::PowerLoss)
        {
            let shim = DiskShim::build(self.cluster.folder())?;
            preloads.push(shim.library().display().to_string());
            self.shim = Some(shim);
        }
        let drift = scenario.has(FaultKind::ClockDrift);
        if drift || scenario.has(FaultKind::ClockStep) {
            let library = find_faketime().ok_or_else(|| io::Error::other("libfaketime is gone"))?;
            preloads.push(library.display().to_string());
            self.clocks = Some(Clocks::new(drift)?);
        }
        if !preloads.is_empty() {
            variables.push(("LD_PRELOAD".to_owned(), preloads.join(":")));
        }
        for node in 0..scenario.topology.nodes {
            let mut own = variables.clone();
            own.extend(self.shim.iter().flat_map(|shim| shim.variables(node)));
            own.extend(self.clocks.iter().flat_map(|clocks| clocks.variables(node)));
            let borrowed: Vec<(&str, &str)> =
                own.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            self.cluster.set_environment(node, &borrowed);
            if scenario.has(FaultKind::DiskFull) {
                let disk = SmallDisk::mount(&self.cluster.data(node), SMALL_DISK_MEBIBYTES);
                self.disks.insert(node, disk?);
            }
        }
        Ok(())
    }

    /// Applies the network delays between regions.
    pub(crate) fn apply_region_delays(&self) {
        let topology = &self.scenario.topology;
        let hosts = hosts(topology.nodes, topology.edges);
        for (from, to) in pairs(&hosts) {
            let delay =
                self.region(from).zip(self.region(to)).map_or(0, |(from, to)| topology.delay_ms(from, to));
            if delay > 0 {
                self.net.delay(self.peer_proxies(), from, to, Duration::from_millis(delay));
            }
        }
    }

    async fn start_edges(&mut self, count: usize) -> io::Result<()> {
        for edge in 0..count {
            let setup = process_setup(self.switch_mut(), Host::Edge(edge), None)?;
            let nodes = 0..self.scenario.topology.nodes;
            let upstreams: Vec<_> = match &mut self.net {
                Net::Namespaces(_) => nodes.map(|node| self.cluster.clients(node)).collect(),
                Net::Loopback { proxies, proxy_addresses, .. } => {
                    // This only gives the sidecar an index. Nothing connects to it through the proxy.
                    proxies.add(own_port()).await;
                    nodes.map(|node| proxy_addresses[node]).collect()
                }
            };
            let config = self.cluster.folder().join(format!("edge-{edge}.yaml"));
            std::fs::write(&config, self.edge_config(edge, &setup, &upstreams))?;
            self.edges.push(Edge { setup, config, running: None, earlier_output: String::new() });
            self.start_edge(edge);
        }
        Ok(())
    }

    fn switch_mut(&mut self) -> Option<&mut Switch> {
        match &mut self.net {
            Net::Namespaces(switch) => Some(switch),
            Net::Loopback { .. } => None,
        }
    }

    fn edge_config(&self, index: usize, setup: &ProcessSetup, upstreams: &[SocketAddr]) -> String {
        let upstreams: Vec<String> = upstreams.iter().map(|node| format!("'http://{node}'")).collect();
        let (upstreams, clients, admin) = (upstreams.join(", "), listen(setup.clients), listen(setup.admin));
        let region =
            self.scenario.region(index).map_or_else(String::new, |name| format!("region: '{name}'\n"));
        let more = &self.scenario.topology.edge_config;
        format!(
            "name: edge-{index}\nupstreams: [{upstreams}]\nclients: {{ {clients} }}\nadmin: {{ {admin} }}\n{region}{more}\n"
        )
    }

    /// Starts a sidecar that is not running.
    pub(crate) fn start_edge(&mut self, index: usize) {
        let (nodes, edge) = (self.scenario.topology.nodes, &mut self.edges[index]);
        let mut command = edge.setup.command(&self.program);
        command.envs(self.environment.iter().cloned()).args(["edge", "--config"]).arg(&edge.config);
        let mut launch = || Process::spawn(&name(Host::Edge(index)), &mut command);
        edge.running = Some(match &self.net {
            Net::Namespaces(_) => launch(),
            Net::Loopback { proxies, .. } => proxies.start(nodes + index, launch, Process::id),
        });
    }

    /// Kills a sidecar with SIGKILL.
    pub(crate) fn kill_edge(&mut self, index: usize) {
        let edge = &mut self.edges[index];
        if let Some(mut running) = edge.running.take() {
            running.kill();
            edge.earlier_output.push_str(&running.printed());
        }
    }

    /// A sidecar's process, if it is running.
    pub(crate) fn edge(&self, index: usize) -> Option<&Process> {
        self.edges[index].running.as_ref()
    }

    /// Looks for the shard of the first counter, while no other exists. If none reports one in time, returns the last status.
    pub(crate) async fn find_first_counter_shard(&mut self, within: Duration) -> Result<(), Option<Status>> {
        let holds = |shard: &&ShardStatus| shard.group.keys.is_some_and(|keys| keys > 0);
        let holder = |status: &Status| status.shards.iter().find(holds).map(|shard| shard.shard);
        self.first_counter_shard = Some(self.cluster.poll_status(None, within, holder).await?);
        Ok(())
    }

    /// Removes partitions, restarts stopped processes and waits until all are ready. Returns the problems left at the
    /// timeout.
    pub(crate) async fn heal(&mut self, within: Duration) -> Vec<String> {
        let deadline = Deadline::after(within);
        self.net.end_partitions(self.peer_proxies());
        let nodes = self.scenario.topology.nodes;
        for node in 0..nodes {
            if !self.cluster.running().contains(&node) {
                self.cluster.restart(node);
            }
        }
        for edge in 0..self.edges.len() {
            if self.edges[edge].running.is_none() {
                self.start_edge(edge);
            }
        }
        loop {
            let health_problems = self.health_problems().await;
            if health_problems.is_empty() || deadline.passed() {
                return health_problems;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes each process that is not healthy, and each shard without a leader.
    async fn health_problems(&mut self) -> Vec<String> {
        let mut found = Vec::new();
        for node in self.cluster.running() {
            if self.cluster.has_ended(node) {
                found.push(format!("node-{node} {EXITED}"));
            } else if !self.cluster.is_ready(node).await {
                found.push(format!("node-{node} is not ready"));
            }
        }
        for (index, edge) in self.edges.iter_mut().enumerate() {
            let Some(process) = &mut edge.running else { continue };
            if !process.is_running() {
                found.push(format!("edge-{index} {EXITED}"));
                continue;
            }
            if crate::poll::get(edge.setup.admin, "/readyz").await.is_none() {
                found.push(format!("edge-{index} is not ready"));
                continue;
            }
            let status = crate::poll::get(edge.setup.admin, "/v1/status").await;
            let status: Option<serde_json::Value> = status.and_then(|text| serde_json::from_str(&text).ok());
            match status.map(|status| status["degraded"].clone()) {
                None => found.push(format!("edge-{index} does not respond")),
                Some(serde_json::Value::Null) => {}
                Some(why) => found.push(format!("edge-{index} is degraded: {why}")),
            }
        }
        match self.cluster.status().await {
            None => found.push("no node reports the cluster's status".to_owned()),
            Some(status) => {
                let leaderless = status.shards.iter().filter(|shard| shard.group.leader.is_none());
                found.extend(leaderless.map(|shard| format!("shard {} has no leader", shard.shard)));
            }
        }
        found
    }

    /// The proxies between peers, where there are any.
    pub(crate) fn peer_proxies(&self) -> Option<&Links> {
        matches!(self.net, Net::Loopback { .. }).then(|| self.cluster.links())
    }

    /// The nodes' client listeners.
    pub(crate) fn node_listeners(&self) -> Vec<Listener> {
        let listener = |node| Listener { name: name(Host::Node(node)), address: self.cluster.clients(node) };
        (0..self.scenario.topology.nodes).map(listener).collect()
    }

    /// The sidecars' client listeners.
    pub(crate) fn edge_listeners(&self) -> Vec<Listener> {
        let listener = |(index, edge): (usize, &Edge)| Listener {
            name: name(Host::Edge(index)),
            address: edge.setup.clients,
        };
        self.edges.iter().enumerate().map(listener).collect()
    }

    /// Where a user's traffic goes: to the sidecars, or to the nodes if there are none.
    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        let listeners = if self.edges.is_empty() { self.node_listeners() } else { self.edge_listeners() };
        let endpoint = |(index, Listener { name, address })| {
            Endpoint::new(name, self.scenario.region(index).map(str::to_owned), Box::new(Http::new(address)))
        };
        listeners.into_iter().enumerate().map(endpoint).collect()
    }

    /// The admin listeners of all processes.
    pub(crate) fn poller(&self) -> StatePoller {
        let nodes = 0..self.scenario.topology.nodes;
        let edges = self.edges.iter().enumerate();
        StatePoller {
            nodes: nodes.map(|node| (name(Host::Node(node)), self.cluster.admin(node))).collect(),
            edges: edges.map(|(index, edge)| (name(Host::Edge(index)), edge.setup.admin)).collect(),
        }
    }

    /// The region of a process, if there are regions.
    pub(crate) fn region(&self, host: Host) -> Option<&str> {
        match host {
            Host::Harness => None,
            Host::Node(index) | Host::Edge(index) => self.scenario.region(index),
        }
    }

    /// All processes.
    pub(crate) fn hosts(&self) -> Vec<Host> {
        hosts(self.scenario.topology.nodes, self.edges.len())
    }

    /// Writes each process's output to a folder, including that from before restarts.
    ///
    /// # Errors
    /// When it can't be written to.
    pub(crate) fn write_logs(&self, folder: &Path) -> io::Result<()> {
        std::fs::create_dir_all(folder)?;
        for node in 0..self.scenario.topology.nodes {
            std::fs::write(folder.join(format!("node-{node}.log")), self.cluster.printed(node))?;
        }
        for (index, edge) in self.edges.iter().enumerate() {
            let now = edge.running.as_ref().map(|edge| edge.printed()).unwrap_or_default();
            std::fs::write(
                folder.join(format!("edge-{index}.log")),
                format!("{}{now}", edge.earlier_output),
            )?;
        }
        Ok(())
    }
}

/// A process's name in the history.
pub(crate) fn name(host: Host) -> String {
    match host {
        Host::Harness => "tester".to_owned(),
        Host::Node(node) => format!("node-{node}"),
        Host::Edge(edge) => format!("edge-{edge}"),
    }
}

/// All ordered pairs of different processes.
pub(crate) fn pairs(hosts: &[Host]) -> Vec<(Host, Host)> {
    let from =
        |from: &Host| hosts.iter().filter(|to| **to != *from).map(|to| (*from, *to)).collect::<Vec<_>>();
    hosts.iter().flat_map(from).collect()
}

fn hosts(nodes: usize, edges: usize) -> Vec<Host> {
    (0..nodes).map(Host::Node).chain((0..edges).map(Host::Edge)).collect()
}

/// A process's addresses: in its own namespace if there is a switch, else on loopback.
fn process_setup(net: Option<&mut Switch>, host: Host, region: Option<&str>) -> io::Result<ProcessSetup> {
    let mut setup =
        net.map_or_else(|| Ok(ProcessSetup::on_loopback()), |switch| switch.process_setup(host))?;
    if let Some(region) = region {
        setup.cluster_config = format!("  region: '{region}'\n");
    }
    Ok(setup)
}

/// The default configuration, unless the scenario has its own `counters` section.
fn node_config(own: &str) -> &'static str {
    if own.contains("counters:") { "" } else { NODE_CONFIG }
}

async fn loopback(cluster: &Cluster, nodes: usize) -> Net {
    let mut proxies = Links::new();
    let mut proxy_addresses = Vec::new();
    for node in 0..nodes {
        proxy_addresses.push(proxies.add(cluster.clients(node)).await);
    }
    Net::Loopback { proxies, proxy_addresses, nodes }
}
