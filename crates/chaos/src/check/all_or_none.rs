//! Checks that a request under several limits is charged to all of them or to none.

use std::collections::BTreeMap;

use super::Finding;
use super::quota::{Quota, non_refilling_quotas};
use crate::history::{History, Interned, KeySet};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = partly_charged(history);
    let quotas = non_refilling_quotas(history);
    let together = quotas.iter().filter(|quota| !quota.leased && quota.charged_with_others);
    // `charged_max` assumes that every concurrent or unanswered request was charged.
    found.extend(together.clone().filter(|quota| quota.used > quota.charged_max).map(|quota| {
        let (key, used, most) = (history.text(quota.key), quota.used, quota.charged_max);
        let what =
            format!("{key}: {used} tokens are used, though {most} at most were requested and not refused");
        Finding::at(quota.at, what)
    }));
    found.extend(unequal(history, &together.copied().collect::<Vec<_>>()));
    found
}

/// Finds requests that the owners recorded as charged to only some of their counters.
fn partly_charged(history: &History) -> Vec<Finding> {
    let lookup = |call: &crate::history::Call| {
        // The harness asks the owners afterwards what became of unanswered requests.
        let found = history.looked_up_outcomes.get(&call.id?)?;
        let keys = history.keys(call.keys);
        let charged = keys.iter().filter(|key| found.charged.contains(key)).count();
        (charged > 0 && charged < keys.len()).then(|| {
            let id = call.id.map_or("", |id| history.text(id));
            Finding::at(call.invoked, format!("{id}: charged to {charged} of {} counters", keys.len()))
        })
    };
    history.calls.iter().filter_map(lookup).collect()
}

/// Finds counters that are always charged together, but whose usage differs.
fn unequal(history: &History, quotas: &[Quota]) -> Vec<Finding> {
    let mut requests: BTreeMap<Interned, Vec<KeySet>> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| call.cost > 0) {
        for key in history.keys(call.keys) {
            requests.entry(*key).or_default().push(call.keys);
        }
    }
    for sets in requests.values_mut() {
        sets.sort_unstable();
        sets.dedup();
    }
    // No request may fall between the two peeks. Unanswered requests timed out long before.
    let last =
        history.calls.iter().filter(|call| call.cost > 0).map(|call| call.returned.unwrap_or(call.invoked));
    let quiet_from = last.max().unwrap_or(0);
    let peeked_last = quotas.iter().filter(|quota| quota.at >= quiet_from).collect::<Vec<_>>();
    let pairs = peeked_last
        .iter()
        .enumerate()
        .flat_map(|(index, one)| peeked_last[index + 1..].iter().map(move |other| (one, other)));
    pairs
        .filter(|(one, other)| requests.get(&one.key) == requests.get(&other.key) && one.used != other.used)
        .map(|(one, other)| {
            let (a, b) = (history.text(one.key), history.text(other.key));
            let what =
                format!("{} tokens are used of {a} and {} of {b}, charged together", one.used, other.used);
            Finding::at(one.at.max(other.at), what)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::super::quota::tests::peek_with_remaining;
    use super::*;
    use crate::history::fixtures::{
        SECOND, allowed, history_with_limits, over_limit, per_second_limit, unanswered_check,
    };
    use crate::history::{Check, Event, Limit, OutcomeLookup};

    fn two_quotas() -> History {
        let daily = |name| Limit { period_ns: 86_400 * SECOND, leased: false, ..per_second_limit(name, 100) };
        history_with_limits(vec![daily("a"), daily("b"), per_second_limit("c", 5)])
    }

    fn with_keys(keys: &[&str], check: Check) -> Check {
        Check { keys: keys.iter().map(|key| format!("shop/{key}")).collect(), ..check }
    }

    fn peeks(a: u64, b: u64) -> [Check; 2] {
        [with_keys(&["a"], peek_with_remaining(SECOND, a)), with_keys(&["b"], peek_with_remaining(SECOND, b))]
    }

    #[test]
    fn a_request_refused_by_one_limit_is_charged_to_none() {
        let asked = |a, b| {
            let checks =
                [with_keys(&["a", "b", "c"], allowed(5, 5)), with_keys(&["a", "b", "c"], over_limit(6, 5))];
            two_quotas().with_checks(checks).with_checks(peeks(a, b))
        };
        assert_findings(&findings(&asked(95, 95)), 0, "");
        assert_findings(&findings(&asked(90, 90)), 2, "10 tokens are used, though 5 at most");
    }

    #[test]
    fn counters_charged_together_have_equal_usage_despite_unknown_outcomes() {
        let asked = |a, b| {
            let checks = [
                with_keys(&["a", "b"], allowed(5, 5)),
                with_keys(&["a", "b"], unanswered_check(6, 7, "lost")),
            ];
            two_quotas().with_checks(checks).with_checks(peeks(a, b))
        };
        assert_findings(&findings(&asked(95, 95)), 0, "");
        assert_findings(&findings(&asked(88, 88)), 0, "");
        assert_findings(&findings(&asked(95, 88)), 1, "5 tokens are used of shop/a and 12 of shop/b");
    }

    #[test]
    fn counters_that_are_also_charged_apart_may_differ() {
        let checks = [with_keys(&["a", "b"], allowed(5, 5)), with_keys(&["a"], allowed(6, 1))];
        assert_findings(&findings(&two_quotas().with_checks(checks).with_checks(peeks(94, 95))), 0, "");
    }

    #[test]
    fn a_request_is_recorded_for_all_counters_or_none() {
        let asked = |charged: &[&str]| {
            let charged = charged.iter().map(|key| format!("shop/{key}")).collect();
            let lookup = Event::OutcomeLookup(OutcomeLookup {
                at: 9,
                id: "r".to_owned(),
                charged,
                ..OutcomeLookup::default()
            });
            two_quotas().with_checks([with_keys(&["a", "b"], unanswered_check(5, 1, "r"))]).with(lookup)
        };
        assert_findings(&findings(&asked(&[])), 0, "");
        assert_findings(&findings(&asked(&["a", "b"])), 0, "");
        assert_findings(&findings(&asked(&["b"])), 1, "r: charged to 1 of 2 counters");
    }
}
