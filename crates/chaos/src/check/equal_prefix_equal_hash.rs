//! Checks that replicas that have applied the same entries have the same state.

use std::collections::BTreeMap;

use super::Finding;
use super::region_changes::generation;
use crate::history::History;

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut first: BTreeMap<(usize, u32, u64), (&str, &str)> = BTreeMap::new();
    let mut found = Vec::new();
    for state in &history.process_states {
        // Retiring a region empties its shards' logs, which starts a new generation.
        let Some(generation) = generation(history, state.at) else { continue };
        for shard in &state.shards {
            let Some(hash) = shard.hash.as_deref() else { continue };
            let at = (generation, shard.shard, shard.applied);
            let (node, before) = *first.entry(at).or_insert((&state.node, hash));
            if before != hash {
                let what = format!(
                    "shard {}, entry {}: {before} at {node}, {hash} at {}",
                    shard.shard, shard.applied, state.node
                );
                found.push(Finding::at(state.at, what));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::fixtures::history_10_per_second;
    use crate::history::{Event, Shard, State};

    fn reported(node: &str, applied: u64, hash: Option<&str>) -> Event {
        let shard = Shard { shard: 3, applied, hash: hash.map(str::to_owned), ..Shard::default() };
        Event::State(State { at: applied, node: node.to_owned(), shards: vec![shard], ..State::default() })
    }

    #[test]
    fn only_the_same_entries_of_the_same_shard_are_compared() {
        let valid = || {
            history_10_per_second().with(reported("n1", 7, Some("aa"))).with(reported("n2", 8, Some("bb")))
        };
        assert_findings(
            &findings(&valid().with(reported("n2", 7, Some("aa"))).with(reported("n3", 7, None))),
            0,
            "",
        );
        assert_findings(
            &findings(&valid().with(reported("n3", 8, Some("cc")))),
            1,
            "entry 8: bb at n2, cc at n3",
        );
    }
}
