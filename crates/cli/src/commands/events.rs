//! `leasehold events`: prints a node's recent events, and optionally follows new ones.

use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use crate::remote::{AdminServer, Remote, block_on};

/// Responsive for the user, and cheap for the server.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `leasehold events`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Each node records its own events. Choose the node with --admin.")]
pub(crate) struct Args {
    /// Keep printing new events until Ctrl-C.
    #[arg(short, long)]
    follow: bool,
    /// How many recent events to print, at most 1000.
    #[arg(short = 'n', long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(0..=1000), value_name = "N")]
    limit: u32,
    #[command(flatten)]
    server: AdminServer,
}

/// An event of `GET /v1/events`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Event {
    pub(super) seq: u64,
    pub(super) at_unix_ms: u64,
    pub(super) kind: String,
    /// `info` or `warn`.
    pub(super) severity: String,
    #[serde(default)]
    pub(super) node: Option<String>,
    #[serde(default)]
    pub(super) shard: Option<u32>,
    #[serde(default)]
    pub(super) took_ms: Option<u64>,
    pub(super) text: String,
}

/// A page of events, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Feed {
    pub(super) events: Vec<Event>,
    /// The sequence numbers of the oldest and newest retained events.
    pub(super) oldest: u64,
    pub(super) newest: u64,
}

/// The server's maximum page size.
const PAGE_MAX: u32 = 1_000;

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let feed = block_on(async { latest(&args.server.connect().await?, args.limit).await })?;
    match format {
        Format::Json if args.follow => feed.events.iter().for_each(line_json),
        Format::Json => output::json(&feed),
        Format::Table | Format::Svg => feed.events.iter().for_each(|event| output::raw(&to_text(event))),
    }
    if !args.follow {
        if feed.events.is_empty() && format == Format::Table {
            output::note("the node has no recent events");
        }
        return Ok(Outcome::Done);
    }
    follow(&args.server, feed.newest, format);
    Ok(Outcome::Done)
}

/// The newest `limit` events.
pub(super) async fn latest(remote: &Remote, limit: u32) -> Result<Feed, Failure> {
    // The API pages oldest first, so read all retained events.
    let mut feed = after(remote, 0).await?;
    while feed.events.last().is_some_and(|last| last.seq < feed.newest) {
        let last = feed.events.last().map_or(0, |event| event.seq);
        let more = after(remote, last).await?;
        if more.events.is_empty() {
            break;
        }
        feed.newest = more.newest;
        feed.events.extend(more.events);
    }
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    feed.events.drain(..feed.events.len().saturating_sub(limit));
    Ok(feed)
}

/// One page of the events after `seq`.
pub(super) async fn after(remote: &Remote, seq: u64) -> Result<Feed, Failure> {
    let json = remote.get_json(&format!("/v1/events?after={seq}&limit={PAGE_MAX}")).await?;
    serde_json::from_value(json).map_err(|error| {
        Failure::error(error).with_next_step("the server's events are of another version than this program")
    })
}

/// Prints new events until stdout is closed. Connection errors are retried.
fn follow(server: &AdminServer, mut last_seq: u64, format: Format) {
    let mut disconnected = false;
    while !output::stdout_is_broken() {
        thread::sleep(POLL_INTERVAL);
        let result = block_on(async { after(&server.connect().await?, last_seq).await });
        match result {
            Ok(feed) => {
                if disconnected {
                    output::note("it answers again");
                }
                disconnected = false;
                if feed.oldest > last_seq.saturating_add(1) && last_seq > 0 {
                    output::note("some events were missed: the node no longer retains them");
                }
                for event in &feed.events {
                    match format {
                        Format::Json => line_json(event),
                        Format::Table | Format::Svg => output::raw(&to_text(event)),
                    }
                }
                // Lower sequence numbers mean that another node now has this address.
                last_seq = feed.events.last().map_or(last_seq.min(feed.newest), |last| last.seq);
            }
            Err(failure) if !disconnected => {
                disconnected = true;
                output::note(format!("{}; retrying", output::describe(&failure, false)));
            }
            Err(_) => {}
        }
    }
}

fn line_json(event: &Event) {
    output::line(serde_json::to_string(event).expect("plain structs with string keys always serialize"));
}

/// `2026-12-01 00:41:52  warn  node-3 is lost`, in UTC.
pub(super) fn to_text(event: &Event) -> String {
    let first = format!("{}  {:<4}  ", format_utc(event.at_unix_ms, "%Y-%m-%d %H:%M:%S"), event.severity);
    output::wrapped(&first, &event.text)
}

pub(super) fn format_utc(unix_ms: u64, format: &str) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    time.map_or_else(|| "?".to_owned(), |time| time.strftime(format).to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::commands) fn event(seq: u64, severity: &str, text: &str) -> Event {
        Event {
            seq,
            at_unix_ms: 1_796_083_215_007,
            kind: "leader_changed".to_owned(),
            severity: severity.to_owned(),
            node: Some("node-2".to_owned()),
            shard: Some(3),
            took_ms: Some(412),
            text: text.to_owned(),
        }
    }

    #[test]
    fn an_event_is_a_line_with_its_time_or_a_few_that_fit() {
        let text = to_text(&event(1, "warn", "node-3 is lost"));
        assert_eq!(text, "2026-12-01 00:00:15  warn  node-3 is lost\n");
        let text = to_text(&event(1, "info", &"word ".repeat(40)));
        assert!(text.lines().count() > 2 && text.lines().all(|line| line.chars().count() <= 80), "{text}");
        assert!(!to_text(&event(1, "info", "\x1b[2J")).contains('\x1b'));
    }

    #[test]
    fn a_feed_is_parsed_and_unknown_fields_are_ignored() {
        let feed: Feed = serde_json::from_str(
            r#"{"events": [{"seq": 7, "at_unix_ms": 1, "kind": "clock", "severity": "warn", "node": null, "shard": null,
                "took_ms": null, "text": "t", "new": 1}], "oldest": 1, "newest": 7}"#,
        )
        .unwrap();
        assert_eq!((feed.newest, feed.events[0].node.as_deref(), feed.events[0].seq), (7, None, 7));
    }
}
