//! Schedules a scenario's faults. The schedule depends only on the seed, not on how the processes behave.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::Scenario;

/// One occurrence of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Planned {
    /// Its index in the scenario's faults.
    pub(crate) fault: usize,
    /// From the start of the fault phase.
    pub(crate) at: Duration,
    pub(crate) length: Duration,
    /// Seeds the choice of its parameters and target.
    pub(crate) seed: u64,
}

/// The faults in time order. One that would outlast the fault phase is left out.
pub(crate) fn plan(scenario: &Scenario, seed: u64, fault_phase: Duration) -> Vec<Planned> {
    let mut planned = Vec::new();
    for (number, fault) in scenario.faults.iter().enumerate() {
        // Each fault has its own RNG, so that adding one does not change the others.
        let mut rng = SmallRng::seed_from_u64(seed ^ u64::try_from(number).unwrap_or(0).rotate_right(16));
        let mut at = fault.at_s.sample_seconds(&mut rng);
        loop {
            let length = fault.for_s.map_or(Duration::ZERO, |length| length.sample_seconds(&mut rng));
            if at + length > fault_phase {
                break;
            }
            planned.push(Planned { fault: number, at, length, seed: rng.random() });
            let Some(every) = fault.every_s else { break };
            at += every.sample_seconds(&mut rng).max(length);
        }
    }
    planned.sort_by_key(|one| one.at);
    planned
}
