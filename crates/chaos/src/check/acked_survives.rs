//! Checks durability: acknowledged rules and applied log entries survive. `conservation` checks the same for admitted
//! tokens.

use std::collections::BTreeMap;

use super::Finding;
use super::region_changes::generation;
use crate::history::{History, PhaseName, State};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = lost_rules(history);
    found.extend(lost_entries(history));
    found
}

/// The last state that each process reported in or after the steady phase, which follows recovery.
fn last_states(history: &History) -> Vec<&State> {
    let Some(steady) = history.phase_start(PhaseName::Steady) else { return Vec::new() };
    let mut last: BTreeMap<&str, &State> = BTreeMap::new();
    for state in history.process_states.iter().filter(|state| state.at >= steady) {
        let latest = last.entry(&state.node).or_insert(state);
        if latest.at <= state.at {
            *latest = state;
        }
    }
    last.into_values().collect()
}

fn lost_rules(history: &History) -> Vec<Finding> {
    let acknowledged = history.rules.iter().filter(|rules| rules.in_force_at.is_some());
    let newest = acknowledged.map(|rules| rules.version).max().unwrap_or(0);
    let older = |state: &&State| state.rules_version.is_some_and(|version| version < newest);
    let at_end = last_states(history).into_iter().filter(older);
    at_end
        .map(|state| {
            let version = state.rules_version.unwrap_or(0);
            let what = format!("{}: rules {version}, though {newest} had been acknowledged", state.node);
            Finding::at(state.at, what)
        })
        .collect()
}

/// Finds shards where no replica still has an entry that was once applied.
fn lost_entries(history: &History) -> Vec<Finding> {
    let highest = |states: &mut dyn Iterator<Item = &State>| {
        let mut applied: BTreeMap<u32, u64> = BTreeMap::new();
        for shard in states.flat_map(|state| &state.shards) {
            let most = applied.entry(shard.shard).or_insert(0);
            *most = shard.applied.max(*most);
        }
        applied
    };
    // Giving up a lost region empties its shards' logs. Only the states since the last such event are compared:
    // they have the same `generation`.
    let last = generation(history, u64::MAX);
    let ever =
        highest(&mut history.process_states.iter().filter(|state| generation(history, state.at) == last));
    let at_end = highest(&mut last_states(history).into_iter());
    let lost = at_end.iter().filter_map(|(shard, now)| {
        let before = ever.get(shard)?;
        (now < before).then(|| {
            Finding::untimed(format!(
                "shard {shard}: entry {before} had been applied, {now} is the last one now"
            ))
        })
    });
    lost.collect()
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::fixtures::{history_10_per_second, per_second_limit, phase};
    use crate::history::{Event, Rules, Shard};

    fn reported(at: u64, rules: u64, applied: u64) -> Event {
        let shards = vec![Shard { shard: 3, applied, ..Shard::default() }];
        let rules_version = Some(rules);
        Event::State(State { at, node: "n1".to_owned(), rules_version, shards, ..State::default() })
    }

    fn rules_event(version: u64, in_force_at: Option<u64>) -> Event {
        Event::Rules(Rules { version, sent_at: 5, in_force_at, limits: vec![per_second_limit("a", 10)] })
    }

    #[test]
    fn rules_that_were_acknowledged_are_in_force_at_the_end() {
        let ended = |in_force_at, rules| {
            history_10_per_second()
                .with(rules_event(2, in_force_at))
                .with(phase(50, PhaseName::Steady))
                .with(reported(60, rules, 1))
        };
        assert_findings(&findings(&ended(Some(9), 2)), 0, "");
        assert_findings(&findings(&ended(None, 1)), 0, "");
        assert_findings(&findings(&ended(Some(9), 1)), 1, "n1: rules 1, though 2 had been acknowledged");
    }

    #[test]
    fn entries_that_were_applied_are_there_at_the_end() {
        let ended = |applied| {
            history_10_per_second()
                .with(reported(5, 1, 7))
                .with(phase(50, PhaseName::Steady))
                .with(reported(55, 1, 1))
                .with(reported(60, 1, applied))
        };
        assert_findings(&findings(&ended(7)), 0, "");
        assert_findings(&findings(&ended(6)), 1, "shard 3: entry 7 had been applied, 6 is the last one now");
    }

    #[test]
    fn a_run_without_a_steady_phase_is_not_checked() {
        assert_findings(
            &findings(&history_10_per_second().with(reported(5, 1, 7)).with(reported(60, 1, 3))),
            0,
            "",
        );
    }
}
