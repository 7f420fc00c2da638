//! A `leasehold node` process with rules of the test's own.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::binary::leasehold;
use crate::http::Http;
use crate::ports::own_port;
use crate::process::Process;

/// Long enough for a debug build on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(20);

/// A running standalone node.
#[derive(Debug)]
pub struct TestNode {
    /// The process.
    pub process: Process,
    /// The client listener.
    pub clients: SocketAddr,
    /// The admin listener.
    pub admin: SocketAddr,
    folder: TempDir,
}

impl TestNode {
    /// Starts a node with these rules and waits until it serves.
    #[must_use]
    pub fn start(rules: &str) -> Self {
        Self::start_with(own_port(), rules, "")
    }

    /// Like [`Self::start`], with a given client address and with `config` appended to the configuration file.
    ///
    /// # Panics
    /// When it doesn't serve in time.
    #[must_use]
    pub fn start_with(clients: SocketAddr, rules: &str, config: &str) -> Self {
        Self::launch(clients, &[rules], config, |node| node)
    }

    /// Starts a node with one rule file per element of `rules`.
    #[must_use]
    pub fn start_with_domains(rules: &[&str], config: &str) -> Self {
        Self::launch(own_port(), rules, config, |node| node)
    }

    /// Starts a node with its command modified by `wrap`.
    #[must_use]
    pub fn start_by(rules: &str, wrap: impl FnOnce(Command) -> Command) -> Self {
        Self::launch(own_port(), &[rules], "", wrap)
    }

    fn launch(
        clients: SocketAddr,
        rules: &[&str],
        config: &str,
        wrap: impl FnOnce(Command) -> Command,
    ) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let admin = own_port();
        let rules_path = match rules {
            [one] => {
                let path = folder.path().join("rules.yaml");
                fs::write(&path, one).expect("the temporary folder can be written to");
                path
            }
            several => {
                let path = folder.path().join("rules");
                fs::create_dir(&path).expect("the temporary folder can be written to");
                for (number, rules) in several.iter().enumerate() {
                    let file = path.join(format!("{number}.yaml"));
                    fs::write(file, rules).expect("the temporary folder can be written to");
                }
                path
            }
        };
        let text = format!(
            "clients: {{ listen: '{clients}' }}\nadmin: {{ listen: '{admin}' }}\nrules: '{}'\n{config}",
            rules_path.display()
        );
        let config_path = folder.path().join("node.yaml");
        fs::write(&config_path, text).expect("the temporary folder can be written to");
        let mut node = Command::new(leasehold());
        node.args(["node", "--config"]).arg(config_path);
        let mut process = Process::spawn("node", &mut wrap(node));
        process.wait_until_ready(clients, READY_WITHIN);
        Self { process, clients, admin, folder }
    }

    /// An HTTP client for the client listener.
    #[must_use]
    pub fn http(&self) -> Http {
        Http::new(self.clients)
    }

    /// An HTTP client for the admin listener.
    #[must_use]
    pub fn admin_http(&self) -> Http {
        Http::new(self.admin)
    }

    /// The rule file that it watches.
    #[must_use]
    pub fn rules_path(&self) -> PathBuf {
        self.folder().join("rules.yaml")
    }

    /// A folder that lives as long as the node.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }
}
