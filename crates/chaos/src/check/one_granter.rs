//! Checks that an isolated leader stops granting before another can start.
//!
//! A history has no Raft terms, so only the simulators check that a term has one leader.

use super::Finding;
use super::charges::is_charged;
use super::isolation::isolations;
use crate::history::{History, Source};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = Vec::new();
    for isolation in isolations(history) {
        let until = isolation.from.saturating_add(history.run.leader_lease_ns);
        let granted = history.calls.iter().filter(|call| {
            call.endpoint == isolation.endpoint
                && call.cost > 0
                && call.source == Some(Source::Owner)
                && is_charged(call)
                && call.invoked > until
                && call.returned.is_some_and(|returned| returned < isolation.to)
        });
        found.extend(granted.map(|call| {
            let what = format!(
                "{} granted as owner although it was isolated since {}",
                history.text(isolation.endpoint),
                super::seconds(isolation.from)
            );
            Finding::at(call.invoked, what)
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::super::isolation::isolating_partition;
    use super::*;
    use crate::history::fixtures::{SECOND, allowed, history_10_per_second};
    use crate::history::{Check, FaultPhase};

    #[test]
    fn an_isolated_leader_stops_granting_within_its_lease() {
        let cut_off = || {
            history_10_per_second()
                .with_checks([allowed(0, 1)])
                .with(isolating_partition(10 * SECOND, "node-1", FaultPhase::Begin))
                .with(isolating_partition(20 * SECOND, "node-1", FaultPhase::End))
        };
        let within_leader_lease = allowed(11 * SECOND, 1);
        let elsewhere = Check { endpoint: "node-2".to_owned(), ..allowed(15 * SECOND, 1) };
        let answered_after_partition = Check { returned: Some(20 * SECOND), ..allowed(19 * SECOND, 1) };
        let from_lease = Check { source: Some(Source::Lease), ..allowed(13 * SECOND, 1) };
        assert_findings(
            &findings(&cut_off().with_checks([
                within_leader_lease,
                elsewhere,
                answered_after_partition,
                from_lease,
            ])),
            0,
            "",
        );
        assert_findings(
            &findings(&cut_off().with_checks([allowed(13 * SECOND, 1)])),
            1,
            "node-1 granted as owner",
        );
    }
}
