//! Checks that every leased token is spent, returned, expired or outstanding, and that every admitted token counts as used.

use super::Finding;
use super::quota::non_refilling_quotas;
use crate::history::History;

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let lease_totals = history.process_states.iter().filter_map(|state| Some((state, state.lease_totals?)));
    let unequal = lease_totals.clone().filter_map(|(state, lease_totals)| {
        let known =
            [lease_totals.spent, lease_totals.returned, lease_totals.wasted, lease_totals.outstanding];
        let sum = known.iter().map(|units| u128::from(*units)).sum::<u128>();
        (sum != u128::from(lease_totals.granted)).then(|| {
            let what = format!(
                "{}: {} tokens were leased, and {sum} are accounted for",
                state.node, lease_totals.granted
            );
            Finding::at(state.at, what)
        })
    });
    let reported =
        lease_totals.filter(|(_, lease_totals)| lease_totals.violations > 0).map(|(state, lease_totals)| {
            Finding::at(
                state.at,
                format!("{}: owners counted {} violations", state.node, lease_totals.violations),
            )
        });
    // A peek at a limit that barely refills must show at least the tokens that were admitted before it.
    let undercounted = non_refilling_quotas(history)
        .into_iter()
        .filter(|quota| quota.used < quota.admitted_before)
        .map(|quota| {
            let (key, used, admitted) = (history.text(quota.key), quota.used, quota.admitted_before);
            Finding::at(quota.at, format!("{key}: {admitted} tokens were admitted, {used} are used"))
        });
    unequal.chain(reported).chain(undercounted).collect()
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::super::quota::tests::{history_100_per_day, peek_with_remaining};
    use super::*;
    use crate::history::fixtures::{SECOND, allowed, history_10_per_second};
    use crate::history::{Event, LeaseTotals, State};

    fn lease_totals(lease_totals: LeaseTotals) -> History {
        let lease_totals = Some(lease_totals);
        history_10_per_second().with(Event::State(State {
            at: 5,
            node: "node-1".to_owned(),
            lease_totals,
            ..State::default()
        }))
    }

    #[test]
    fn leased_tokens_are_accounted_for() {
        let balanced =
            LeaseTotals { granted: 10, spent: 4, returned: 3, wasted: 2, outstanding: 1, violations: 0 };
        assert_findings(&findings(&lease_totals(balanced)), 0, "");
        assert_findings(
            &findings(&lease_totals(LeaseTotals { returned: 4, ..balanced })),
            1,
            "10 tokens were leased, and 11",
        );
        assert_findings(
            &findings(&lease_totals(LeaseTotals { wasted: 1, ..balanced })),
            1,
            "10 tokens were leased, and 9",
        );
        assert_findings(
            &findings(&lease_totals(LeaseTotals { violations: 2, ..balanced })),
            1,
            "2 violations",
        );
    }

    #[test]
    fn admitted_tokens_count_as_used() {
        let admitted = || history_100_per_day().with_checks([allowed(5, 40), allowed(6, 2)]);
        assert_findings(&findings(&admitted().with_checks([peek_with_remaining(SECOND, 58)])), 0, "");
        assert_findings(&findings(&admitted().with_checks([peek_with_remaining(SECOND, 57)])), 0, "");
        assert_findings(
            &findings(&admitted().with_checks([peek_with_remaining(SECOND, 59)])),
            1,
            "42 tokens were admitted, 41 are used",
        );
    }
}
