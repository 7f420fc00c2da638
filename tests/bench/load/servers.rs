//! Starts the servers of one row on loopback, and measures their resource usage. Dropping them stops them and removes
//! their data.

mod conditions;
mod peers;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use leasehold_tests::{Http, Process};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::Options;
use crate::rows::{Row, Scenario, Server};
use crate::rules::Kind;

/// Long enough to load the snapshots of ten million keys.
const READY_WITHIN: Duration = Duration::from_secs(120);
const NODES: u16 = 3;
/// Each process gets a block of ports: clients, peers, admin, gossip. The sidecar's block follows those of the nodes.
const PORTS_EACH: u16 = 10;
const ADMIN: u16 = 2;

pub(crate) struct Servers {
    /// Nodes first.
    processes: Vec<Process>,
    /// Where the load goes.
    pub(crate) addresses: Vec<SocketAddr>,
    port: u16,
    leasehold: PathBuf,
    work: TempDir,
    is_graceful: bool,
    has_mtls: bool,
    has_sidecar: bool,
    node_variables: Vec<(&'static str, PathBuf)>,
}

impl Drop for Servers {
    fn drop(&mut self) {
        while self.is_graceful
            && !std::thread::panicking()
            && let Some(mut process) = self.processes.pop()
        {
            if process.is_running() {
                process.signal(Signal::TERM);
                process.wait(READY_WITHIN);
            }
        }
    }
}

/// The program or option that this row needs, if it is missing.
pub(crate) fn missing(row: &Row, options: &Options) -> Option<&'static str> {
    let absent = |program| peer(program, options).is_none().then_some(program);
    match row.server {
        _ if row.load.rule.kind == Kind::Given => options.rules.is_none().then_some("--rules"),
        Server::Ratelimit => absent("ratelimit").or_else(|| absent("redis-server")),
        Server::Gubernator => absent("gubernator"),
        Server::Redis => absent("redis-server"),
        Server::Throttlecrab => absent("throttlecrab-server"),
        Server::OldNodes => options.old.is_none().then_some("--old"),
        Server::Nodes | Server::Sidecar | Server::Replica | Server::EmptyTonic | Server::EmptyAxum => None,
    }
}

fn peer(program: &str, options: &Options) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = options.peers.iter().cloned().chain(std::env::split_paths(&path));
    folders.map(|folder| folder.join(program)).find(|path| path.is_file())
}

impl Servers {
    pub(crate) fn start(row: &Row, options: &Options) -> Result<Self> {
        let own = std::env::current_exe()?;
        let examples = own.parent().context("find this program's folder")?;
        let leasehold = match (row.server, &options.old) {
            (Server::OldNodes, Some(old)) => fs::canonicalize(old).context("find the program of --old")?,
            _ => options.programs.clone().unwrap_or_else(|| examples.join("..")).join("leasehold"),
        };
        let leasehold = std::path::absolute(leasehold)?;
        let work = TempDir::with_prefix_in("bench.", options.dir.as_deref().unwrap_or(examples))?;
        let mut servers = Self {
            processes: Vec::new(),
            addresses: Vec::new(),
            port: options.port,
            leasehold,
            work,
            is_graceful: options.graceful,
            has_mtls: options.mtls,
            has_sidecar: matches!(row.server, Server::Sidecar | Server::Replica),
            node_variables: Vec::new(),
        };
        servers.write_rules(row, options)?;
        if let Some(delay_ms) = options.sync_delay_ms {
            servers.slow_disks(delay_ms)?;
        }
        if options.mtls {
            servers.issue_certificates()?;
        }
        // The load must not reach another program.
        for port in options.port..options.port + (NODES + 1) * PORTS_EACH {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port))
                .with_context(|| format!("bind port {port}; choose others with --port"))?;
        }
        let installed = |program| peer(program, options).with_context(|| format!("find {program}"));
        match row.server {
            Server::Nodes | Server::OldNodes => servers.start_nodes(None)?,
            Server::Sidecar => servers.start_sidecar()?,
            Server::Replica => servers.start_replica()?,
            Server::Ratelimit => {
                servers.start_ratelimit(&installed("ratelimit")?, &installed("redis-server")?)
            }
            Server::Gubernator => servers.start_gubernator(&installed("gubernator")?)?,
            Server::Redis => servers.start_redis(&installed("redis-server")?)?,
            Server::Throttlecrab => {
                servers.start_throttlecrab(&installed("throttlecrab-server")?, row.load.protocol);
            }
            Server::EmptyTonic => servers.start_empty(&examples.join("floor"), "grpc"),
            Server::EmptyAxum => servers.start_empty(&examples.join("floor"), "http"),
        }
        Ok(servers)
    }

    fn write_rules(&self, row: &Row, options: &Options) -> Result<()> {
        let given = options
            .rules
            .as_ref()
            .map(fs::read_to_string)
            .transpose()
            .context("read --rules")?
            .unwrap_or_default();
        let folder = self.work.path().join("rules");
        fs::create_dir_all(&folder)?;
        let second = match row.scenario {
            Scenario::Flood(load) | Scenario::Resident(load) => Some(load.rule),
            Scenario::Plain | Scenario::RollingRestart => None,
        };
        for rule in second.into_iter().chain([row.load.rule]) {
            fs::write(folder.join(format!("{}.yaml", rule.domain)), rule.file(&given))?;
        }
        Ok(())
    }

    /// Starts the nodes, or restarts them on their data. `snapshot_every` replaces that default.
    pub(crate) fn start_nodes(&mut self, snapshot_every: Option<u32>) -> Result<()> {
        self.processes.clear();
        let work = fs::canonicalize(self.work.path())?;
        for node in 0..NODES {
            let listen = |offset| serde_json::json!({ "listen": self.address(node, offset) });
            let mut config = serde_json::json!({
                "clients": listen(0),
                "admin": listen(ADMIN),
                "rules": work.join("rules"),
                "log": { "level": "warn" },
                "cluster": {
                    "name": "bench",
                    "node": format!("node{node}"),
                    "data": work.join(format!("data{node}")),
                    "seeds": (0..NODES).map(|seed| self.address(seed, 1)).collect::<Vec<_>>(),
                    "peers": listen(1),
                    "gossip": listen(3),
                },
            });
            if self.has_mtls {
                let own = |extension| work.join(format!("certs/node-node{node}.{extension}"));
                config["tls"] = serde_json::json!({ "ca": work.join("certs/ca.pem"), "certificate": own("pem"), "key": own("key") });
                config["admin"]["plaintext"] = true.into();
                config["clients"]["plaintext"] = (!self.has_sidecar).into();
            }
            if let Some(entries) = snapshot_every {
                config["cluster"]["snapshot_every"] = entries.into();
            }
            fs::write(self.config(node), format!("{config:#}"))?;
            self.processes.push(self.spawn_node(node));
        }
        self.addresses = (0..NODES).map(|node| self.address(node, 0)).collect();
        for node in 0..NODES {
            let admin = self.address(node, ADMIN);
            self.processes[usize::from(node)].wait_until_ready(admin, READY_WITHIN);
        }
        Ok(())
    }

    /// Stops each node gracefully, and goes on to the next once it is ready again.
    pub(crate) fn restart_in_turn(&mut self) -> Result<()> {
        for node in 0..NODES {
            let stopping = &mut self.processes[usize::from(node)];
            stopping.signal(Signal::TERM);
            ensure!(stopping.wait(READY_WITHIN).success(), "a node failed to stop: {}", stopping.printed());
            let mut started = self.spawn_node(node);
            started.wait_until_ready(self.address(node, ADMIN), READY_WITHIN);
            self.processes[usize::from(node)] = started;
        }
        Ok(())
    }

    fn config(&self, node: u16) -> PathBuf {
        self.work.path().join(format!("node{node}.yaml"))
    }

    fn spawn_node(&self, node: u16) -> Process {
        let mut command = Command::new(&self.leasehold);
        command.envs(self.node_variables.clone());
        Process::spawn("a node", command.args(["node", "--config"]).arg(self.config(node)))
    }

    fn start_sidecar(&mut self) -> Result<()> {
        self.start_nodes(None)?;
        let (address, admin) = (self.address(NODES, 0), self.address(NODES, ADMIN));
        let mut command = Command::new(&self.leasehold);
        command.arg("edge").current_dir(self.work.path());
        if self.has_mtls {
            command.args(
                "--plaintext --ca certs/ca.pem --cert certs/edge-sidecar.pem --key certs/edge-sidecar.key"
                    .split(' '),
            );
        }
        for upstream in self.upstreams() {
            command.args(["--upstream", &upstream]);
        }
        command.args(["--http", &address.to_string(), "--admin", &admin.to_string()]);
        let mut sidecar = Process::spawn("the sidecar", &mut command);
        sidecar.wait_until_ready(admin, READY_WITHIN);
        self.processes.push(sidecar);
        self.addresses = vec![address];
        Ok(())
    }

    fn start_replica(&mut self) -> Result<()> {
        self.start_nodes(None)?;
        let mut command = self.ratelimit_command(&self.leasehold, NODES);
        command.arg("ratelimit").env("LEASEHOLD_UPSTREAM", self.upstreams().join(","));
        if self.has_mtls {
            let certs = self.work.path().join("certs");
            for (from, to) in
                [("ca.pem", "ca.crt"), ("edge-sidecar.pem", "tls.crt"), ("edge-sidecar.key", "tls.key")]
            {
                fs::copy(certs.join(from), certs.join(to))?;
            }
            command.env("LEASEHOLD_UPSTREAM_TLS", certs);
        }
        let mut replica = Process::spawn("the replica", &mut command);
        self.addresses = vec![self.address(NODES, 0)];
        replica.wait_for_port(self.addresses[0], READY_WITHIN);
        self.processes.push(replica);
        Ok(())
    }

    /// With the variables of envoyproxy/ratelimit for its ports and rules.
    fn ratelimit_command(&self, program: &Path, process: u16) -> Command {
        let (mut command, port) =
            (Command::new(program), |offset| self.address(process, offset).port().to_string());
        command.envs(["HOST", "GRPC_HOST", "DEBUG_HOST"].map(|name| (name, "127.0.0.1")));
        command.envs([("GRPC_PORT", port(0)), ("PORT", port(1)), ("DEBUG_PORT", port(ADMIN))]);
        command.env("RUNTIME_ROOT", self.work.path()).envs([
            ("RUNTIME_SUBDIRECTORY", "."),
            ("RUNTIME_APPDIRECTORY", "rules"),
            ("RUNTIME_WATCH_ROOT", "false"),
            ("USE_STATSD", "false"),
        ]);
        command
    }

    fn upstreams(&self) -> Vec<String> {
        let scheme = if self.has_mtls { "https" } else { "http" };
        (0..NODES).map(|node| format!("{scheme}://{}", self.address(node, 0))).collect()
    }

    fn address(&self, process: u16, offset: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port + process * PORTS_EACH + offset).into()
    }

    /// Separated by commas, as `perf` takes them.
    pub(crate) fn pids(&self) -> String {
        self.processes.iter().map(|process| process.id().to_string()).collect::<Vec<_>>().join(",")
    }

    /// User and system time of all processes.
    pub(crate) fn cpu_time(&self) -> Duration {
        self.processes.iter().map(Process::cpu_time).sum()
    }

    /// The largest resident set size among the processes.
    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        self.processes.iter().try_fold(0, |most: u64, process| {
            let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
            Ok(most.max(kib.context("find VmRSS")?.trim().parse::<u64>()? * 1024))
        })
    }

    /// Log entries that the shards have committed for requests.
    pub(crate) async fn log_entries(&self) -> u64 {
        let mut entries = 0;
        for node in 0..NODES {
            let page = Http::new(self.address(node, ADMIN)).get("/metrics").await;
            entries += page.metric("leasehold_cluster_entries_total");
        }
        entries
    }

    /// Counters in all shards. Every node has a replica of each.
    pub(crate) async fn keys(&self) -> Result<u64> {
        self.shards().await?.iter().map(|shard| shard["keys"].as_u64().context("read a shard's keys")).sum()
    }

    /// Whether no shard is waiting to be handed over.
    pub(crate) async fn has_preferred_leaders(&self) -> Result<bool> {
        Ok(self.shards().await?.iter().all(|shard| shard["leader"] == shard["preferred"]))
    }

    async fn shards(&self) -> Result<Vec<serde_json::Value>> {
        let cluster = Http::new(self.address(0, ADMIN)).get("/v1/cluster").await.json();
        cluster["shards"].as_array().cloned().context("read the shards")
    }

    /// When each snapshot file of the nodes was last written.
    pub(crate) fn snapshot_times(&self) -> Vec<SystemTime> {
        let (mut folders, mut times) = (vec![self.work.path().to_owned()], Vec::new());
        while let Some(folder) = folders.pop() {
            // Nodes remove files meanwhile.
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let path = entry.path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|extension| extension == "snap") {
                    times.extend(entry.metadata().and_then(|file| file.modified()));
                }
            }
        }
        times
    }
}
