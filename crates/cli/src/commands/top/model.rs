//! What is known after some looks: the last one, and how fast what it counts grows.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use leasehold_wire::proto::leasehold::v1 as pb;

use crate::commands::cluster::health::{Overview, Reason, Told, judge};
use crate::commands::events::Event;

/// Looks whose rates are kept, for the curve.
const HISTORY: usize = 200;

/// What was seen at one moment.
#[derive(Clone, Debug)]
pub(super) struct Look {
    pub(super) taken: Instant,
    pub(super) told: Told,
    /// By node. `None`: it didn't answer.
    pub(super) decided: Vec<(String, Option<Overview>)>,
    /// Or why they are not told.
    pub(super) keys: Result<pb::TopKeysResponse, String>,
    pub(super) leases: Option<pb::LeaseTotals>,
    /// Oldest first.
    pub(super) events: Vec<Event>,
}

/// What the asking thread tells.
pub(super) enum Update {
    Look(Box<Look>),
    /// Nobody answered, and why.
    Failed(String),
    /// The process is to end.
    Stop,
}

/// Requests a second.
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

    const fn and(self, other: Self) -> Self {
        Self {
            allowed: self.allowed.saturating_add(other.allowed),
            over_limit: self.over_limit.saturating_add(other.over_limit),
            unavailable: self.unavailable.saturating_add(other.unavailable),
        }
    }
}

/// What is shown.
pub(super) struct Model {
    /// Where was asked.
    pub(super) server: String,
    pub(super) show_values: bool,
    pub(super) last: Option<Look>,
    pub(super) reasons: Vec<Reason>,
    /// All nodes that were asked together. `None` before the second look.
    pub(super) rates: Option<Rates>,
    /// By node.
    pub(super) by_node: Vec<(String, Option<Rates>)>,
    /// Decisions a second, oldest first.
    pub(super) history: VecDeque<u64>,
    /// Why the last look failed, if it did.
    pub(super) failed: Option<String>,
}

impl Model {
    pub(super) fn new(server: &str, show_values: bool) -> Self {
        Self {
            server: server.to_owned(),
            show_values,
            last: None,
            reasons: Vec::new(),
            rates: None,
            by_node: Vec::new(),
            history: VecDeque::new(),
            failed: None,
        }
    }

    /// Whether nothing can be said of rates yet.
    pub(super) fn is_first(&self) -> bool {
        self.rates.is_none() && self.failed.is_none()
    }

    /// Takes what was told.
    pub(super) fn take(&mut self, update: Update) {
        match update {
            Update::Look(look) => self.look(*look),
            Update::Failed(why) => self.failed = Some(why),
            Update::Stop => {}
        }
    }

    fn look(&mut self, look: Look) {
        self.failed = None;
        self.reasons = judge(&look.told);
        if let Some(before) = &self.last {
            let took = look.taken.saturating_duration_since(before.taken);
            let rate = |(node, now): &(String, Option<Overview>)| {
                let then = before
                    .decided
                    .iter()
                    .find(|(named, _)| named == node)
                    .and_then(|(_, then)| then.as_ref());
                (node.clone(), now.as_ref().zip(then).map(|(now, then)| rates(then, now, took)))
            };
            self.by_node = look.decided.iter().map(rate).collect();
            let total =
                self.by_node.iter().filter_map(|(_, rates)| *rates).fold(Rates::default(), Rates::and);
            self.rates = Some(total);
            if self.history.len() == HISTORY {
                self.history.pop_front();
            }
            self.history.push_back(total.total());
        }
        self.last = Some(look);
    }
}

/// How fast totals grew. A process that started anew counts from nothing: then what it has counted since is all.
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
