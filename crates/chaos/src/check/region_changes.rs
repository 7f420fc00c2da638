//! Splits a counter's admissions around the addition, removal or retirement of a region, where the guarantees
//! are weaker.
//!
//! Usage during a change reaches the new counters only at its end. Usage from before it must still count, unless a region
//! was retired, which loses counters.

use std::collections::BTreeMap;

use crate::history::{Fault, FaultPhase, History};
use crate::kit::bound::Operation;
use crate::scenario::FaultKind;

/// The name of the fault that lasts while used quota is carried over.
pub(crate) const REGION_CHANGE: &str = "region-change";

/// A counter's admissions, in groups that each have a bound of their own.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Groups {
    /// The admissions outside all changes, split where a region was retired.
    pub(super) outside_changes: Vec<Vec<Operation>>,
    /// The admissions during each change. They are decided by the old counter and then by the new one.
    pub(super) during_changes: Vec<Vec<Operation>>,
}

pub(super) fn split_at_region_changes(history: &History, operations: &[Operation]) -> Groups {
    let changes: Vec<(u64, u64)> = changes(history).collect();
    let (mut outside_changes, mut during_changes) =
        (BTreeMap::<usize, Vec<Operation>>::new(), vec![Vec::new(); changes.len()]);
    for operation in operations {
        match changes.iter().position(|&(from, to)| operation.returned >= from && operation.invoked <= to) {
            Some(change) => during_changes[change].push(*operation),
            None => {
                outside_changes.entry(retirements(history, operation.invoked)).or_default().push(*operation)
            }
        }
    }
    Groups { outside_changes: outside_changes.into_values().collect(), during_changes }
}

/// The [`retirements`] before `at`. Logs can be compared only if that is equal. `None`: a change was in progress.
pub(super) fn generation(history: &History, at: u64) -> Option<usize> {
    changes(history).all(|(from, to)| !(from..=to).contains(&at)).then(|| retirements(history, at))
}

/// How many nodes were retired until then. Their shards start again with an empty log.
pub(super) fn retirements(history: &History, until: u64) -> usize {
    begun(history, FaultKind::RetireRegion.name()).filter(|fault| fault.at <= until).count()
}

fn changes(history: &History) -> impl Iterator<Item = (u64, u64)> {
    begun(history, REGION_CHANGE).map(|fault| (fault.at, history.fault_end(fault)))
}

fn begun<'a>(history: &'a History, name: &'a str) -> impl Iterator<Item = &'a Fault> {
    history.faults.iter().filter(move |fault| fault.name == name && fault.phase == FaultPhase::Begin)
}
