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
    pub(crate) lasts: Duration,
    /// Seeds the choice of its parameters and target.
    pub(crate) seed: u64,
}

/// The faults in time order. One that would outlast the fault phase is left out.
pub(crate) fn plan(scenario: &Scenario, seed: u64, trouble: Duration) -> Vec<Planned> {
    let mut planned = Vec::new();
    for (number, fault) in scenario.faults.iter().enumerate() {
        // Each fault has its own RNG, so that adding one does not change the others.
        let mut chance = SmallRng::seed_from_u64(seed ^ u64::try_from(number).unwrap_or(0).rotate_right(16));
        let mut at = fault.at_s.draw_seconds(&mut chance);
        loop {
            let lasts = fault.for_s.map_or(Duration::ZERO, |lasts| lasts.draw_seconds(&mut chance));
            if at + lasts > trouble {
                break;
            }
            planned.push(Planned { fault: number, at, lasts, seed: chance.random() });
            let Some(every) = fault.every_s else { break };
            at += every.draw_seconds(&mut chance).max(lasts);
        }
    }
    planned.sort_by_key(|one| one.at);
    planned
}
