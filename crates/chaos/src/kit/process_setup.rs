//! The addresses and launch settings of one test process.
//!
//! The default is loopback. With network namespaces, each process has an address in its own namespace.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use crate::kit::ports::own_port;

pub use crate::renamed::in_kit_process_setup::*;

/// Where a process listens, and how it is started.
#[derive(Clone, Debug)]
pub struct ProcessSetup {
    /// The client listener.
    pub clients: SocketAddr,
    /// The admin listener.
    pub admin: SocketAddr,
    /// The peer listener.
    pub peers: SocketAddr,
    /// The gossip socket.
    pub gossip: SocketAddr,
    /// A wrapper command that executes the program, such as `nsenter`. Empty for none.
    pub enter: Vec<OsString>,
    /// More lines for the section `cluster:` of this node, each indented by two spaces.
    pub cluster_config: String,
    /// Extra environment variables.
    pub environment: Vec<(String, String)>,
}

impl ProcessSetup {
    /// Allocates ports on this test process's own loopback address.
    ///
    /// # Panics
    /// When the test process has used up its ports.
    #[must_use]
    pub fn on_loopback() -> Self {
        Self {
            clients: own_port(),
            admin: own_port(),
            peers: own_port(),
            gossip: own_port(),
            enter: Vec::new(),
            cluster_config: String::new(),
            environment: Vec::new(),
        }
    }

    /// A command that starts `program` with these launch settings.
    #[must_use]
    pub fn command(&self, program: &Path) -> Command {
        let mut command = match self.enter.split_first() {
            None => Command::new(program),
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
        };
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }
}

/// The YAML fields of a listener without TLS. A non-loopback address needs `plaintext: true`.
#[must_use]
pub fn listen(address: SocketAddr) -> String {
    let plaintext = if address.ip().is_loopback() { "" } else { ", plaintext: true" };
    format!("listen: '{address}'{plaintext}")
}
