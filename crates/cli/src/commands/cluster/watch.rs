//! `--watch`: the same again every second, over itself on a terminal and one below the other elsewhere.
//! `--exit-when-healthy`: again until all is well.

use std::io::{self, IsTerminal};
use std::thread;
use std::time::Duration;

use anyhow::anyhow;

use crate::failure::{Failure, Outcome};
use crate::output;
use crate::remote::parse_duration;
use leasehold_loadgen::clock::now;

const EVERY: Duration = Duration::from_secs(1);

/// Moves to the upper left and clears the rest.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// How often to look, and until when.
#[derive(Debug, clap::Args)]
pub(crate) struct Watch {
    /// Refresh every second until Ctrl-C.
    #[arg(long)]
    watch: bool,
    /// Wait until healthy, then exit 0.
    #[arg(long)]
    exit_when_healthy: bool,
    /// With --exit-when-healthy: give up after this time.
    #[arg(long, requires = "exit_when_healthy", value_parser = parse_duration, value_name = "TIME")]
    within: Option<Duration>,
}

/// What was seen: as it is printed, whether all is well, and in one line why not.
pub(super) struct Seen {
    pub(super) text: String,
    pub(super) healthy: bool,
    pub(super) why: String,
}

/// Prints what `look` sees, once or until the process is told to stop or nobody reads any more.
///
/// While watching, a server that doesn't answer is shown and asked again.
pub(super) fn watched(again: bool, look: impl Fn() -> Result<String, Failure>) -> Result<Outcome, Failure> {
    let watch = Watch { watch: again, exit_when_healthy: false, within: None };
    watch.run(|| look().map(|text| Seen { text, healthy: true, why: String::new() }))
}

impl Watch {
    /// Prints what `look` sees, as often as was asked for.
    pub(super) fn run(&self, look: impl Fn() -> Result<Seen, Failure>) -> Result<Outcome, Failure> {
        if !self.watch && !self.exit_when_healthy {
            let seen = look()?;
            output::raw(&seen.text);
            return Ok(outcome(&seen));
        }
        let clear = if io::stdout().is_terminal() { CLEAR } else { "" };
        let began = now();
        let mut told = String::new();
        loop {
            let looked = look();
            let healthy = looked.as_ref().is_ok_and(|seen| seen.healthy);
            let ends = self.exit_when_healthy && healthy;
            let given_up = self.within.is_some_and(|within| began.elapsed() >= within);
            match &looked {
                Ok(seen) if self.watch || ends || given_up => {
                    output::raw(&format!("{}{}", if self.watch { clear } else { "" }, seen.text))
                }
                Ok(_) => {}
                Err(failure) if failure.code != 1 => return looked.map(|_| Outcome::Unhealthy),
                Err(failure) if self.watch => {
                    output::raw(&format!("{clear}{}\n", output::describe(failure, false)));
                }
                Err(_) => {}
            }
            if ends || output::is_broken() {
                return Ok(Outcome::Done);
            }
            if !self.watch && !given_up {
                told = tell_once(told, waits_for(&looked));
            }
            if given_up {
                return match looked {
                    Ok(_) => Ok(Outcome::Unhealthy),
                    Err(failure) => {
                        Err(Failure::error(anyhow!("gave up: {}", output::in_one_line(&failure.error)))
                            .next(failure.next_step.unwrap_or_else(|| "see whether it runs".to_owned()))
                            .with_code(10))
                    }
                };
            }
            thread::sleep(EVERY);
        }
    }
}

/// Why it isn't over yet.
fn waits_for(looked: &Result<Seen, Failure>) -> String {
    match looked {
        Ok(seen) => seen.why.clone(),
        Err(failure) => output::in_one_line(&failure.error),
    }
}

/// Says it beside the output, unless it is what was said last.
fn tell_once(told: String, why: String) -> String {
    if why != told {
        output::note(format!("waiting: {why}"));
    }
    why
}

fn outcome(seen: &Seen) -> Outcome {
    if seen.healthy { Outcome::Done } else { Outcome::Unhealthy }
}
