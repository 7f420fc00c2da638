//! Runs many independent simulations (*worlds*) in parallel, and sorts their invariant violations
//! (*findings*) by seed.
//!
//! Invariant: the number of threads does not change the result. A panic in a world is a finding.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::coverage::{Coverage, State};
use crate::{Outcome, run};

pub use crate::renamed::in_sweep::*;

/// The combined results of a sweep.
#[derive(Debug, Default)]
pub struct SweepResults {
    /// Worlds that were run.
    pub worlds: u64,
    /// The worlds with findings, sorted by seed.
    pub failed: Vec<Outcome>,
    /// In how many worlds each state was visited.
    pub reached: Coverage,
    /// Events processed.
    pub events: u64,
    /// Tokens admitted.
    pub units: u64,
    /// The combined hash of all worlds.
    pub hash: u64,
}

impl SweepResults {
    /// States that no world visited.
    #[must_use]
    pub fn missed(&self) -> Vec<State> {
        State::ALL.into_iter().filter(|state| self.reached.times(*state) == 0).collect()
    }
}

/// Runs the worlds of `count` seeds. With `stop_at_first`, ends soon after one has found something.
#[must_use]
pub fn sweep(first: u64, count: u64, seconds: u64, threads: usize, stop_at_first: bool) -> SweepResults {
    let next = AtomicU64::new(first);
    let outcomes = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return;
            }
            let outcome = run(seed, seconds);
            if stop_at_first && !outcome.findings.is_empty() {
                next.store(first + count, Ordering::Relaxed);
            }
            outcomes.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(outcome);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(work);
        }
    });
    let mut outcomes = outcomes.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    outcomes.sort_by_key(|outcome| outcome.seed);
    let mut results = SweepResults::default();
    for outcome in outcomes {
        results.worlds += 1;
        results.reached.add_world(&outcome.reached);
        results.events += outcome.events;
        results.units += outcome.units;
        results.hash = results.hash.rotate_left(5) ^ outcome.hash;
        if !outcome.findings.is_empty() {
            results.failed.push(outcome);
        }
    }
    results
}
