//! The state of `top`: the latest sample, and the rates computed from consecutive samples.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use leasehold_wire::proto::leasehold::v1 as pb;

use crate::commands::cluster::health::{Overview, Problem, ServerReport, find_problems};
use crate::commands::events::Event;

/// The number of rates kept for the sparkline.
const HISTORY: usize = 200;

/// The result of one poll.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) taken_at: Instant,
    pub(super) report: ServerReport,
    /// `None` for a node that did not respond.
    pub(super) decisions_by_node: Vec<(String, Option<Overview>)>,
    /// The hot keys, or the server's error.
    pub(super) keys: Result<pb::TopKeysResponse, String>,
    pub(super) leases: Option<pb::LeaseTotals>,
    /// Oldest first.
    pub(super) events: Vec<Event>,
}

/// A message from the polling thread.
pub(super) enum Update {
    Sample(Box<Sample>),
    /// The poll failed with this error.
    Failed(String),
    /// The process received SIGTERM.
    Stop,
}

/// Requests per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rates {
    pub(super) allowed: u64,
    pub(super) over_limit: u64,
    pub(super) unavailable: u64,
}

impl Rates {
    pub(super) const fn total(self) -> u64 {
        self.allowed.saturating_add(self.over_limit).saturating_add(self.unavailable)
    }

    const fn plus(self, other: Self) -> Self {
        Self {
            allowed: self.allowed.saturating_add(other.allowed),
            over_limit: self.over_limit.saturating_add(other.over_limit),
            unavailable: self.unavailable.saturating_add(other.unavailable),
        }
    }
}

/// What is shown.
pub(super) struct Model {
    /// The admin address.
    pub(super) server: String,
    pub(super) show_values: bool,
    pub(super) last_sample: Option<Sample>,
    pub(super) problems: Vec<Problem>,
    /// The sum over all nodes. `None` before the second sample.
    pub(super) rates: Option<Rates>,
    pub(super) by_node: Vec<(String, Option<Rates>)>,
    /// Decisions per second, oldest first.
    pub(super) rate_history: VecDeque<u64>,
    /// The error of the last poll, if it failed.
    pub(super) poll_error: Option<String>,
}

impl Model {
    pub(super) fn new(server: &str, show_values: bool) -> Self {
        Self {
            server: server.to_owned(),
            show_values,
            last_sample: None,
            problems: Vec::new(),
            rates: None,
            by_node: Vec::new(),
            rate_history: VecDeque::new(),
            poll_error: None,
        }
    }

    pub(super) fn awaits_second_sample(&self) -> bool {
        self.rates.is_none() && self.poll_error.is_none()
    }

    pub(super) fn apply(&mut self, update: Update) {
        match update {
            Update::Sample(sample) => self.sample(*sample),
            Update::Failed(why) => self.poll_error = Some(why),
            Update::Stop => {}
        }
    }

    fn sample(&mut self, sample: Sample) {
        self.poll_error = None;
        self.problems = find_problems(&sample.report);
        if let Some(before) = &self.last_sample {
            let took = sample.taken_at.saturating_duration_since(before.taken_at);
            let rate = |(node, now): &(String, Option<Overview>)| {
                let then = before
                    .decisions_by_node
                    .iter()
                    .find(|(named, _)| named == node)
                    .and_then(|(_, then)| then.as_ref());
                (node.clone(), now.as_ref().zip(then).map(|(now, then)| rates(then, now, took)))
            };
            self.by_node = sample.decisions_by_node.iter().map(rate).collect();
            let total =
                self.by_node.iter().filter_map(|(_, rates)| *rates).fold(Rates::default(), Rates::plus);
            self.rates = Some(total);
            if self.rate_history.len() == HISTORY {
                self.rate_history.pop_front();
            }
            self.rate_history.push_back(total.total());
        }
        self.last_sample = Some(sample);
    }
}

/// A total that decreased means a restart, so the new total is the growth.
fn rates(then: &Overview, now: &Overview, took: Duration) -> Rates {
    let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1);
    let rate = |then: u64, now: u64| {
        now.checked_sub(then).unwrap_or(now).saturating_mul(1_000).saturating_add(millis / 2) / millis
    };
    Rates {
        allowed: rate(then.allowed, now.allowed),
        over_limit: rate(then.over_limit, now.over_limit),
        unavailable: rate(then.unavailable, now.unavailable),
    }
}
