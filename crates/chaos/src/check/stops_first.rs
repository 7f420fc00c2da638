//! Checks that a sidecar stops spending a lease before its owner may expire it. After an isolation as long as a lease, it
//! must have none left.

use super::Finding;
use super::charges::is_charged;
use super::isolation::isolations;
use crate::history::{History, Source};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = Vec::new();
    for isolation in isolations(history) {
        let until = isolation.from.saturating_add(history.run.lease_lifetime_ns);
        let spent = history.calls.iter().filter(|call| {
            call.endpoint == isolation.endpoint
                && call.cost > 0
                && call.source == Some(Source::Lease)
                && is_charged(call)
                && call.invoked > until
                && call.returned.is_some_and(|returned| returned < isolation.to)
        });
        found.extend(spent.map(|call| {
            let since = super::seconds(call.invoked - isolation.from);
            let endpoint = history.text(isolation.endpoint);
            Finding::at(call.invoked, format!("{endpoint} spent from a lease {since} after it was isolated"))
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

    fn from_lease(at: u64) -> Check {
        Check { source: Some(Source::Lease), endpoint: "edge-1".to_owned(), ..allowed(at, 1) }
    }

    fn cut_off() -> History {
        history_10_per_second()
            .with_checks([from_lease(0)])
            .with(isolating_partition(10 * SECOND, "edge-1", FaultPhase::Begin))
            .with(isolating_partition(30 * SECOND, "edge-1", FaultPhase::End))
    }

    #[test]
    fn a_cut_off_sidecar_stops_spending_when_its_lease_expires() {
        let from_reserve =
            Check { source: Some(Source::Fallback), degraded: true, ..from_lease(20 * SECOND) };
        let at_other_sidecar = Check { endpoint: "edge-2".to_owned(), ..from_lease(20 * SECOND) };
        let answered_after_partition = Check { returned: Some(30 * SECOND + 1), ..from_lease(29 * SECOND) };
        assert_findings(
            &findings(&cut_off().with_checks([
                from_lease(15 * SECOND),
                from_reserve,
                at_other_sidecar,
                answered_after_partition,
            ])),
            0,
            "",
        );
        assert_findings(
            &findings(&cut_off().with_checks([from_lease(16 * SECOND)])),
            1,
            "edge-1 spent from a lease 6.000 s after",
        );
    }
}
