//! Finds the periods in which a process was cut off from all nodes.

use crate::history::{FaultPhase, History, Interned};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Isolation {
    pub(super) endpoint: Interned,
    pub(super) from: u64,
    pub(super) to: u64,
}

/// The isolations of all processes that received requests.
pub(super) fn isolations(history: &History) -> Vec<Isolation> {
    let begun = history.faults.iter().filter(|fault| fault.isolates && fault.phase == FaultPhase::Begin);
    begun
        .filter_map(|fault| {
            let ends = history.faults.iter().filter(|end| {
                end.phase == FaultPhase::End
                    && end.name == fault.name
                    && end.target == fault.target
                    && end.at >= fault.at
            });
            let to = ends.map(|end| end.at).min().unwrap_or_else(|| history.end());
            Some(Isolation { endpoint: history.interned(&fault.target)?, from: fault.at, to })
        })
        .collect()
}

/// The start or end of a partition that isolates `target`.
#[cfg(test)]
pub(super) fn isolating_partition(at: u64, target: &str, phase: FaultPhase) -> crate::history::Event {
    let (name, target) = ("cut".to_owned(), target.to_owned());
    let fault = crate::history::Fault { at, name, target, phase, isolates: true, ..Default::default() };
    crate::history::Event::Fault(fault)
}
