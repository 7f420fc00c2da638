//! `raft-simulation`: three nodes with the production Raft, log and shards, on a simulated network, disks and clock
//! with seeded faults.
//!
//! Invariant: the seed determines a run. A sweep over many seeds fails if any run violates an invariant, and
//! is inconclusive if it does not cover every target state.

mod bucket;
mod clients;
mod edges;
mod machine;
mod node;
mod observed;
mod rollback;
mod slow;
mod world;
mod write_behind;

use std::cell::Cell;
use std::process::{self, Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use clap::{Parser, Subcommand};
use leasehold_model::planted::{self, Bug};

use observed::Reached;
use world::Outcome;

#[derive(Parser)]
#[command(about = "Three nodes with the real Raft, log and shards on simulated network, disks and time")]
struct Arguments {
    #[command(subcommand)]
    command: Mode,
}

#[derive(Subcommand)]
enum Mode {
    /// Runs one seed and prints its events.
    Run {
        #[arg(long)]
        seed: u64,
        /// Enables a planted bug.
        #[arg(long)]
        bug: Option<String>,
    },
    /// Runs many seeds. Fails on a violation, and is inconclusive if a target state was not reached.
    Sweep {
        #[arg(long, default_value_t = 300)]
        seeds: u64,
        #[arg(long, default_value_t = 0)]
        from: u64,
    },
    /// Checks that a seed gives the same events in two processes.
    Twice {
        #[arg(long)]
        seed: u64,
    },
    /// Enables each planted bug in turn, and fails if one is not caught within the given seeds.
    Planted {
        #[arg(long, default_value_t = 40)]
        seeds: u64,
        /// The default is every bug that this simulation should catch.
        bugs: Vec<String>,
    },
}

/// The bugs that need real Raft, disks or snapshots to show, and some for leases, rules and the standing lease.
const BUGS: [&str; 9] = [
    Bug::AckBeforeSync.name(),
    Bug::VoteNotSynced.name(),
    Bug::ReplyCacheNotInSnapshot.name(),
    Bug::NonFreshEvicted.name(),
    Bug::TtlFromReply.name(),
    Bug::RulesOutOfOrder.name(),
    planted::write_behind::Bug::NoTakeoverCharge.name(),
    planted::write_behind::Bug::UncommittedUnbounded.name(),
    planted::write_behind::Bug::AbsentKeysNotCharged.name(),
];

thread_local! {
    /// The seed that this thread is running.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

fn run(seed: u64) -> Outcome {
    SEED.set(seed);
    world::run(seed)
}

/// What `run` prints for a seed, in a process of its own.
fn run_in_subprocess(seed: u64, bug: Option<&str>) -> String {
    let mut run = Command::new(std::env::current_exe().expect("this program has a path"));
    run.args(["run", "--seed", &seed.to_string()]).args(bug.map(|bug| format!("--bug={bug}")));
    String::from_utf8_lossy(&run.output().expect("this program can be started").stdout).into_owned()
}

fn main() -> ExitCode {
    // Report panics from a hook. They cannot be caught, because a simulated node's runtime aborts while unwinding.
    std::panic::set_hook(Box::new(|panic| {
        println!("seed {0} broke assertion {panic}\nagain: cargo run -- run --seed {0}", SEED.get());
        process::exit(1);
    }));
    match Arguments::parse().command {
        Mode::Run { seed, bug } => run_one(seed, bug),
        Mode::Sweep { seeds, from } => sweep(from, seeds),
        Mode::Twice { seed } => twice(seed),
        Mode::Planted { seeds, bugs } => {
            planted(seeds, &if bugs.is_empty() { BUGS.map(String::from).into() } else { bugs })
        }
    }
}

fn run_one(seed: u64, bug: Option<String>) -> ExitCode {
    if let Some(Err(unknown)) = bug.as_deref().map(planted::plant_named) {
        eprintln!("--bug: {unknown}");
        return ExitCode::FAILURE;
    }
    let outcome = run(seed);
    for line in &outcome.trace {
        println!("{line}");
    }
    println!("seed {seed}: {} asks, events {:016x}", outcome.asks, outcome.hash);
    print_violations(seed, &outcome)
}

fn print_violations(seed: u64, outcome: &Outcome) -> ExitCode {
    for violation in &outcome.violations {
        println!(
            "seed {seed} broke {} at {:.3} s: {}",
            violation.invariant,
            violation.at as f64 / 1e9,
            violation.what
        );
    }
    if outcome.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn sweep(from: u64, seeds: u64) -> ExitCode {
    let (began, next) = (Instant::now(), AtomicU64::new(from));
    let totals = Mutex::new((Reached::default(), 0_usize, 0_u64));
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + seeds {
                        return;
                    }
                    let outcome = run(seed);
                    print_violations(seed, &outcome);
                    let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
                    totals.0.add(&outcome.reached);
                    totals.1 += outcome.asks;
                    totals.2 += u64::from(!outcome.violations.is_empty());
                }
            });
        }
    });
    let (reached, asks, failed) = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    for (state, count) in reached.rows() {
        println!("{count:>8}  {state}");
    }
    let missed = reached.rows().iter().filter(|(_, count)| *count == 0).count();
    let took = began.elapsed().as_secs_f64();
    println!("{seeds} seeds, {asks} asks, {failed} failed, {missed} states not visited, {took:.1} s");
    match (failed, missed) {
        (0, 0) => ExitCode::SUCCESS,
        (0, _) => {
            println!("no result: run more seeds");
            ExitCode::from(2)
        }
        _ => ExitCode::FAILURE,
    }
}

fn planted(seeds: u64, bugs: &[String]) -> ExitCode {
    let mut missed = 0;
    for bug in bugs {
        let began = Instant::now();
        let caught = (0..seeds).find_map(|seed| {
            let printed = run_in_subprocess(seed, Some(bug));
            let (_, finding) = printed.split_once(&format!("seed {seed} broke "))?;
            let invariant = finding.split(' ').next()?.to_owned();
            // Count a panic only if the seed passes without the planted bug.
            (invariant != "assertion" || !run_in_subprocess(seed, None).contains(" broke "))
                .then_some((seed, invariant))
        });
        let took = began.elapsed().as_secs_f64();
        match caught {
            Some((seed, invariant)) => {
                println!("{bug:<28} caught by {invariant} in seed {seed}, {} seeds, {took:.1} s", seed + 1);
            }
            None => {
                println!("{bug:<28} not caught in {seeds} seeds, {took:.1} s");
                missed += 1;
            }
        }
    }
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn twice(seed: u64) -> ExitCode {
    let (first, second) = (run_in_subprocess(seed, None), run_in_subprocess(seed, None));
    if first == second && first.contains(" events ") {
        println!("seed {seed}: the same events twice");
        return ExitCode::SUCCESS;
    }
    println!("seed {seed}: two processes saw different events");
    ExitCode::FAILURE
}
