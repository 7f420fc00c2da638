//! One list of events under several limits, side by side, and its totals.

use leasehold_limit::Limit;
use serde::Serialize;

use super::answer::AnsweredEvent;
use super::events::Event;
use super::replay;

/// One limit's answers to all events.
pub(crate) struct Replay {
    pub(crate) title: String,
    /// One per event.
    pub(crate) steps: Vec<AnsweredEvent>,
    pub(crate) totals: Totals,
}

/// The totals of a replay, without peeks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Totals {
    /// The algorithm's name in policy files.
    pub(crate) algorithm: String,
    /// Requests admitted.
    pub(crate) allowed: u64,
    /// Requests refused.
    pub(crate) denied: u64,
    /// Tokens admitted.
    pub(crate) allowed_units: u64,
    /// Tokens denied.
    pub(crate) denied_units: u64,
    /// The longest delay that a shaper imposed.
    pub(crate) wait_ns_max: u64,
}

impl Replay {
    /// Replays `events` under `limit`.
    pub(crate) fn new(limit: &Limit, events: &[Event]) -> Self {
        let steps = replay(limit, events);
        let totals = count(limit.algorithm().name(), &steps);
        Self { title: totals.algorithm.replace('_', " "), steps, totals }
    }
}

fn count(algorithm: &str, steps: &[AnsweredEvent]) -> Totals {
    let mut totals = Totals { algorithm: algorithm.to_owned(), ..Totals::default() };
    for step in steps {
        if let Some(units) = step.answer.allowed_tokens() {
            totals.allowed += 1;
            totals.allowed_units = totals.allowed_units.saturating_add(units);
        }
        if let Some(units) = step.answer.denied_tokens() {
            totals.denied += 1;
            totals.denied_units = totals.denied_units.saturating_add(units);
        }
        let wait = step.answer.decision().and_then(|decision| decision.wait).map_or(0, |wait| wait.0);
        totals.wait_ns_max = totals.wait_ns_max.max(wait);
    }
    totals
}
