//! Checks that a version that a process reports never decreases, even across restarts.
//!
//! 0 is ignored: a starting process has no version yet, and serves nothing. A node with an emptied disk may start again
//! lower.

use std::collections::BTreeMap;

use super::Finding;
use crate::history::{History, State};

/// One finding for each decrease.
pub(super) fn decreases(
    history: &History,
    what: &str,
    version_of: fn(&State) -> Option<u64>,
) -> Vec<Finding> {
    let mut states: Vec<&State> = history.process_states.iter().collect();
    states.sort_by_key(|state| state.at);
    let mut last: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    let mut found = Vec::new();
    for state in states {
        let Some(now) = version_of(state).filter(|now| *now > 0) else { continue };
        if let Some((at, before)) = last.insert(&state.node, (state.at, now))
            && now < before
            && !is_replaced(history, &state.node, at, state.at)
        {
            found.push(Finding::at(state.at, format!("{}: {what} {now} after {before}", state.node)));
        }
    }
    found
}

fn is_replaced(history: &History, node: &str, from: u64, to: u64) -> bool {
    let emptied = |name: &str| name.contains("replace") || name.contains("wipe");
    history
        .faults
        .iter()
        .any(|fault| fault.target == node && emptied(&fault.name) && (from..=to).contains(&fault.at))
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::fixtures::{fault, history_10_per_second};
    use crate::history::{Event, FaultPhase};

    fn reported(at: u64, node: &str, epoch: u64) -> Event {
        let node = node.to_owned();
        Event::State(State { at, node, epoch: Some(epoch), ..State::default() })
    }

    fn found(history: &History) -> Vec<Finding> {
        decreases(history, "shard map", |state| state.epoch)
    }

    #[test]
    fn versions_are_compared_per_process() {
        let risen = || {
            history_10_per_second()
                .with(reported(1, "n1", 3))
                .with(reported(2, "n2", 2))
                .with(reported(3, "n1", 3))
        };
        assert_findings(&found(&risen().with(reported(4, "n1", 7))), 0, "");
        assert_findings(&found(&risen().with(reported(4, "n1", 2))), 1, "n1: shard map 2 after 3");
    }

    #[test]
    fn reports_are_compared_in_time_order() {
        assert_findings(
            &found(&history_10_per_second().with(reported(4, "n1", 7)).with(reported(3, "n1", 3))),
            0,
            "",
        );
    }

    #[test]
    fn version_zero_is_ignored() {
        let started = || history_10_per_second().with(reported(1, "n1", 3)).with(reported(2, "n1", 0));
        assert_findings(&found(&started().with(reported(3, "n1", 3))), 0, "");
        assert_findings(&found(&started().with(reported(3, "n1", 2))), 1, "2 after 3");
    }

    #[test]
    fn a_process_that_was_replaced_begins_anew() {
        let replaced = fault(2, "replace", "n1", FaultPhase::Once);
        assert_findings(
            &found(
                &history_10_per_second().with(reported(1, "n1", 3)).with(replaced).with(reported(3, "n1", 1)),
            ),
            0,
            "",
        );
    }
}
