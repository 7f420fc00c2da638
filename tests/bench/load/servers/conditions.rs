//! Slow disks and mTLS for Leasehold's processes.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::{NODES, Servers};

/// The library that `leasehold chaos` preloads.
const DISK_SHIM: &str = include_str!("../../../../crates/chaos/src/shim/disk.c");

impl Servers {
    /// Makes each sync of the nodes take `delay_ms` longer.
    pub(super) fn slow_disks(&mut self, delay_ms: u32) -> Result<()> {
        let work = fs::canonicalize(self.work.path())?;
        fs::write(work.join("disk.c"), DISK_SHIM)?;
        fs::write(work.join("disk"), format!("slow {delay_ms}"))?;
        self.run(Command::new("cc"), "-shared -fPIC -O2 -o disk.so disk.c -lpthread")?;
        self.node_variables =
            vec![("LD_PRELOAD", work.join("disk.so")), ("LEASEHOLD_CHAOS_DISK", work.join("disk"))];
        Ok(())
    }

    /// Writes a CA and the certificates of all processes to `certs/`.
    pub(super) fn issue_certificates(&self) -> Result<()> {
        let certs = |arguments: &str| self.run(Command::new(&self.leasehold), &format!("certs {arguments}"));
        certs("init --cluster bench")?;
        certs("issue edge sidecar --domain *")?;
        (0..NODES).try_for_each(|node| certs(&format!("issue node node{node} --address 127.0.0.1")))
    }

    fn run(&self, mut command: Command, arguments: &str) -> Result<()> {
        command.args(arguments.split(' ')).current_dir(self.work.path());
        let output = command.output().with_context(|| format!("run {command:?}"))?;
        ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}
