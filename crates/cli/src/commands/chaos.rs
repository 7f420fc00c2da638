//! `leasehold chaos`: injects faults into a local cluster and checks its guarantees.

use std::path::PathBuf;

use leasehold_chaos::RunArgs;

use crate::failure::{Failure, Outcome};
use crate::output;

/// Arguments of `leasehold chaos`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Built-in scenarios, TOML files, `short` or `all`.
    #[arg(value_name = "SCENARIO", required_unless_present_any = ["list", "history", "planted"])]
    scenarios: Vec<String>,
    /// List the built-in scenarios.
    #[arg(long)]
    list: bool,
    /// Check and report the runs in this folder again.
    #[arg(long, value_name = "DIR")]
    history: Option<PathBuf>,
    /// The seed of every random choice.
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
    /// How long faults are injected.
    #[arg(long)]
    minutes: Option<f64>,
    /// Keep each run's history and logs in this folder.
    #[arg(long, default_value = "target/chaos", value_name = "DIR")]
    out: PathBuf,
    /// Use loopback even where network namespaces are available.
    #[arg(long)]
    loopback: bool,
    /// Check that the scenarios catch the bugs of a `planted` build.
    #[arg(long, hide = true)]
    planted: bool,
}

/// Runs the command.
pub(super) fn run(args: Args) -> Result<Outcome, Failure> {
    let Args { scenarios, list, history, seed, minutes, out, loopback, planted } = args;
    if list {
        output::line(leasehold_chaos::list()?);
        return Ok(Outcome::Done);
    }
    if let Some(folder) = history {
        return Ok(if leasehold_chaos::report(&folder)? { Outcome::Done } else { Outcome::MistakesFound });
    }
    let run = if planted { leasehold_chaos::run_planted } else { leasehold_chaos::run_scenarios };
    Ok(Outcome::Exit(run(&RunArgs { scenarios, seed, minutes, out, loopback })?))
}
