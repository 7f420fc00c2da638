//! Checks that no process returns to an older shard map, and that different maps have different epochs. Otherwise a stale
//! map could not be detected.

use std::collections::BTreeMap;

use super::Finding;
use super::monotonic::decreases;
use crate::history::{History, State};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = decreases(history, "shard map", |state| state.epoch);
    found.extend(conflicting_maps(history));
    found
}

/// One finding for each epoch that was reported with two different placements.
fn conflicting_maps(history: &History) -> Vec<Finding> {
    let mut states: Vec<&State> =
        history.process_states.iter().filter(|state| !state.replicas_by_node.is_empty()).collect();
    states.sort_by_key(|state| state.at);
    let mut first: BTreeMap<u64, &State> = BTreeMap::new();
    let mut others: BTreeMap<u64, Finding> = BTreeMap::new();
    for state in states {
        let Some(epoch) = state.epoch.filter(|epoch| *epoch > 0) else { continue };
        let before = *first.entry(epoch).or_insert(state);
        if before.replicas_by_node != state.replicas_by_node {
            let what = format!(
                "shard map {epoch} puts {:?} replicas on nodes for {}, and {:?} for {} before",
                counts(state),
                state.node,
                counts(before),
                before.node
            );
            others.entry(epoch).or_insert_with(|| Finding::at(state.at, what));
        }
    }
    others.into_values().collect()
}

fn counts(state: &State) -> Vec<u64> {
    state.replicas_by_node.iter().map(|(_, replicas)| *replicas).collect()
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::Event;
    use crate::history::fixtures::history_10_per_second;

    fn reported(at: u64, node: &str, epoch: u64, replicas_by_node: &[(u64, u64)]) -> Event {
        let (node, replicas_by_node) = (node.to_owned(), replicas_by_node.to_vec());
        Event::State(State { at, node, epoch: Some(epoch), replicas_by_node, ..State::default() })
    }

    #[test]
    fn no_process_returns_to_an_older_map() {
        let first = || history_10_per_second().with(reported(1, "n1", 3, &[]));
        assert_findings(&findings(&first().with(reported(2, "n1", 7, &[]))), 0, "");
        assert_findings(&findings(&first().with(reported(2, "n1", 2, &[]))), 1, "n1: shard map 2 after 3");
    }

    #[test]
    fn different_maps_have_different_epochs_across_nodes() {
        let moved = |epoch| {
            let first = history_10_per_second().with(reported(1, "n1", 3, &[(10, 8), (11, 8)]));
            first.with(reported(2, "n2", 3, &[(10, 8), (11, 8)])).with(reported(
                3,
                "n2",
                epoch,
                &[(10, 8), (12, 8)],
            ))
        };
        assert_findings(&findings(&moved(4)), 0, "");
        let again = moved(3).with(reported(4, "n1", 3, &[(10, 8), (12, 8)]));
        assert_findings(&findings(&again), 1, "shard map 3 puts [8, 8] replicas on nodes for n2");
    }
}
