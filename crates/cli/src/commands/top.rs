//! `leasehold top`: a live view of a node and its cluster, full screen on a terminal and as lines elsewhere.
//!
//! Invariant: the terminal is restored however the command ends. The display depends only on the [`Model`].

mod model;
mod poll;
#[cfg(test)]
mod tests;
mod view;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, anyhow};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use crate::remote::{AdminServer, parse_duration};
use model::{Model, Update};

/// The longest delay before a key press takes effect.
const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `leasehold top`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Quit with q or Ctrl-C. Decisions include those of all nodes and their sidecars. Without a terminal, or \
                  with --plain, each refresh prints lines; with --output json, one object."
)]
pub(crate) struct Args {
    /// The refresh interval.
    #[arg(long, default_value = "1s", value_parser = parse_every, value_name = "TIME")]
    every: Duration,
    /// Exit after N refreshes, with code 1 if all of them failed.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Show attribute values instead of hashes. Requires admin.show_key_values.
    #[arg(long)]
    show_values: bool,
    /// Print lines even on a terminal.
    #[arg(long)]
    plain: bool,
    /// Add the decisions of a server that is not counted yet, by its admin address. Repeatable.
    #[arg(long, value_name = "URL")]
    also: Vec<String>,
    #[command(flatten)]
    server: AdminServer,
}

/// Enforces a minimum interval, because each refresh costs the node work.
fn parse_every(text: &str) -> Result<Duration, String> {
    let every = parse_duration(text)?;
    if every < Duration::from_millis(200) { Err("use at least 200ms".to_owned()) } else { Ok(every) }
}

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let servers =
        std::iter::once(args.server.clone()).chain(args.also.iter().map(|url| args.server.with_address(url)));
    let servers: Vec<_> = servers.collect();
    // Connect before taking over the screen, so that an unreachable server gives the usual error.
    poll::check_reachable(&servers[0])?;
    let updates = poll::start(servers, poll::Options { every: args.every, show_values: args.show_values });
    let mut model = Model::new(args.server.address(), args.show_values);
    if format == Format::Json || args.plain || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        lines(&updates, &mut model, args.count, format);
        return outcome(&model, args.count);
    }
    let mut terminal = ratatui::try_init()
        .context("cannot use the terminal")
        .map_err(|error| Failure::error(error).with_next_step("use --plain"))?;
    let ended = screen(&mut terminal, &updates, &mut model, args.count);
    ratatui::restore();
    ended.context("drawing on the terminal").map_err(Failure::error)?;
    outcome(&model, args.count)
}

/// With `--count`, it is an error if no refresh had rates to show. Without, the user has ended the command.
fn outcome(model: &Model, count: Option<u64>) -> Result<Outcome, Failure> {
    match &model.poll_error {
        Some(why) if count.is_some() && model.rates.is_none() => Err(Failure::error(anyhow!("{why}"))),
        Some(_) | None => Ok(Outcome::Done),
    }
}

/// Prints each sample until stdout is closed.
fn lines(updates: &Receiver<Update>, model: &mut Model, count: Option<u64>, format: Format) {
    let mut refreshes = 0;
    while let Ok(update) = updates.recv() {
        if matches!(update, Update::Stop) {
            return;
        }
        model.apply(update);
        // Rates need two samples.
        if model.awaits_second_sample() {
            continue;
        }
        match format {
            Format::Json => output::line(view::json(model)),
            Format::Table | Format::Svg => output::raw(&view::plain(model)),
        }
        refreshes += 1;
        if output::stdout_is_broken() || count.is_some_and(|count| refreshes >= count) {
            return;
        }
    }
}

/// Draws each sample until the user quits.
fn screen(
    terminal: &mut DefaultTerminal,
    updates: &Receiver<Update>,
    model: &mut Model,
    count: Option<u64>,
) -> io::Result<()> {
    let colours = view::Colours::of_environment();
    let mut refreshes = 0;
    loop {
        match updates.recv_timeout(INPUT_POLL_INTERVAL) {
            Ok(Update::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Ok(update) => {
                model.apply(update);
                refreshes += 1;
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
        terminal.draw(|frame| view::draw(frame, model, colours))?;
        if count.is_some_and(|count| refreshes > count) {
            return Ok(());
        }
        while event::poll(Duration::ZERO)? {
            if let Event::Key(key) = event::read()?
                && is_quit_key(key)
            {
                return Ok(());
            }
        }
    }
}

/// In raw mode, Ctrl-C arrives as an ordinary key.
fn is_quit_key(key: KeyEvent) -> bool {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    matches!(key.code, KeyCode::Char('q' | 'Q') | KeyCode::Esc)
        || (control && matches!(key.code, KeyCode::Char('c' | 'd')))
}
