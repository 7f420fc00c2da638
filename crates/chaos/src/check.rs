//! Checks a run's recorded events (its *history*) against the invariants. Each is a pure function from the
//! history to its violations.
//!
//! An operation took effect at an unknown time between its request and its response, and a violation must hold for every
//! such time. An operation with an unknown outcome is ignored unless the owners' reply caches resolve it.

mod acked_survives;
mod all_or_none;
mod bounded_overshoot;
mod bounded_resources;
pub(crate) mod charges;
mod conservation;
mod epoch_monotonic;
mod equal_prefix_equal_hash;
mod expectations;
mod heals;
mod isolation;
mod lease_once;
mod monotonic;
mod no_false_denials;
mod one_granter;
mod quota; // Counters that do not refill during a run.
pub(crate) mod reached;
pub(crate) mod region_changes;
mod rules_monotonic;
pub(crate) mod spans; // Periods with one version of a rule.
mod stops_first;
pub(crate) mod undershoot; // Refused tokens that an exact limiter would have admitted.
mod windows;

use std::fmt;
use std::time::Duration;

use crate::history::{BusyPeriods, History, Mode};
use crate::meter::{RuleStats, by_rule_without};

pub(crate) use bounded_overshoot::{PeakUsage, overshoot, peak_usage};
pub(crate) use heals::{EXITED, RECOVERY_TIMED_OUT, failovers, undecided_when_steady};
pub(crate) use no_false_denials::CumulativeCosts;
pub(crate) use windows::CLOCK_SKEW_NS_MAX;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// When it happened, if known.
    pub(crate) at: Option<u64>,
    pub(crate) what: String,
}

impl Finding {
    fn at(at: u64, what: impl Into<String>) -> Self {
        Self { at: Some(at), what: what.into() }
    }

    fn untimed(what: impl Into<String>) -> Self {
        Self { at: None, what: what.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            Some(at) => write!(f, "at {}: {}", seconds(at), self.what),
            None => write!(f, "{}", self.what),
        }
    }
}

/// Formats a time or a duration.
pub(crate) fn seconds(ns: u64) -> String {
    format!("{:.3} s", Duration::from_nanos(ns).as_secs_f64())
}

/// An invariant and its checker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Invariant {
    pub(crate) name: &'static str,
    /// The guarantee's id, such as `P1`. The simulator uses the same ids.
    pub(crate) guarantee: &'static str,
    /// The statement that the report prints.
    pub(crate) statement: &'static str,
    findings: fn(&History) -> Vec<Finding>,
}

/// In the order of the report.
pub(crate) const INVARIANTS: &[Invariant] = &[
    Invariant {
        name: "bounded_overshoot",
        guarantee: "P1",
        statement: "No interval admits more than the limit allows.",
        findings: bounded_overshoot::findings,
    },
    Invariant {
        name: "rules_monotonic",
        guarantee: "P1",
        statement: "No process returns to older rules.",
        findings: rules_monotonic::findings,
    },
    Invariant {
        name: "conservation",
        guarantee: "P2",
        statement: "Every leased token is spent, returned, expired or outstanding.",
        findings: conservation::findings,
    },
    Invariant {
        name: "one_granter",
        guarantee: "P2",
        statement: "An isolated leader stops granting tokens.",
        findings: one_granter::findings,
    },
    Invariant {
        name: "lease_once",
        guarantee: "P3",
        statement: "Retries with a request id are idempotent.",
        findings: lease_once::findings,
    },
    Invariant {
        name: "acked_survives",
        guarantee: "P4",
        statement: "Acknowledged log entries and rules survive.",
        findings: acked_survives::findings,
    },
    Invariant {
        name: "equal_prefix_equal_hash",
        guarantee: "P4",
        statement: "Replicas with the same log have the same state.",
        findings: equal_prefix_equal_hash::findings,
    },
    Invariant {
        name: "epoch_monotonic",
        guarantee: "P5",
        statement: "The version of the shard map only grows.",
        findings: epoch_monotonic::findings,
    },
    Invariant {
        name: "heals",
        guarantee: "P5",
        statement: "The cluster recovers in time, without an operator.",
        findings: heals::findings,
    },
    Invariant {
        name: "stops_first",
        guarantee: "P6",
        statement: "A sidecar never spends an expired lease.",
        findings: stops_first::findings,
    },
    Invariant {
        name: "all_or_none",
        guarantee: "P7",
        statement: "A request is charged to all of its limits or to none.",
        findings: all_or_none::findings,
    },
    Invariant {
        name: "bounded_resources",
        guarantee: "P9",
        statement: "Memory and file descriptors stay bounded.",
        findings: bounded_resources::findings,
    },
    Invariant {
        name: "no_false_denials",
        guarantee: "P10",
        statement: "A healthy cluster never reports a counter as used up that cannot be.",
        findings: no_false_denials::findings,
    },
];

/// The results of all checks.
#[derive(Clone, Debug)]
pub(crate) struct CheckResults {
    /// In the order of [`INVARIANTS`].
    pub(crate) findings: Vec<(Invariant, Vec<Finding>)>,
    /// The scenario's expectations that were not met.
    pub(crate) unmet: Vec<String>,
    /// Required states and faults that never occurred.
    pub(crate) missed: Vec<String>,
}

impl CheckResults {
    /// Checks a history, and the per-rule statistics derived from it.
    pub(crate) fn of(history: &History, rules: &[RuleStats]) -> Self {
        let applies = |invariant: &&Invariant| match history.run.mode {
            Mode::ScenarioLoads => true,
            // These two need request ids, and counters that are read back.
            Mode::UserRules => !matches!(invariant.name, "lease_once" | "all_or_none"),
            // The others need to see the processes, the faults and all traffic.
            Mode::MeasureOnly => invariant.name == "bounded_overshoot",
        };
        let findings = INVARIANTS.iter().filter(applies).map(|one| (*one, (one.findings)(history)));
        let (unmet, missed) =
            (expectations::unmet(history, rules, &BusyPeriods::NONE), reached::missed(history));
        Self { findings: findings.collect(), unmet, missed }
    }

    /// Whether nothing is violated outside the periods in which the test machine was too overloaded to meet deadlines.
    /// Those never excuse a safety violation.
    pub(crate) fn is_explained_by_busy_machine(&self, history: &History) -> bool {
        let busy = &history.busy;
        let explained = |(invariant, findings): &(Invariant, Vec<Finding>)| {
            findings.is_empty()
                || (invariant.name == "heals" && heals::findings_without(history, busy).is_empty())
        };
        self.findings.iter().all(explained)
            && expectations::unmet(history, &by_rule_without(history, busy), busy).is_empty()
    }
}

/// Asserts that there are `count` findings, and that each mentions `what`.
#[cfg(test)]
#[track_caller]
fn assert_findings(findings: &[Finding], count: usize, what: &str) {
    assert_eq!(findings.len(), count, "{findings:#?}");
    for finding in findings {
        assert!(finding.to_string().contains(what), "{finding} doesn't mention {what:?}");
    }
}
