//! A cluster of real `leasehold node` processes that a test can start, kill, suspend and partition.
//!
//! Configurations and data are in a temporary folder that is removed with the cluster. A failed test prints each node's
//! output, including that from before restarts.

mod node;
mod status;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::kit::clock::Deadline;
use crate::kit::http::{Http, Reply};
use crate::kit::links::Links;
use crate::kit::process_setup::ProcessSetup;
use node::Node;

pub use status::{GroupStatus, Member, Replica, ShardStatus, StateHash, Status};

/// Three unoptimised nodes bootstrap within seconds, even on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Covers the bounds on handover and draining.
const STOPPED_WITHIN: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster's configuration.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of nodes that bootstrap it.
    pub founders: usize,
    /// The number of shards, a power of two. `None`: the default.
    pub shards: Option<u32>,
    /// Replicas per shard.
    pub replicas: u32,
    /// The rule file that it is created with.
    pub rules: String,
    /// Extra top-level YAML for every node.
    pub config: String,
    /// More lines of the section `cluster:`, each indented by two spaces.
    pub cluster_config: String,
    /// Whether peers reach each other through [`Links`], which can be cut.
    pub links: bool,
    /// The nodes' addresses and launch settings, by index. Further nodes run on loopback.
    pub seats: Vec<ProcessSetup>,
}

impl Plan {
    /// Three nodes that keep three replicas of eight shards.
    #[must_use]
    pub fn of_three(rules: &str) -> Self {
        Self {
            founders: 3,
            shards: Some(8),
            replicas: 3,
            rules: rules.to_owned(),
            config: String::new(),
            cluster_config: String::new(),
            links: false,
            seats: Vec::new(),
        }
    }
}

/// Nodes are identified by index: the initial ones first, then those added later. Dropping the cluster kills them.
#[derive(Debug)]
pub struct Cluster {
    plan: Plan,
    nodes: Vec<Node>,
    links: Option<Links>,
    folder: TempDir,
    program: PathBuf,
}

impl Cluster {
    /// Writes the files of the first nodes, and starts none. `program` is the `leasehold` binary.
    ///
    /// # Panics
    /// When the temporary folder can't be written to.
    pub async fn prepare(program: &Path, plan: Plan) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let write = |name: &str, text: &str| {
            fs::write(folder.path().join(name), text).expect("the temporary folder can be written to");
        };
        write("rules.yaml", &plan.rules);
        write("gossip.key", &format!("{}\n", "5a".repeat(32)));
        let links = if plan.links { Some(Links::new()) } else { None };
        let founders = plan.founders;
        let mut cluster = Self { plan, nodes: Vec::new(), links, folder, program: program.to_owned() };
        for _ in 0..founders {
            cluster.prepare_node().await;
        }
        // The seed list needs the addresses of all initial nodes.
        for node in 0..founders {
            cluster.configure(node);
        }
        cluster
    }

    /// Starts a node that joins the cluster, waits until it is ready, and returns its index.
    ///
    /// # Panics
    /// On a timeout.
    pub async fn add_node(&mut self) -> usize {
        let index = self.prepare_node().await;
        self.configure(index);
        self.restart(index);
        self.wait_until_ready(index).await;
        index
    }

    async fn prepare_node(&mut self) -> usize {
        let index = self.nodes.len();
        let setup = self.plan.seats.get(index).cloned().unwrap_or_else(ProcessSetup::on_loopback);
        let mut node = Node::new(self.folder.path(), index, setup);
        if let Some(links) = &mut self.links {
            node.peers_advertised = links.add(node.setup.peers).await;
        }
        self.nodes.push(node);
        index
    }

    fn configure(&self, index: usize) {
        let seeds: Vec<String> = self.nodes[..self.plan.founders]
            .iter()
            .map(|node| format!("'{}'", node.peers_advertised))
            .collect();
        self.nodes[index].configure(&self.plan, self.folder.path(), &seeds.join(", "));
    }

    /// Replaces text in a node's configuration, for its next start.
    ///
    /// # Panics
    /// When the configuration does not contain `old`.
    pub fn reconfigure(&self, index: usize, old: &str, new: &str) {
        let path = self.config(index);
        let text = fs::read_to_string(path).expect("the configuration was written");
        assert!(text.contains(old), "no {old:?} in {text}");
        fs::write(path, text.replace(old, new)).expect("the temporary folder can be written to");
    }

    /// Sets a node's environment for its next start.
    pub fn set_environment(&mut self, index: usize, variables: &[(&str, &str)]) {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.nodes[index].setup.environment = variables.iter().map(owned).collect();
    }

    /// Sets a node's binary for its next start. `None` restores the cluster's.
    pub fn set_program(&mut self, index: usize, program: Option<&Path>) {
        self.nodes[index].program = program.map(Path::to_owned);
    }

    /// Runs a CLI command against this node's admin listener.
    ///
    /// # Panics
    /// When it can't be started.
    #[must_use]
    pub fn run_cli(&self, index: usize, arguments: &[&str]) -> Output {
        let mut command = self.operation(index, arguments);
        command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("starting {command:?}: {error}"))
    }

    /// Builds such a command without running it.
    #[must_use]
    pub fn operation(&self, index: usize, arguments: &[&str]) -> Command {
        let admin = format!("http://{}", self.admin(index));
        let mut command = Command::new(&self.program);
        command.args(arguments).args(["--admin", &admin, "--timeout", "20s"]);
        command
    }

    /// Starts a stopped node on its existing data.
    pub fn restart(&mut self, index: usize) {
        self.nodes[index].start(&self.program);
        self.register_process(index);
    }

    /// Ends a node now, as `kill -9` does.
    pub fn kill(&mut self, index: usize) {
        self.nodes[index].running().kill();
        self.nodes[index].end();
        self.register_process(index);
    }

    /// Sends SIGTERM to a node and waits until it exits.
    ///
    /// # Panics
    /// On a timeout.
    pub async fn stop(&mut self, index: usize) -> ExitStatus {
        self.nodes[index].running().signal(Signal::TERM);
        self.wait_until_ended(index).await
    }

    /// Waits until a node has ended by itself.
    ///
    /// # Panics
    /// On a timeout.
    pub async fn wait_until_ended(&mut self, index: usize) -> ExitStatus {
        let process = self.nodes[index].running();
        let deadline = Deadline::after(STOPPED_WITHIN);
        while process.is_running() {
            assert!(!deadline.passed(), "n{index} didn't end:\n{}", process.printed());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let status = process.wait(STOPPED_WITHIN);
        self.nodes[index].end();
        self.register_process(index);
        status
    }

    /// Suspends a node with SIGSTOP until [`Self::resume`]. It handles no request that is sent after this returns.
    pub fn pause(&mut self, index: usize) {
        self.nodes[index].running().pause();
        self.nodes[index].is_paused = true;
    }

    /// Resumes a suspended node.
    pub fn resume(&mut self, index: usize) {
        self.nodes[index].running().signal(Signal::CONT);
        self.nodes[index].is_paused = false;
    }

    /// Deletes a stopped node's data directory.
    ///
    /// # Panics
    /// When the directory can't be removed.
    pub fn wipe(&mut self, index: usize) {
        let data = self.data(index);
        fs::remove_dir_all(&data).unwrap_or_else(|error| panic!("removing {}: {error}", data.display()));
    }

    /// Waits until a node is ready for clients.
    ///
    /// # Panics
    /// When the node exits, or on a timeout.
    pub async fn wait_until_ready(&mut self, index: usize) {
        let deadline = Deadline::after(READY_WITHIN);
        while !self.is_ready(index).await {
            let node = &mut self.nodes[index];
            assert!(node.running().is_running(), "n{index} ended before it was ready:\n{}", node.printed());
            assert!(!deadline.passed(), "n{index} isn't ready:\n{}", node.printed());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The same for every node that runs.
    pub async fn wait_until_all_ready(&mut self) {
        for index in self.running() {
            self.wait_until_ready(index).await;
        }
    }

    /// Whether a node says that it is ready for clients.
    pub async fn is_ready(&self, index: usize) -> bool {
        self.readiness(index).await.is_some_and(|reply| reply.status == 200)
    }

    /// A node's response to `/readyz`, if it answers.
    pub async fn readiness(&self, index: usize) -> Option<Reply> {
        let http = self.http(index);
        let answer = http.try_send(http::Method::GET, "/readyz", &[], bytes::Bytes::new());
        tokio::time::timeout(Duration::from_secs(2), answer).await.ok()?.ok()
    }

    /// Waits until a node reports that it is not ready, with a reason that contains `why`.
    ///
    /// # Panics
    /// On a timeout.
    pub async fn wait_until_unready(&mut self, index: usize, why: &str, within: Duration) -> String {
        let deadline = Deadline::after(within);
        loop {
            let readiness = self.readiness(index).await;
            if let Some(reply) = readiness.as_ref().filter(|reply| reply.status == 503)
                && reply.text().contains(why)
            {
                return reply.text();
            }
            assert!(
                !deadline.passed(),
                "n{index} doesn't say {why:?}: {readiness:?}\n{}",
                self.printed(index)
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The indexes of the nodes that the test has started and not stopped.
    #[must_use]
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].process.is_some()).collect()
    }

    /// Whether a node that should run has ended by itself.
    pub fn has_ended(&mut self, index: usize) -> bool {
        !self.nodes[index].running().is_running()
    }

    /// Where a node serves clients.
    #[must_use]
    pub fn clients(&self, index: usize) -> SocketAddr {
        self.nodes[index].setup.clients
    }

    /// Where all running nodes serve clients.
    #[must_use]
    pub fn all_clients(&self) -> Vec<SocketAddr> {
        self.running().into_iter().map(|index| self.clients(index)).collect()
    }

    /// An HTTP client for a node's client listener.
    #[must_use]
    pub fn http(&self, index: usize) -> Http {
        Http::new(self.nodes[index].setup.clients)
    }

    /// An HTTP client for a node's admin listener.
    #[must_use]
    pub fn admin_http(&self, index: usize) -> Http {
        Http::new(self.nodes[index].setup.admin)
    }

    /// A node's admin address.
    #[must_use]
    pub fn admin(&self, index: usize) -> SocketAddr {
        self.nodes[index].setup.admin
    }

    /// A node's advertised peer address, as in the seed list.
    #[must_use]
    pub fn peers(&self, index: usize) -> SocketAddr {
        self.nodes[index].peers_advertised
    }

    /// A node's UDP gossip address.
    #[must_use]
    pub fn gossip(&self, index: usize) -> SocketAddr {
        self.nodes[index].setup.gossip
    }

    /// The temporary folder with all nodes' files.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A node's data directory.
    #[must_use]
    pub fn data(&self, index: usize) -> PathBuf {
        self.nodes[index].data.clone()
    }

    /// A node's configuration file.
    #[must_use]
    pub fn config(&self, index: usize) -> &Path {
        &self.nodes[index].config
    }

    /// A node's process id, while it runs.
    #[must_use]
    pub fn process_id(&self, index: usize) -> Option<u32> {
        self.nodes[index].process.as_ref().map(|process| process.id())
    }

    /// A node's output, including that from before restarts.
    #[must_use]
    pub fn printed(&self, index: usize) -> String {
        self.nodes[index].printed()
    }

    /// How often a node has logged that it carried used quota over to new counters, which ends a change of regions.
    #[must_use]
    pub fn carry_overs(&self, index: usize) -> usize {
        self.printed(index).matches("used quota is carried over").count()
    }

    /// The connections between peers, to be cut.
    ///
    /// # Panics
    /// When the plan has none.
    #[must_use]
    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("the plan says `links: true`")
    }

    fn register_process(&self, index: usize) {
        if let Some(links) = &self.links {
            links.set_process(index, self.process_id(index));
        }
    }
}

#[cfg(test)]
mod tests;
