//! The harness behind `leasehold chaos`: starts a real cluster, sends load, injects faults and judges the result.
//!
//! A run writes a history. The checks and the report read only that.

mod check;
mod commands;
mod faults;
mod history;
mod isolate;
pub mod kit;
mod look;
mod net;
mod record;
mod report;
mod run;
mod scenario;
mod shim;
mod traffic;
mod world;

use std::path::Path;

pub use commands::{RunArgs, list, run_planted, run_scenarios};

/// Checks and reports the runs in a folder again. Returns whether all of them passed.
///
/// # Errors
/// When a history cannot be read or a report cannot be written.
pub fn report(folder: &Path) -> anyhow::Result<bool> {
    Ok(report::report_all(folder)? == check::Verdict::Kept)
}

/// The name of each invariant, and the guarantee that it defends.
pub fn invariants() -> impl Iterator<Item = (&'static str, &'static str)> {
    check::INVARIANTS.iter().map(|invariant| (invariant.name, invariant.promise))
}
