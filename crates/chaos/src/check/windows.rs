//! Windowed limits window by window: no window admits more than its limit, where it is known when windows begin.
//!
//! [`bounded_overshoot`](super::bounded_overshoot) knows only that no interval touches more than two full windows. Windows are
//! those of wall time, which owners' time lines follow by less than [`CLOCKS_APART_NS`] where nobody sets clocks.

use std::collections::BTreeMap;

use crate::kit::bound::Operation;

use super::Finding;
use super::charges::charges;
use super::spans::millionths;
use crate::history::{Algorithm, History};

/// What is charged so close to where one window ends and the next begins may be in either, and counts for neither.
const CLOCKS_APART_NS: u64 = 100_000_000;

/// Windows of the runs whose beginning is known on the wall clock, of limits that nobody changed.
pub(super) fn findings(history: &History) -> Vec<Finding> {
    let (Some(began), [rules]) = (history.run.began_unix_ns, history.rules.as_slice()) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for (key, operations) in charges(history) {
        let Some(limit) = history.limit(key, rules).filter(|limit| limit.algorithm == Algorithm::FixedWindow)
        else {
            continue;
        };
        let most =
            u128::from(limit.amount) * u128::from(1_000_000 + millionths(limit.max_overshoot)) / 1_000_000;
        for (window, admitted) in by_window(&operations, began, limit.period_ns) {
            if u128::from(admitted) > most {
                let at = window.saturating_mul(limit.period_ns).saturating_sub(began);
                let what =
                    format!("{}: {admitted} units admitted in one window of {most}", history.text(key));
                found.push(Finding::at(at, what));
            }
        }
    }
    found
}

/// Units that were charged within each window for sure.
fn by_window(operations: &[Operation], began: u64, period: u64) -> BTreeMap<u64, u64> {
    let mut windows: BTreeMap<u64, u64> = BTreeMap::new();
    for operation in operations {
        let first = (began + operation.invoked).saturating_sub(CLOCKS_APART_NS) / period;
        let last = (began + operation.returned).saturating_add(CLOCKS_APART_NS) / period;
        if first == last {
            *windows.entry(first).or_default() += operation.cost;
        }
    }
    windows
}

#[cfg(test)]
mod tests {
    use super::super::expect;
    use super::*;
    use crate::history::Limit;
    use crate::history::sample::{MS, SECOND, allowed, limit, with_limits};

    /// Ten a second; the run began 400 ms into a window.
    fn windowed(calls: &[(u64, u64)]) -> Vec<Finding> {
        let mut history = with_limits(vec![Limit { algorithm: Algorithm::FixedWindow, ..limit("a", 10) }]);
        history.run.began_unix_ns = Some(7 * SECOND + 400 * MS);
        findings(&history.with_checks(calls.iter().map(|(at, cost)| allowed(*at, *cost))))
    }

    #[test]
    fn each_window_has_its_limit_and_no_more() {
        expect(&windowed(&[(300 * MS, 10), (800 * MS, 10)]), 0, "");
        let found = windowed(&[(800 * MS, 10), (900 * MS, 1)]);
        expect(&found, 1, "at 0.600 s: shop/a=x: 11 units admitted in one window of 10");
    }

    #[test]
    fn what_may_be_in_either_of_two_windows_accuses_neither() {
        expect(&windowed(&[(300 * MS, 10), (550 * MS, 5), (800 * MS, 10)]), 0, "");
    }
}
