//! `leasehold-sim`: runs simulations (*worlds*) from seeds, and prints the violated invariants (*findings*).
//!
//! The output for a seed is the same on every machine. The program fails on a finding, when a sweep over many
//! seeds misses a required coverage state, or when a planted bug is not caught.

#![expect(clippy::print_stdout, reason = "a command prints its answer")]

use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use clap::{Args, Parser, Subcommand};
use leasehold_sim::coverage::State;
use leasehold_sim::invariants::ALL;
use leasehold_sim::shares::{self, Scenario};
use leasehold_sim::standing_model::{SearchResults, explore};
use leasehold_sim::sweep::{SweepResults, sweep};
use leasehold_sim::{Outcome, replay, run, run_fleet};

/// The system allocator takes a seventh of a sweep's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The most failed worlds that a sweep prints in full.
const PRINTED_MAX: usize = 10;

#[derive(Debug, Parser)]
#[command(name = "leasehold-sim", about = "Whole clusters in virtual time, from seeds")]
struct Cli {
    #[command(subcommand)]
    command: Mode,
}

#[derive(Debug, Args)]
struct Length {
    /// Simulated seconds of each world.
    #[arg(long, default_value_t = 120)]
    seconds: u64,
}

#[derive(Debug, Subcommand)]
enum Mode {
    /// Run one world.
    Run {
        /// The seed.
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        length: Length,
    },
    /// Run many worlds, on all cores.
    Sweep {
        /// How many.
        #[arg(long)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Worlds to run in parallel. The default is the number of cores.
        #[arg(long)]
        threads: Option<usize>,
        #[command(flatten)]
        length: Length,
    },
    /// Run one world and print its trace.
    Replay {
        /// The seed.
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        length: Length,
    },
    /// Run one world in two processes: the same must happen.
    Twice {
        /// The seed.
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        length: Length,
    },
    /// Try every order of a few steps around a standing lease.
    Model {
        /// Steps in a row.
        #[arg(long, default_value_t = 7)]
        depth: usize,
    },
    /// Try every order of a few steps around a transfer between regional shares, then random traffic and faults.
    Shares {
        /// Steps in a row.
        #[arg(long, default_value_t = 6)]
        depth: usize,
        /// Random scenarios.
        #[arg(long, default_value_t = 2_000)]
        seeds: u64,
    },
    /// Count the messages per decision in clusters of up to 5 regions, 50 nodes and 1,000 sidecars.
    Scale {
        #[command(flatten)]
        length: Length,
    },
    /// Put each known bug back, and see in how many seeds it is caught.
    Planted {
        /// Seeds for each bug.
        #[arg(long, default_value_t = 100)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Only this one; may be given more than once.
        #[arg(long)]
        bug: Vec<String>,
        /// Stop with the first seed that catches a bug.
        #[arg(long)]
        first: bool,
        #[command(flatten)]
        length: Length,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    // A panic is reported as a finding, with its message.
    std::panic::set_hook(Box::new(|_| {}));
    match Cli::parse().command {
        Mode::Run { seed, length } => {
            let outcome = run(seed, length.seconds);
            println!("{}", summary(&outcome));
            print_findings(&outcome);
            Ok(code(outcome.findings.is_empty()))
        }
        Mode::Sweep { seeds, from, threads, length } => {
            let threads = threads.unwrap_or_else(cores);
            #[expect(clippy::disallowed_methods, reason = "the duration is only printed")]
            let begun = Instant::now();
            let stop_at_first_finding = false;
            let results = sweep(from, seeds, length.seconds, threads, stop_at_first_finding);
            Ok(report(&results, length.seconds, begun.elapsed().as_secs_f64()))
        }
        Mode::Replay { seed, length } => {
            let outcome = replay(seed, length.seconds);
            let trace = &outcome.story;
            for (at, what) in trace {
                println!("{:>4}.{:03} {what}", at / 1_000_000_000, at / 1_000_000 % 1_000);
            }
            println!("{}", summary(&outcome));
            print_findings(&outcome);
            Ok(code(outcome.findings.is_empty()))
        }
        Mode::Twice { seed, length } => twice(seed, length.seconds),
        Mode::Model { depth } => {
            let SearchResults { sequences, counterexample } = explore(depth);
            println!(
                "{sequences} sequences of up to {depth} steps: {}",
                counterexample.as_deref().unwrap_or("overshoot 0")
            );
            Ok(code(counterexample.is_none()))
        }
        Mode::Shares { depth, seeds } => {
            let SearchResults { sequences, counterexample } = shares::explore(depth);
            let failed: Vec<_> = overshooting(0..seeds).collect();
            println!(
                "{sequences} sequences of up to {depth} steps: {}",
                counterexample.as_deref().unwrap_or("overshoot 0")
            );
            println!("{seeds} scenarios; seeds that overshoot: {failed:?}");
            Ok(code(counterexample.is_none() && failed.is_empty()))
        }
        Mode::Scale { length } => Ok(scale(length.seconds)),
        Mode::Planted { seeds, from, bug, first, length } => {
            planted(seeds, from, &bug, first, length.seconds)
        }
    }
}

fn scale(seconds: u64) -> ExitCode {
    println!(
        "| regions | nodes | sidecars | decisions | refused | from sidecars | within regions | between regions |"
    );
    println!("|--:|--:|--:|--:|--:|--:|--:|--:|");
    let mut passed = true;
    for (regions, nodes, sidecars) in [(3, 9, 180), (5, 15, 300), (5, 25, 500), (5, 50, 1_000)] {
        let (Outcome { findings, .. }, traffic) = run_fleet(regions, nodes, sidecars, seconds);
        let (decisions, refused, [from_sidecars, within, between]) =
            (traffic.decisions, traffic.refused, traffic.per_thousand());
        println!(
            "| {regions} | {nodes} | {sidecars} | {decisions} | {refused} | {from_sidecars} | {within} | {between} |"
        );
        findings.iter().for_each(|finding| println!("{}: {}", finding.invariant, finding.what));
        passed &= findings.is_empty();
    }
    code(passed)
}

/// The seeds that over-admit with fallback reserves or regional shares, including outages and small limits.
fn overshooting(seeds: std::ops::Range<u64>) -> impl Iterator<Item = u64> {
    let scenarios =
        |seed| [Scenario::random(seed), Scenario::random_outages(seed), Scenario::random_small(seed)];
    seeds.filter(move |&seed| {
        leasehold_sim::fallback::run(seed).overshoot > 0
            || scenarios(seed).iter().any(|scenario| !scenario.run().is_safe())
    })
}

fn code(passed: bool) -> ExitCode {
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

fn summary(outcome: &Outcome) -> String {
    let Outcome { seed, hash, events, units, overshoot_per_mille, .. } = outcome;
    format!(
        "seed {seed}: hash {hash:016x}, {events} events, {units} units, overshoot {overshoot_per_mille} per mille"
    )
}

fn print_findings(outcome: &Outcome) {
    for finding in &outcome.findings {
        let guarantee =
            ALL.iter().find(|(name, _)| *name == finding.invariant).map_or("", |(_, guarantee)| guarantee);
        let (second, milli) = (finding.at / 1_000_000_000, finding.at / 1_000_000 % 1_000);
        println!("  {} {guarantee} at {second}.{milli:03}: {}", finding.invariant, finding.what);
    }
}

fn report(results: &SweepResults, seconds: u64, took: f64) -> ExitCode {
    let worlds = results.worlds;
    println!(
        "{worlds} worlds of {seconds} s, {} events, {} units admitted, hash {:016x}",
        results.events, results.units, results.hash
    );
    for failed in results.failed.iter().take(PRINTED_MAX) {
        println!("{}", summary(failed));
        print_findings(failed);
        println!("  again: leasehold-sim replay --seed {} --seconds {seconds}", failed.seed);
    }
    println!("failed: {} of {worlds}", results.failed.len());
    for state in State::ALL {
        println!("reached in {:>5} worlds: {state}", results.reached.times(state));
    }
    eprintln!("took {took:.1} s: {:.1} worlds a second", count(worlds) / took.max(0.001));
    let missed = results.missed();
    if !missed.is_empty() {
        println!("no result: {} states were visited by no world", missed.len());
    }
    code(results.failed.is_empty() && missed.is_empty())
}

#[expect(clippy::cast_precision_loss, reason = "a figure to be read")]
const fn count(worlds: u64) -> f64 {
    worlds as f64
}

/// Runs the seed in two processes of this program.
fn twice(seed: u64, seconds: u64) -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("find this program")?;
    let once = || -> anyhow::Result<Vec<u8>> {
        let mut command = Command::new(&program);
        command.args(["run", "--seed", &seed.to_string(), "--seconds", &seconds.to_string()]);
        Ok(command.output().context("run this program")?.stdout)
    };
    let (first, second) = (once()?, once()?);
    ensure!(!first.is_empty(), "the program printed nothing");
    ensure!(first == second, "two runs of seed {seed} differ:\n{}{}", text(&first), text(&second));
    println!("twice the same: {}", text(&first).trim_end());
    Ok(ExitCode::SUCCESS)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(not(feature = "planted"))]
fn planted(_: u64, _: u64, _: &[String], _: bool, _: u64) -> anyhow::Result<ExitCode> {
    anyhow::bail!("build it with `--profile planted --features planted`: bugs can't be put into other builds")
}

#[cfg(feature = "planted")]
fn planted(seeds: u64, from: u64, only: &[String], first: bool, seconds: u64) -> anyhow::Result<ExitCode> {
    use leasehold_model::planted::{Bug, plant_named, shares::Bug as ShareBug, write_behind};

    /// Enough for the shortest counterexample to each wrong version of the standing lease and of transfers.
    const MODEL_DEPTH: usize = 5;

    let write_behind_bugs: Vec<&str> = write_behind::Bug::ALL.iter().map(|bug| bug.name()).collect();
    let all = Bug::ALL
        .into_iter()
        .map(Bug::name)
        .chain(write_behind_bugs.iter().copied())
        .chain(ShareBug::ALL.iter().map(|bug| bug.name()));
    let bugs: Vec<&str> =
        if only.is_empty() { all.collect() } else { only.iter().map(String::as_str).collect() };
    let mut caught_all = true;
    println!("| bug | caught in | first seed | by |");
    println!("|---|--:|--:|---|");
    for bug in bugs {
        plant_named(bug).context("read --bug")?;
        if ShareBug::ALL.iter().any(|known| known.name() == bug) {
            let failed: Vec<_> =
                overshooting(from..from + seeds).take(if first { 1 } else { usize::MAX }).collect();
            let tried = failed.first().filter(|_| first).map_or(seeds, |seed| seed - from + 1);
            let by_model = shares::explore(MODEL_DEPTH).counterexample.is_some();
            // The model has two regions, without refill leases, and no sidecars with fallback shares.
            let beyond_model = [
                ShareBug::RefillLeaseOverrun,
                // A region's refill rate moves to the others, or back, before the old leases have expired.
                ShareBug::ReassignedEarly,
                ShareBug::RestoredEarly,
                ShareBug::FallbackStartsFull,
                ShareBug::SlotTtlFromReply,
            ];
            caught_all &=
                if beyond_model.map(ShareBug::name).contains(&bug) { !failed.is_empty() } else { by_model };
            let seed = failed.first().map_or("-".to_owned(), u64::to_string);
            println!(
                "| {bug} | {} of {tried} | {seed} | {} |",
                failed.len(),
                if by_model { "the exhaustive model" } else { "random scenarios" }
            );
            continue;
        }
        let results = sweep(from, seeds, seconds, cores(), first);
        let by_model = write_behind_bugs.contains(&bug) && explore(MODEL_DEPTH).counterexample.is_some();
        caught_all &= !results.failed.is_empty() && (by_model || !write_behind_bugs.contains(&bug));
        let mut by = std::collections::BTreeMap::<&str, u64>::new();
        for failed in &results.failed {
            let names: std::collections::BTreeSet<&str> =
                failed.findings.iter().map(|f| f.invariant).collect();
            names.into_iter().for_each(|name| *by.entry(name).or_default() += 1);
        }
        let by = by.into_iter().map(|(name, times)| format!("{name} ({times})"));
        let by: Vec<String> = by.chain(by_model.then(|| "the exhaustive model".to_owned())).collect();
        let seed = results.failed.first().map_or("-".to_owned(), |failed| failed.seed.to_string());
        println!("| {bug} | {} of {} | {seed} | {} |", results.failed.len(), results.worlds, by.join(", "));
    }
    Ok(code(caught_all))
}
