//! The result of a run, from its history alone: a verdict, statistics by rule, and a section of the HTML
//! report.

mod failover;
mod faults;
mod html;
mod measure;
mod page;
mod panel;
mod rules;
#[cfg(test)]
mod tests;
mod timeline;
#[cfg(test)]
mod verdicts;

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use serde::Serialize;

use crate::check::CheckResults;
use crate::history::{History, Mode, PhaseName};
use crate::meter::{self, RuleStats};

pub use page::html;

/// The most violations listed per invariant. All can be found from the history.
const FINDINGS_MAX: usize = 10;

/// The report warns if the machine was busy for this percentage of a run. Restarting a node on a small
/// machine stays below it.
const BUSY_PERCENT_WARNED: u64 = 20;

/// How a run ended, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Every invariant and expectation held.
    Passed,
    /// The machine lacks something that the scenario needs.
    Skipped,
    /// A fault never happened, the run never reached a state that it is meant to test, or the machine was too busy.
    Inconclusive,
    /// An invariant or an expectation was violated.
    Failed,
}

impl Verdict {
    /// The verdict's name in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Skipped => "skipped",
            Self::Inconclusive => "inconclusive",
            Self::Failed => "failed",
        }
    }
}

/// The result of one run. Its public fields are the JSON output.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The scenario's name.
    pub scenario: String,
    /// The seed that repeats its random choices.
    pub seed: u64,
    /// How the run ended.
    pub verdict: Verdict,
    /// Why the run did not pass.
    pub reasons: Vec<String>,
    /// What the run did not test.
    pub warnings: Vec<String>,
    /// The statistics of each rule that had traffic.
    pub rules: Vec<RuleStats>,
    /// From the start of the fault phase to the first violation.
    #[serde(skip)]
    pub(crate) failed_after: Duration,
    /// HTML for everything below the verdict.
    #[serde(skip)]
    details: String,
}

impl Report {
    /// Checks a history file.
    ///
    /// # Errors
    /// When it cannot be read, or has no request.
    pub fn read(history: &Path) -> anyhow::Result<Self> {
        let read = History::read(history)?;
        ensure!(!read.calls.is_empty(), "{} has no requests", history.display());
        Ok(Self::of(&read))
    }

    fn of(history: &History) -> Self {
        let rules = meter::by_rule(history);
        let checked = CheckResults::of(history, &rules);
        let mut reasons = Vec::new();
        for (invariant, findings) in &checked.findings {
            reasons.extend(
                findings.iter().take(FINDINGS_MAX).map(|finding| format!("{}: {finding}", invariant.name)),
            );
            if findings.len() > FINDINGS_MAX {
                reasons.push(format!("{}: {} more", invariant.name, findings.len() - FINDINGS_MAX));
            }
        }
        reasons.extend(checked.unmet.iter().cloned());
        let verdict = match (reasons.is_empty(), checked.missed.is_empty()) {
            (true, true) => Verdict::Passed,
            (true, false) => Verdict::Inconclusive,
            (false, _) if checked.is_explained_by_busy_machine(history) => {
                reasons.insert(0, "the machine was busy, which explains the rest; run it on a quieter one or with less load".to_owned());
                Verdict::Inconclusive
            }
            (false, _) => Verdict::Failed,
        };
        reasons.extend(checked.missed.iter().map(|missed| format!("never happened: {missed}")));
        let first =
            checked.findings.iter().flat_map(|(_, findings)| findings).filter_map(|finding| finding.at).min();
        let began = history.phase_start(PhaseName::Faults).unwrap_or(0);
        Self {
            scenario: history.run.scenario.clone(),
            seed: history.run.seed,
            verdict,
            reasons,
            warnings: warnings(history, &rules),
            failed_after: Duration::from_nanos(first.unwrap_or_else(|| history.end()).saturating_sub(began)),
            details: page::details(history, &rules, &checked),
            rules,
        }
    }

    pub(crate) fn without_history(scenario: &str, seed: u64, verdict: Verdict, reason: String) -> Self {
        Self {
            scenario: scenario.to_owned(),
            seed,
            verdict,
            reasons: vec![reason],
            warnings: Vec::new(),
            rules: Vec::new(),
            failed_after: Duration::ZERO,
            details: String::new(),
        }
    }
}

/// What the run did not test.
fn warnings(history: &History, rules: &[RuleStats]) -> Vec<String> {
    // Only the user's rules get these warnings, not the limits and loads that a scenario brings.
    let about = |why: &str, applies: fn(&RuleStats) -> bool| {
        let names: Vec<_> = rules.iter().filter(|rule| applies(rule)).map(|rule| &*rule.rule).collect();
        (!names.is_empty() && history.run.mode != Mode::ScenarioLoads)
            .then(|| format!("{why}, so their overshoot proves little: {}", names.join(", ")))
    };
    let idle = about("never reached their limit", |rule| rule.denied == 0);
    let undecided = about("were mostly decided by their failure mode, or not answered", |rule| {
        rule.fail_open + rule.fail_closed + rule.unanswered > rule.requests / 2
    });
    let busy_percent = history.busy.within_ns(0, history.end()) / (history.end() / 100).max(1);
    let busy = (busy_percent >= BUSY_PERCENT_WARNED).then(|| {
        format!("the machine was short of CPU or its disk was slow for {busy_percent} % of the run, which inflates the figures")
    });
    history.run.warnings.iter().cloned().chain(idle).chain(undecided).chain(busy).collect()
}
