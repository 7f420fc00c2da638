//! Checks idempotency: a retry with the same request id is charged once and gets the same answer, across failovers and
//! snapshots.

use std::collections::BTreeMap;

use super::Finding;
use super::quota::non_refilling_quotas;
use crate::history::{Call, History, Interned, Outcome};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = differing(history);
    // `all_or_none` checks the counters that share a request with others.
    let alone =
        non_refilling_quotas(history).into_iter().filter(|quota| !quota.leased && !quota.charged_with_others);
    found.extend(alone.filter(|quota| quota.used > quota.charged_max).map(|quota| {
        let (key, used, most) = (history.text(quota.key), quota.used, quota.charged_max);
        Finding::at(
            quota.at,
            format!("{key}: {used} tokens are used, {most} at most were requested and not refused"),
        )
    }));
    found
}

/// Finds request ids that got different answers.
fn differing(history: &History) -> Vec<Finding> {
    let mut first: BTreeMap<Interned, &Call> = BTreeMap::new();
    let mut found = Vec::new();
    for call in history.calls.iter().filter(|call| is_decided(call)) {
        let Some(id) = call.id else { continue };
        let before = *first.entry(id).or_insert(call);
        if before.outcome != call.outcome {
            let what = format!(
                "{}: {:?} by {}, {:?} by {} under the same id",
                history.text(id),
                before.outcome,
                history.text(before.endpoint),
                call.outcome,
                history.text(call.endpoint)
            );
            found.push(Finding::at(call.invoked, what));
        }
    }
    found
}

fn is_decided(call: &Call) -> bool {
    !call.degraded && matches!(call.outcome, Outcome::Allowed | Outcome::OverLimit)
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::super::quota::tests::{history_100_per_day, peek_with_remaining};
    use super::*;
    use crate::history::Check;
    use crate::history::fixtures::{SECOND, allowed, history_10_per_second, over_limit, unanswered_check};

    fn with_id(id: &str, check: Check) -> Check {
        Check { id: Some(id.to_owned()), ..check }
    }

    #[test]
    fn the_same_answer_comes_under_the_same_id() {
        let twice =
            |second| history_10_per_second().with_checks([with_id("r", allowed(5, 1)), with_id("r", second)]);
        assert_findings(&findings(&twice(allowed(9, 1))), 0, "");
        assert_findings(&findings(&twice(over_limit(9, 1))), 1, "r: Allowed by node-1, OverLimit by node-1");
        assert_findings(&findings(&twice(unanswered_check(9, 1, "r"))), 0, "");
        let failed_open = Check { degraded: true, source: None, ..allowed(9, 1) };
        let refused =
            history_10_per_second().with_checks([with_id("r", over_limit(5, 1)), with_id("r", failed_open)]);
        assert_findings(&findings(&refused), 0, "");
    }

    #[test]
    fn a_retry_is_charged_once() {
        let asked = |left| {
            let retried = with_id("r", Check { tries: 3, ..allowed(5, 10) });
            history_100_per_day().with_checks([
                retried,
                with_id("r", allowed(9, 10)),
                peek_with_remaining(SECOND, left),
            ])
        };
        assert_findings(&findings(&asked(90)), 0, "");
        assert_findings(&findings(&asked(80)), 1, "20 tokens are used, 10 at most");
    }

    #[test]
    fn an_unknown_outcome_may_have_been_charged() {
        let asked = |left| {
            history_100_per_day()
                .with_checks([unanswered_check(5, 10, "r"), peek_with_remaining(SECOND, left)])
        };
        assert_findings(&findings(&asked(100)), 0, "");
        assert_findings(&findings(&asked(90)), 0, "");
        assert_findings(&findings(&asked(89)), 1, "11 tokens are used");
    }
}
