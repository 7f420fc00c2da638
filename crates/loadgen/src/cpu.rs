//! Reads the CPU time of a process.

use std::time::Duration;

use anyhow::{Context, Result};

/// Processor time that a process has used since it started, user and system.
///
/// # Errors
/// When the process does not exist or is not accessible.
pub(crate) fn used_by(pid: u32) -> Result<Duration> {
    let usage = leasehold_platform::process::usage(Some(pid));
    Ok(usage.with_context(|| format!("--cpu-of {pid}: cannot read its processor time"))?.cpu)
}
