//! Repeats a command every second. `--watch` redraws on a terminal and appends elsewhere, and `--exit-when-healthy` stops
//! at the first healthy result.

use std::io::{self, IsTerminal};
use std::thread;
use std::time::Duration;

use anyhow::anyhow;

use crate::failure::{Failure, Outcome};
use crate::output;
use crate::remote::parse_duration;
use leasehold_loadgen::clock::now;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Ordinary errors are retried, and usage errors are not.
const RETRIED_EXIT_CODE: u8 = 1;
const UNHEALTHY_EXIT_CODE: u8 = 10;
/// Moves to the upper left and clears the rest.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// The flags that repeat a command.
#[derive(Debug, clap::Args)]
pub(crate) struct RepeatFlags {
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

/// The result of one poll: its output, and a one-line reason if it is unhealthy.
pub(super) struct Rendered {
    pub(super) text: String,
    pub(super) healthy: bool,
    pub(super) why: String,
}

/// Prints the result of `poll`. With `repeat`, continues until the process is interrupted or stdout is closed.
///
/// While repeating, connection errors are printed and retried.
pub(super) fn print_or_watch(
    repeat: bool,
    poll: impl Fn() -> Result<String, Failure>,
) -> Result<Outcome, Failure> {
    let watch = RepeatFlags { watch: repeat, exit_when_healthy: false, within: None };
    watch.run(|| poll().map(|text| Rendered { text, healthy: true, why: String::new() }))
}

impl RepeatFlags {
    /// Prints the result of `poll` once or repeatedly, according to the flags.
    pub(super) fn run(&self, poll: impl Fn() -> Result<Rendered, Failure>) -> Result<Outcome, Failure> {
        if !self.watch && !self.exit_when_healthy {
            let rendered = poll()?;
            output::raw(&rendered.text);
            return Ok(outcome(&rendered));
        }
        let clear = if io::stdout().is_terminal() { CLEAR } else { "" };
        let began = now();
        let mut last_printed = String::new();
        loop {
            let result = poll();
            let healthy = result.as_ref().is_ok_and(|rendered| rendered.healthy);
            let ends = self.exit_when_healthy && healthy;
            let timed_out = self.within.is_some_and(|within| began.elapsed() >= within);
            match &result {
                Ok(rendered) if self.watch || ends || timed_out => {
                    output::raw(&format!("{}{}", if self.watch { clear } else { "" }, rendered.text))
                }
                Ok(_) => {}
                Err(failure) if failure.code != RETRIED_EXIT_CODE => {
                    return result.map(|_| Outcome::Unhealthy);
                }
                Err(failure) if self.watch => {
                    output::raw(&format!("{clear}{}\n", output::describe(failure, false)));
                }
                Err(_) => {}
            }
            if ends || output::stdout_is_broken() {
                return Ok(Outcome::Done);
            }
            if !self.watch && !timed_out {
                last_printed = print_if_changed(last_printed, wait_reason(&result));
            }
            if timed_out {
                return match result {
                    Ok(_) => Ok(Outcome::Unhealthy),
                    Err(failure) => {
                        Err(Failure::error(anyhow!("gave up: {}", output::in_one_line(&failure.error)))
                            .with_next_step(
                                failure.next_step.unwrap_or_else(|| "see whether it runs".to_owned()),
                            )
                            .with_code(UNHEALTHY_EXIT_CODE))
                    }
                };
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

fn wait_reason(result: &Result<Rendered, Failure>) -> String {
    match result {
        Ok(rendered) => rendered.why.clone(),
        Err(failure) => output::in_one_line(&failure.error),
    }
}

/// Prints `why` to stderr unless it was the last message, and returns it.
fn print_if_changed(last_printed: String, why: String) -> String {
    if why != last_printed {
        output::note(format!("waiting: {why}"));
    }
    why
}

fn outcome(rendered: &Rendered) -> Outcome {
    if rendered.healthy { Outcome::Done } else { Outcome::Unhealthy }
}
