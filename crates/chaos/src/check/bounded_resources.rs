//! Checks that each process stays within the run's bounds on memory and file descriptors, which include connections.

use std::collections::BTreeMap;

use super::Finding;
use crate::history::{History, State};

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let run = &history.run;
    let mut found = above(history, "bytes resident", run.memory_max, |state| state.memory);
    found.extend(above(history, "open descriptors", run.open_fds_max, |state| state.open_fds));
    found
}

/// One finding for each process that exceeded `most`, with its highest value.
fn above(
    history: &History,
    what: &str,
    most: Option<u64>,
    number: fn(&State) -> Option<u64>,
) -> Vec<Finding> {
    let mut worst: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for state in &history.process_states {
        let (Some(most), Some(now)) = (most, number(state)) else { continue };
        if now > most && worst.get(state.node.as_str()).is_none_or(|(_, before)| now > *before) {
            worst.insert(&state.node, (state.at, now));
        }
    }
    let finding = |(node, (at, now)): (&str, (u64, u64))| {
        Finding::at(at, format!("{node}: {now} {what}, and the maximum is {}", most.unwrap_or(0)))
    };
    worst.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::Event;
    use crate::history::fixtures::history_10_per_second;

    #[test]
    fn a_process_over_a_bound_is_reported_once_with_its_peak() {
        let reported = |at, memory, open_fds| {
            let (memory, open_fds) = (Some(memory), Some(open_fds));
            Event::State(State { at, node: "n1".to_owned(), memory, open_fds, ..State::default() })
        };
        let mut valid = history_10_per_second().with(reported(1, 100, 10));
        assert_findings(&findings(&valid), 0, "");
        valid.run.memory_max = Some(100);
        valid.run.open_fds_max = Some(10);
        assert_findings(&findings(&valid), 0, "");
        let flooded = valid.with(reported(2, 150, 5)).with(reported(3, 170, 5)).with(reported(4, 160, 5));
        assert_findings(&findings(&flooded), 1, "at 0.000 s: n1: 170 bytes resident, and the maximum is 100");
    }
}
