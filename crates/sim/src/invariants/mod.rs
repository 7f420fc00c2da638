//! The invariants of every simulation, one per file, and the checker that feeds them. P1 to P10 are the labels of the
//! guarantees that they check, which the chaos harness shares.
//!
//! Invariant: checking never influences a simulation. It sees what no actor can: true time, every commit and every spent
//! token.

mod acked_survives;
mod all_or_none;
mod bounded_overshoot;
mod bounded_resources;
mod checker;
mod conservation;
mod epoch_monotonic;
mod equal_prefix_equal_hash;
mod heals;
mod lease_once;
mod no_false_denials;
mod one_granter;
mod rules_monotonic;
mod stops_first;

pub(crate) use checker::{Applied, Checker};

use crate::clocks::Time;

/// Each invariant, with the label of its guarantee.
pub const ALL: [(&str, &str); 13] = [
    ("conservation", "P2"),
    ("bounded_overshoot", "P1"),
    // A request id is applied once.
    ("lease_once", "P3"),
    // A holder stops spending a lease before its owner expires it.
    ("stops_first", "P6"),
    ("epoch_monotonic", "P5"),
    // Only one replica of a shard grants tokens at a time.
    ("one_granter", "P2"),
    // Replicas that applied the same entries have the same state.
    ("equal_prefix_equal_hash", "P4"),
    ("acked_survives", "P4"),
    ("all_or_none", "P7"),
    ("rules_monotonic", "P1"),
    ("bounded_resources", "P9"),
    // The cluster recovers once the faults end.
    ("heals", "P5"),
    ("no_false_denials", "P10"),
];

/// The most findings kept per simulation.
const FINDINGS_MAX: usize = 20;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The invariant's name.
    pub invariant: &'static str,
    /// The true time of the violation.
    pub at: Time,
    /// A description of the violation.
    pub what: String,
}

/// The violations of one simulation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings(Vec<Finding>);

impl Findings {
    pub(crate) fn add(&mut self, invariant: &'static str, at: Time, what: impl FnOnce() -> String) {
        if self.0.len() < FINDINGS_MAX {
            self.0.push(Finding { invariant, at, what: what() });
        }
    }

    #[must_use]
    pub(crate) fn all(&self) -> &[Finding] {
        &self.0
    }
}
