//! Runs the shipped engine, lease client, sidecar streams, router, leaders and shards as clusters and regions in virtual time,
//! and compares their answers with a standalone node's. Raft and the network are modelled as delays.

mod batches;
mod beside_usage;
mod blocks;
mod bursts;
mod busy;
mod cases;
mod claims;
mod cluster;
mod commits;
mod concurrent;
mod cost;
mod debts;
mod denials;
mod descriptors;
mod duplicates;
mod floods;
mod generate;
mod handovers;
mod late;
mod late_owners;
mod legal;
mod lockouts;
mod mixed_costs;
mod mixed_modes;
mod neighbours;
mod outages;
mod partial_outages;
mod partitions;
mod peeks;
mod process;
mod quotas;
mod ratelimit;
mod refunds;
mod reports;
mod resets;
mod retries;
mod rule_changes;
mod settlements;
mod shapers;
mod sidecar;
mod spaced;
mod stalls;
mod steady;
mod streams;
mod uncharged;
mod world;

use std::ops::Range;

use oorandom::Rand64;

const ALGORITHMS: [&str; 4] = ["token_bucket", "fixed_window", "sliding_log", "sliding_counter"];

/// Runs a test in virtual time.
fn simulate<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
        .block_on(test)
}

/// `quick` seeds, 50 times as many in the nightly run, or the one in `LEASEHOLD_SEED`.
fn seeds(quick: u64) -> Range<u64> {
    match std::env::var("LEASEHOLD_SEED").map(|seed| seed.parse::<u64>().expect("LEASEHOLD_SEED is a number"))
    {
        Ok(seed) => seed..seed + 1,
        Err(_) if std::env::var_os("LEASEHOLD_NIGHTLY").is_some() => 0..50 * quick,
        Err(_) => 0..quick,
    }
}

/// Runs a test for each seed, and reports those that fail.
fn sweep(quick: u64, test: impl AsyncFn(Rng) -> Result<(), String>) {
    sweep_with(quick, &[], test);
}

/// The same, and also for `rare` seeds, which reach a case that the quick ones do not.
fn sweep_with(quick: u64, rare: &[u64], test: impl AsyncFn(Rng) -> Result<(), String>) {
    let rare = rare.iter().copied().filter(|_| seeds(quick) == (0..quick));
    let run = |seed: u64| {
        simulate(test(Rng(Rand64::new(seed.into()))))
            .err()
            .map(|error| format!("LEASEHOLD_SEED={seed}: {error}"))
    };
    let failures: Vec<_> = seeds(quick).chain(rare).filter_map(run).collect();
    assert!(
        failures.is_empty(),
        "{} seeds failed:\n{}",
        failures.len(),
        failures[..failures.len().min(100)].join("\n\n")
    );
}

fn expect(is_right: bool, seen: impl std::fmt::Debug) -> Result<(), String> {
    if is_right { Ok(()) } else { Err(format!("{seen:?}")) }
}

struct Rng(Rand64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0.rand_range(0..bound)
    }

    fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("below a length")
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }
}
