//! Checks that no fixed window admits more than its limit, if the window boundaries are known.
//!
//! This is tighter than [`bounded_overshoot`](super::bounded_overshoot), which allows two full windows in one interval.
//! Shard clocks stay within [`CLOCK_SKEW_NS_MAX`] of wall time unless a fault changes a clock.

use std::collections::BTreeMap;

use crate::kit::bound::Operation;

use super::Finding;
use super::charges::charges;
use super::region_changes::split_at_region_changes;
use super::spans::{eventual_regions, millionths};
use crate::history::{Algorithm, History, Interned};

/// A charge this close to a window boundary may be in either window, and counts for neither.
pub(crate) const CLOCK_SKEW_NS_MAX: u64 = 100_000_000;

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = Vec::new();
    for (key, admissions) in charges(history) {
        // Admissions while a region is added or removed are not checked here.
        let outside_changes = split_at_region_changes(history, &admissions).outside_changes;
        for Overfull { at, admitted, most } in outside_changes
            .iter()
            .flat_map(|group| overfull(history, key, group))
            .filter(|window| window.admitted > window.most.saturating_mul(eventual_regions(history, key)))
        {
            let what = format!("{}: {admitted} tokens admitted in one window of {most}", history.text(key));
            found.push(Finding::at(at, what));
        }
    }
    found
}

/// A window that admitted more than its limit.
pub(super) struct Overfull {
    at: u64,
    pub(super) admitted: u64,
    pub(super) most: u64,
}

/// The overfull windows of one counter. Needs the run's start on the wall clock, and rules that did not change.
pub(super) fn overfull(history: &History, key: Interned, admissions: &[Operation]) -> Vec<Overfull> {
    let (Some(began), [rules]) = (history.run.began_unix_ns, history.rules.as_slice()) else {
        return Vec::new();
    };
    let Some(limit) = history.limit(key, rules).filter(|limit| limit.algorithm == Algorithm::FixedWindow)
    else {
        return Vec::new();
    };
    let amount = limit.amount.saturating_add(limit.debt_max(history.cost_max(key)));
    let most = u128::from(amount) * u128::from(1_000_000 + millionths(limit.max_overshoot)) / 1_000_000;
    let (most, grid) = (u64::try_from(most).unwrap_or(u64::MAX), limit.window_alignment_ns());
    let windows = by_window(admissions, began, grid).into_iter().filter(|(_, admitted)| *admitted > most);
    let start = |window: u64| window.saturating_mul(grid).saturating_sub(began);
    windows.map(|(window, admitted)| Overfull { at: start(window), admitted, most }).collect()
}

/// The tokens that were certainly charged within each window.
fn by_window(admissions: &[Operation], began: u64, period: u64) -> BTreeMap<u64, u64> {
    let mut windows: BTreeMap<u64, u64> = BTreeMap::new();
    for admission in admissions {
        let first = (began + admission.invoked).saturating_sub(CLOCK_SKEW_NS_MAX) / period;
        let last = (began + admission.returned).saturating_add(CLOCK_SKEW_NS_MAX) / period;
        if first == last {
            *windows.entry(first).or_default() += admission.cost;
        }
    }
    windows
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::Limit;
    use crate::history::fixtures::{MS, SECOND, allowed, history_with_limits, per_second_limit};

    /// Ten a second; the run began 400 ms into a window.
    fn windowed(calls: &[(u64, u64)]) -> Vec<Finding> {
        let mut history = history_with_limits(vec![Limit {
            algorithm: Algorithm::FixedWindow,
            ..per_second_limit("a", 10)
        }]);
        history.run.began_unix_ns = Some(7 * SECOND + 400 * MS);
        findings(&history.with_checks(calls.iter().map(|(at, cost)| allowed(*at, *cost))))
    }

    #[test]
    fn each_window_has_its_limit_and_no_more() {
        assert_findings(&windowed(&[(300 * MS, 10), (800 * MS, 10)]), 0, "");
        let found = windowed(&[(800 * MS, 10), (900 * MS, 1)]);
        assert_findings(&found, 1, "at 0.600 s: shop/a=x: 11 tokens admitted in one window of 10");
    }

    #[test]
    fn a_charge_near_a_boundary_counts_for_neither_window() {
        assert_findings(&windowed(&[(300 * MS, 10), (550 * MS, 5), (800 * MS, 10)]), 0, "");
    }
}
