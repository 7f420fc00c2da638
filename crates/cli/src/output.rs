//! All printing: results to stdout and errors to stderr, with helpers for tables, JSON and durations.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::OnceLock;

use anyhow::anyhow;
use leasehold_limit::RetryAfter;
use serde::Serialize;

use crate::failure::Failure;

#[cfg(test)]
mod tests;

// `number` and `text` declare the columns of a `table`, and `count` adds thousands separators.
pub(crate) use leasehold_terminal::{COLUMNS, count, duration, number, table, text, visible};

/// How answers are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    // Plain comments: as documentation they would spread over six lines of every command's help.
    // For people.
    Table,
    // For programs.
    Json,
    // A drawing; only `simulate` makes one.
    #[value(hide = true)]
    Svg,
}

/// The first error in writing to stdout, which [`finish`] reports.
static WRITE_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Prints one line.
pub(crate) fn line(text: impl Display) {
    record_write_error(writeln!(io::stdout().lock(), "{text}"));
}

/// Prints text as it is.
pub(crate) fn raw(text: &str) {
    bytes(text.as_bytes());
}

/// Writes binary data to stdout.
pub(crate) fn bytes(bytes: &[u8]) {
    record_write_error(io::stdout().lock().write_all(bytes));
}

fn record_write_error(written: io::Result<()>) {
    if let Err(error) = written {
        let _earlier = WRITE_ERROR.set(error);
    }
}

/// Writes what is still buffered.
///
/// # Errors
/// Some of the answers could not be written. A reader that went away (`| head`) is no error.
pub(crate) fn finish() -> Result<(), Failure> {
    record_write_error(io::stdout().lock().flush());
    match WRITE_ERROR.get() {
        Some(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::error(anyhow!("writing to standard output: {error}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether a write to stdout has failed, usually because the pipe was closed.
pub(crate) fn stdout_is_broken() -> bool {
    WRITE_ERROR.get().is_some()
}

/// Prints one line to stderr.
pub(crate) fn note(text: impl Display) {
    let _ignored = writeln!(io::stderr().lock(), "{text}");
}

/// Prints `value` as indented JSON.
pub(crate) fn json(value: &impl Serialize) {
    raw(&json_text(value));
}

/// `value` as indented JSON, with a trailing newline.
pub(crate) fn json_text(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("plain structs with string keys always serialize") + "\n"
}

/// `text` in lines of at most [`COLUMNS`], after `first` on the first and as many blanks on the others. A word that is longer
/// than a line stays whole.
pub(crate) fn wrapped(first: &str, text: &str) -> String {
    let indent = first.chars().count();
    let (mut lines, mut column) = (first.to_owned(), indent);
    for word in visible(text).split_whitespace() {
        let width = word.chars().count();
        if column > indent && column + 1 + width > COLUMNS {
            lines.push_str(&format!("\n{:indent$}", ""));
            column = indent;
        } else if column > indent {
            lines.push(' ');
            column += 1;
        }
        lines.push_str(word);
        column += width;
    }
    lines.push('\n');
    lines
}

/// Prints a usage error or the requested help.
pub(crate) fn usage(error: &clap::Error) -> ExitCode {
    let printed = error.print();
    if error.use_stderr() {
        return ExitCode::from(2);
    }
    record_write_error(printed);
    finish().map_or_else(|unwritten| failure(&unwritten), |()| ExitCode::SUCCESS)
}

/// Prints why a command failed, its causes and the next step; returns its exit code.
pub(crate) fn failure(failure: &Failure) -> ExitCode {
    let bold =
        io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    note(describe(failure, bold));
    ExitCode::from(failure.code)
}

/// Why a command failed, its causes and the next step, as lines.
pub(crate) fn describe(failure: &Failure, bold: bool) -> String {
    let label = if bold { "\x1b[1;31merror:\x1b[0m" } else { "error:" };
    let mut text = format!("{label} {}", visible(&failure.error.to_string()));
    let mut message = failure.error.to_string();
    for cause in failure.error.chain().skip(1) {
        let cause = cause.to_string();
        if !message.contains(&cause) {
            text.push_str(&format!("\n  caused by: {}", visible(&cause)));
            message = cause;
        }
    }
    if let Some(step) = &failure.next_step {
        text.push_str(&format!("\n  next: {step}"));
    }
    text
}

/// Formats a duration in whole seconds, for displays where fractions would flicker.
pub(crate) fn seconds(nanos: u64) -> String {
    const SECOND: u64 = 1_000_000_000;
    duration(nanos / SECOND * SECOND)
}

/// An error and its distinct causes on one line.
pub(crate) fn in_one_line(error: &anyhow::Error) -> String {
    let mut message = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !message.contains(&cause) {
            message.push_str(&format!(": {cause}"));
        }
    }
    visible(&message).replace('\n', " ")
}

pub(crate) fn retry_after(retry: Option<RetryAfter>) -> String {
    match retry {
        None => "-".to_owned(),
        Some(RetryAfter::In(wait)) => duration(wait.0),
        Some(RetryAfter::Never) => "never".to_owned(),
    }
}

/// A number of things: `1 mistake`, `4 mistakes`.
pub(crate) fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
