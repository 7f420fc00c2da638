//! The `leasehold` command. Parses the command line, runs one command, turns its outcome into an exit code.
//!
//! Exit codes: 0 ok, 1 error, 2 usage or bad configuration, 3 denied, 10 unhealthy. Answers go to stdout, everything else to stderr.
//!
//! `--release` does not optimise this crate. Code that runs for each request or log line belongs in another.

mod certificates;
mod commands;
mod failure;
mod metrics;
mod output;
mod remote;
mod simulate;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;

/// Runs the command that the process was started with.
#[must_use]
pub fn run() -> ExitCode {
    #[cfg(feature = "planted")]
    if let Err(unknown) = plant() {
        eprintln!("error: LEASEHOLD_PLANT: {unknown}");
        return ExitCode::from(2);
    }
    let cli = match commands::Cli::try_parse_from(arguments()) {
        Ok(cli) => cli,
        Err(usage) => return output::usage(&usage),
    };
    let result = commands::run(cli);
    leasehold_service::logging::flush();
    match result {
        Ok(outcome) => {
            output::finish().map_or_else(|unwritten| output::failure(&unwritten), |()| outcome.into())
        }
        Err(failure) => output::failure(&failure),
    }
}

/// Under the name `ratelimit`, which manifests for envoyproxy/ratelimit run, the binary is `leasehold ratelimit`.
fn arguments() -> Vec<OsString> {
    let mut arguments: Vec<_> = std::env::args_os().collect();
    if arguments.first().is_some_and(|program| Path::new(program).ends_with("ratelimit")) {
        arguments.splice(..1, ["leasehold".into(), "ratelimit".into()]);
    }
    arguments
}

/// Enables the deliberate bug that `LEASEHOLD_PLANT` names, to test the chaos harness.
#[cfg(feature = "planted")]
fn plant() -> Result<(), leasehold_model::planted::UnknownBug> {
    if let Ok(name) = std::env::var("LEASEHOLD_PLANT") {
        leasehold_model::planted::plant_named(&name)?;
    }
    Ok(())
}
