//! Tests the harness: enables a known bug, and measures whether and when its scenario catches it.
//!
//! The binary under test must have been built with the feature `planted`.

use std::time::Duration;

use anyhow::Context as _;
use leasehold_model::planted::Bug;

use crate::report::Verdict;
use crate::run::Runner;
use crate::scenario::Scenario;

/// The scenario that catches each bug. The other bugs need many runs or exact timing, so only the simulator finds them.
const CAUGHT_BY: &[(Bug, &str)] = &[
    (Bug::RetryUnderNewId, "partitions"),
    (Bug::LeaderUsesWallClock, "clock-steps"),
    (Bug::AckBeforeSync, "kill-all"),
    // A replica that does not lead grants tokens from its own state.
    (Bug::FollowerGrants, "partitions"),
    (Bug::GossipPicksOwner, "partitions"),
    (Bug::EpochNotBumped, "replaced-node"),
    (Bug::RulesOutOfOrder, "late-rules"),
    (Bug::ReplyCacheNotInSnapshot, "kill-all"),
    // Part of the refill is lost. `quiet` has no faults.
    (Bug::RefillDropped, "quiet"),
    // A bucket's refill ignores outstanding leased tokens.
    (Bug::UncoupledRefill, "surges"),
    // An owner makes an expired lease's unreported tokens available again.
    (Bug::CreditAtExpiry, "lapsed-leases"),
];

/// The named bugs with their scenarios; all of them if none is named.
fn chosen(names: &[String]) -> anyhow::Result<Vec<(Bug, &'static str)>> {
    if names.is_empty() {
        return Ok(CAUGHT_BY.to_vec());
    }
    let scenario = |name: &String| {
        let bug: Bug = name.parse()?;
        let known = CAUGHT_BY.iter().find(|(known, _)| *known == bug).copied();
        known.with_context(|| format!("no scenario is made for {bug}: the simulator catches it"))
    };
    names.iter().map(scenario).collect()
}

/// A scenario's result with one bug planted.
#[derive(Clone, Debug)]
pub struct Trial {
    /// The planted bug.
    pub bug: Bug,
    /// The scenario that should catch the bug.
    pub scenario: &'static str,
    /// How long into the faults the run failed, and its first reason. `None` if the bug was not caught.
    pub caught: Option<(Duration, String)>,
}

impl Runner {
    /// Runs the scenario of each named bug, or of all.
    ///
    /// # Errors
    /// When a bug has no scenario, or that cannot be run.
    pub async fn catch(&self, bugs: &[String]) -> anyhow::Result<Vec<Trial>> {
        let mut trials = Vec::new();
        for (bug, scenario) in chosen(bugs)? {
            let mut runner = self.clone();
            (runner.planted, runner.out) = (Some(bug), self.out.as_ref().map(|out| out.join(bug.name())));
            let report = runner.run(&Scenario::named(scenario)?, None).await?;
            let reason = report.reasons.into_iter().next().filter(|_| report.verdict == Verdict::Failed);
            trials.push(Trial { bug, scenario, caught: reason.map(|reason| (report.failed_after, reason)) });
        }
        Ok(trials)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_scenario_exists() {
        for (bug, name) in CAUGHT_BY {
            assert!(Scenario::named(name).is_ok(), "{bug}: {name}");
        }
    }

    #[test]
    fn a_bug_without_a_scenario_is_refused() {
        assert_eq!(chosen(&[]).map(|chosen| chosen.len()).ok(), Some(CAUGHT_BY.len()));
        let refused = chosen(&["vote-not-synced".to_owned()]).expect_err("no scenario sees it");
        assert!(refused.to_string().contains("vote-not-synced: the simulator"), "{refused}");
    }
}
