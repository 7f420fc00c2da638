//! A time series of each rule's verdicts in *steps* of 5 s, sampled from its running totals (its *tally*).
//!
//! Invariant: memory is bounded by [`RULES_KEPT`] rules with [`TRAFFIC_STEPS`] steps each. No key or attribute value is
//! stored.

use std::collections::{BTreeMap, VecDeque};

use leasehold_front::traffic::{RuleTraffic, Step, TRAFFIC_STEP, TRAFFIC_STEPS};
use leasehold_model::BootTime;
use parking_lot::Mutex;

use crate::metrics::RuleTally;

/// The most rules with a time series, at about a kilobyte each. Further rules have none.
pub const RULES_KEPT: usize = 2_000;

/// The time series of all rules.
#[derive(Debug, Default)]
pub struct TrafficLog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    rules: BTreeMap<(String, String), Series>,
    /// When the last step ended.
    stepped: Option<BootTime>,
}

#[derive(Debug, Default)]
struct Series {
    last: RuleTally,
    steps: VecDeque<Step>,
}

impl TrafficLog {
    /// Samples the counters of the active rules, if a time step has passed.
    pub fn note(&self, now: BootTime, tallies: impl FnOnce() -> Vec<RuleTally>) {
        let mut state = self.0.lock();
        match state.stepped {
            Some(last) if now.since(last) < TRAFFIC_STEP => return,
            // Missed steps, as after a suspend, merge into one.
            Some(_) | None => state.stepped = Some(now),
        }
        let mut rules = std::mem::take(&mut state.rules);
        for tally in tallies().into_iter().take(RULES_KEPT) {
            let name = (tally.domain.clone(), tally.rule.clone());
            // A new rule starts from 0, so all its requests belong to this step.
            let mut series = rules.remove(&name).unwrap_or_default();
            if series.steps.len() >= TRAFFIC_STEPS {
                series.steps.pop_front();
            }
            series.steps.push_back(Step {
                allowed: increase(series.last.allowed, tally.allowed),
                denied: increase(series.last.denied, tally.denied),
            });
            series.last = tally;
            state.rules.insert(name, series);
        }
    }

    /// The series of the `rules_max` busiest rules, and whether there are more.
    pub fn read(&self, rules_max: usize) -> (Vec<RuleTraffic>, bool) {
        let state = self.0.lock();
        let mut rules: Vec<_> = state.rules.values().map(Series::read).collect();
        busiest_first(&mut rules);
        let more = rules.len() > rules_max;
        rules.truncate(rules_max);
        (rules, more)
    }
}

/// Sorts by recent requests, then by total requests, then by name.
pub fn busiest_first(rules: &mut [RuleTraffic]) {
    rules.sort_by_cached_key(|rule| {
        (
            std::cmp::Reverse((rule.recent(), rule.allowed.saturating_add(rule.denied))),
            rule.domain.clone(),
            rule.rule.clone(),
        )
    });
}

impl Series {
    fn read(&self) -> RuleTraffic {
        let RuleTally { domain, rule, shadow, allowed, denied, degraded } = self.last.clone();
        RuleTraffic {
            domain,
            rule,
            shadow,
            allowed,
            denied,
            degraded,
            steps: self.steps.iter().copied().collect(),
        }
    }
}

/// A counter that fell was reset to 0.
fn increase(before: u64, now: u64) -> u32 {
    u32::try_from(now.checked_sub(before).unwrap_or(now)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
