//! Processor time of a process, all its threads.

use std::time::Duration;

use anyhow::{Context, Result};

/// Processor time that a process has used since it started, user and system.
///
/// # Errors
/// No such process, or one that may not be looked at.
pub(crate) fn used_by(pid: u32) -> Result<Duration> {
    let usage = leasehold_platform::process::usage(Some(pid));
    Ok(usage.with_context(|| format!("--cpu-of {pid}: cannot read its processor time"))?.cpu)
}
