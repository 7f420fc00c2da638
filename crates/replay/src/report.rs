//! The result of a replay. Its fields are the JSON output, which docs/replay.md documents.
//!
//! Invariant: text from a log is rendered only through `printable`, so it cannot act on a terminal or forge a line.

mod svg;
mod text;

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use leasehold_terminal as terminal;

/// The result of a replay.
#[derive(Debug, Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub(super) input: Input,
    pub(super) results: Vec<RuleSetResult>,
    pub(super) difference: Option<Difference>,
}

/// Statistics of the input logs.
#[derive(Debug, Default, Serialize)]
pub struct Input {
    pub(super) requests: u64,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) unreadable: u64,
    pub(super) first_unreadable: Option<Unreadable>,
    /// Requests replayed later than their logged time.
    pub(super) out_of_order: u64,
    #[serde(skip)]
    pub(super) log_field_names: Vec<String>,
    /// About requests whose client IP was missing, or ambiguous in `X-Forwarded-For`.
    #[serde(skip)]
    pub(super) client_ip_warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Unreadable {
    pub(super) file: String,
    pub(super) line: u64,
    pub(super) reason: String,
}

#[derive(Debug, Serialize)]
pub(super) struct RuleSetResult {
    pub(super) file: String,
    pub(super) domain: String,
    pub(super) allowed: u64,
    pub(super) limited: u64,
    pub(super) unmatched: u64,
    pub(super) rules: Vec<RuleResult>,
    pub(super) keys: Vec<KeyResult>,
    /// `false`: too many keys were limited to track them all, so the counts by key are lower bounds.
    pub(super) keys_exact: bool,
    pub(super) interval_s: u64,
    pub(super) timeline: Vec<Interval>,
}

#[derive(Debug, Serialize)]
pub(super) struct RuleResult {
    pub(super) rule: String,
    pub(super) limit: String,
    pub(super) shadow: bool,
    pub(super) matched: u64,
    pub(super) limited: u64,
    /// Allowed requests that a shaper made wait.
    pub(super) delayed: u64,
    pub(super) keys_limited: u64,
    /// The times of its first and last refusal.
    pub(super) first: Option<String>,
    pub(super) last: Option<String>,
    /// Attributes that the rule uses and no request had.
    pub(super) missing_attributes: BTreeSet<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct KeyResult {
    pub(super) rule: String,
    pub(super) key: String,
    pub(super) limited: u64,
    /// The times of its first and last refusal.
    pub(super) first: String,
    pub(super) last: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Interval {
    pub(super) from: String,
    pub(super) allowed: u64,
    pub(super) limited: u64,
}

/// The requests that the second rule set decides differently from the first.
#[derive(Debug, Default, Serialize)]
pub(super) struct Difference {
    pub(super) newly_limited: u64,
    pub(super) newly_allowed: u64,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, printable(&self.reason))
    }
}

/// One line without control characters, and without the two noncharacters that XML forbids.
pub(super) fn printable(text: &str) -> String {
    terminal::visible(text).replace(['\n', '\t', '\u{fffe}', '\u{ffff}'], "\u{fffd}")
}

/// An RFC 3339 time to the second.
fn short_time(time: &str) -> String {
    format!("{time:.19}").replace('T', " ")
}
