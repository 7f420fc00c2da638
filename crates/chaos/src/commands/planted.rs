//! Known bugs put back: whether the scenario that is made for each catches it, and after how many seconds.
//!
//! The running binary must have been built with the feature `planted`.

use std::process::ExitCode;

use anyhow::Context as _;
use leasehold_model::planted::Bug;

use super::{RunArgs, one};
use crate::check::Verdict;
use crate::run::{Order, say};
use crate::scenario::Scenario;

/// Who catches which. The others are for the simulator: it takes many tries, or a moment that no plan hits.
const CAUGHT_BY: &[(Bug, &str)] = &[
    (Bug::RetryUnderNewId, "partitions"),
    (Bug::LeaderUsesWallClock, "clock-steps"),
    (Bug::AckBeforeSync, "kill-all"),
    (Bug::FollowerGrants, "partitions"),
    (Bug::GossipPicksOwner, "partitions"),
    (Bug::EpochNotBumped, "replaced-node"),
    (Bug::RulesOutOfOrder, "late-rules"),
    (Bug::ReplyCacheNotInSnapshot, "kill-all"),
    (Bug::RefillDropped, "quiet"),
    (Bug::UncoupledRefill, "surges"),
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

/// Runs a scenario for each bug. It is as it should be when each is broken.
pub(super) async fn run(args: RunArgs) -> anyhow::Result<ExitCode> {
    let mut lines = Vec::new();
    let mut missed = 0;
    for (bug, name) in chosen(&args.scenarios)? {
        let order =
            Order { seed: args.seed, minutes: None, out: args.out.join(bug.name()), planted: Some(bug) };
        let outcome = one(Scenario::named(name)?, order).await?;
        let caught = outcome.verdict == Some(Verdict::Broken);
        missed += u32::from(!caught);
        let after = outcome
            .broken_after
            .map_or_else(|| "at its end".to_owned(), |after| format!("{:.1} s", after.as_secs_f64()));
        lines.push(format!(
            "{:<28} {name:<18} {}",
            bug.name(),
            if caught { after } else { "NOT CAUGHT".to_owned() }
        ));
    }
    say("\nbug                          scenario           caught after");
    for line in &lines {
        say(line);
    }
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_that_is_to_be_caught_has_a_scenario_that_there_is() {
        for (bug, name) in CAUGHT_BY {
            assert!(Scenario::named(name).is_ok(), "{bug}: {name}");
        }
    }

    #[test]
    fn a_bug_that_no_scenario_is_made_for_is_refused() {
        assert_eq!(chosen(&[]).map(|chosen| chosen.len()).ok(), Some(CAUGHT_BY.len()));
        let refused = chosen(&["vote-not-synced".to_owned()]).expect_err("no scenario sees it");
        assert!(refused.to_string().contains("vote-not-synced: the simulator"), "{refused}");
    }
}
