//! One node of a test's cluster: its addresses, its files, and its process while it runs.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::Plan;
use crate::kit::process::Process;
use crate::kit::process_setup::{ProcessSetup, listen};

#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    /// Its addresses and launch settings.
    pub(super) setup: ProcessSetup,
    pub(super) peers_advertised: SocketAddr,
    pub(super) data: PathBuf,
    pub(super) config: PathBuf,
    /// Replaces the cluster's binary.
    pub(super) program: Option<PathBuf>,
    pub(super) process: Option<Process>,
    pub(super) is_paused: bool,
    /// The output of its earlier processes.
    earlier_output: String,
}

impl Node {
    pub(super) fn new(folder: &Path, index: usize, setup: ProcessSetup) -> Self {
        let name = format!("n{index}");
        Self {
            peers_advertised: setup.peers,
            setup,
            data: folder.join(&name).join("data"),
            config: folder.join(format!("{name}.yaml")),
            program: None,
            process: None,
            is_paused: false,
            earlier_output: String::new(),
            name,
        }
    }

    /// Writes its configuration file. `plan` has the settings that all nodes share.
    pub(super) fn configure(&self, plan: &Plan, folder: &Path, seeds: &str) {
        let Self { name, setup, peers_advertised, .. } = self;
        let (clients, admin, peers) = (listen(setup.clients), listen(setup.admin), listen(setup.peers));
        let (gossip, own_config) = (setup.gossip, &setup.cluster_config);
        let Plan { shards, replicas, config, cluster_config, .. } = plan;
        let (data, folder) = (self.data.display(), folder.display());
        let shards = shards.map(|shards| format!("  shards: {shards}\n")).unwrap_or_default();
        let text = format!(
            "clients: {{ {clients} }}
admin: {{ {admin} }}
rules: '{folder}/rules.yaml'
{config}
cluster:
  name: test
  node: {name}
  data: '{data}'
  seeds: [{seeds}]
  peers: {{ {peers}, advertise: '{peers_advertised}' }}
  gossip: {{ listen: '{gossip}', key_file: '{folder}/gossip.key' }}
{shards}  replicas: {replicas}
{cluster_config}
{own_config}
"
        );
        fs::write(&self.config, text).expect("the temporary folder can be written to");
    }

    /// # Panics
    /// When it runs already.
    pub(super) fn start(&mut self, leasehold: &Path) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        let mut command = self.setup.command(self.program.as_deref().unwrap_or(leasehold));
        command.args(["node", "--config"]).arg(&self.config);
        self.process = Some(Process::spawn(&self.name, &mut command));
        self.is_paused = false;
    }

    /// # Panics
    /// When it doesn't run.
    pub(super) fn running(&mut self) -> &mut Process {
        self.process.as_mut().unwrap_or_else(|| panic!("{} doesn't run", self.name))
    }

    /// Drops an exited process and keeps its output.
    pub(super) fn end(&mut self) {
        if let Some(process) = self.process.take() {
            self.earlier_output.push_str(&process.printed());
            self.earlier_output.push_str("--- ended\n");
        }
    }

    pub(super) fn printed(&self) -> String {
        let now = self.process.as_ref().map(Process::printed).unwrap_or_default();
        format!("{}{now}", self.earlier_output)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The current process prints its own output when it is dropped.
        if std::thread::panicking() && !self.earlier_output.is_empty() {
            let _ = writeln!(
                std::io::stderr(),
                "--- {} printed before its last start:\n{}",
                self.name,
                self.earlier_output
            );
        }
    }
}
