//! The benchmark of the request path: starts real servers on loopback, loads them, and prints each goal as met or missed.
//!
//! `just bench --help` lists the options, and docs/internals/benchmarks.md has the method. Linux only.

#![expect(clippy::print_stdout, reason = "the report is the purpose")]

mod framing;
mod generator;
mod goals;
mod measure;
mod protocol;
mod report;
mod rows;
mod rules;
mod servers;

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;

use report::{Results, RowResult};
use rows::Row;

/// Measures Leasehold beside Redis, envoyproxy/ratelimit, Gubernator, throttlecrab and empty services.
#[derive(Debug, Parser)]
#[command(name = "just bench")]
struct Options {
    /// Groups (`tail`) or single rows (`tail/sidecar`). Default: all.
    rows: Vec<String>,
    /// Print the names of the rows, and run nothing.
    #[arg(long)]
    list: bool,
    /// Each figure is the median of this many rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// Measured time of one round, after a second of warm-up.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Requests per second of the `open`, `steady`, `via` and `restart` rows, and of the probe in `keys`. Goals are judged only at the
    /// default, which saturates slower machines.
    #[arg(long, default_value_t = rows::OPEN_RATE, value_parser = clap::value_parser!(u32).range(100..=100_000))]
    rate: u32,
    /// The first of 40 loopback ports.
    #[arg(long, env = "PORT", default_value_t = 7800, value_parser = clap::value_parser!(u16).range(1024..65000))]
    port: u16,
    /// The folder with the `leasehold` binary. Default: the build that this program is part of.
    #[arg(long, env = "PROGRAMS")]
    programs: Option<PathBuf>,
    /// The `leasehold` binary of an older release: commit 196f4fa for the row `exact/old`, 5b55da0 for `commit/old`.
    #[arg(long, env = "OLD")]
    old: Option<PathBuf>,
    /// A folder to look in for redis-server, ratelimit, gubernator and throttlecrab-server before PATH.
    #[arg(long, env = "PEERS_BIN")]
    peers: Option<PathBuf>,
    /// A rule file over the attributes `user` and `path`, for the rows called `given`.
    #[arg(long)]
    rules: Option<PathBuf>,
    /// Use mTLS between nodes, and from the sidecar to them.
    #[arg(long)]
    mtls: bool,
    /// Make each disk sync of the nodes take this much longer.
    #[arg(long)]
    sync_delay_ms: Option<u32>,
    /// Give gRPC requests this timeout, as a proxy does. Envoy's default is 20.
    #[arg(long)]
    timeout_ms: Option<u16>,
    /// Where servers keep their data; its disk decides what a sync costs. Default: beside this program.
    #[arg(long, env = "BENCH_DIR")]
    dir: Option<PathBuf>,
    /// A shell command to run during each measurement, with the servers' process ids in $PIDS and the row in $ROW:
    /// 'perf record -e cpu-clock -o $ROW.data -p $PIDS sleep 3'.
    #[arg(long, env = "ATTACH")]
    attach: Option<String>,
    /// End the servers with SIGTERM, so that an instrumented build writes its profile.
    #[arg(long)]
    graceful: bool,
}

fn main() -> Result<()> {
    let options = Options::parse();
    let mut rows = select(&options.rows, options.rate)?;
    rows.iter_mut().for_each(|row| row.load.timeout_ms = options.timeout_ms);
    if options.list {
        rows.iter().for_each(|row| println!("{}", row.name));
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut results = Results::default();
    // Rows take turns, so that a machine that slows down affects all of them alike.
    for round in 1..=options.rounds {
        for row in &rows {
            let result = match servers::missing(row, &options) {
                Some(program) => RowResult::Skipped(program),
                None => match runtime.block_on(measure::run(row, &options)) {
                    Ok(sample) => RowResult::Measured(vec![sample]),
                    Err(error) => RowResult::Failed(format!("{error:#}")),
                },
            };
            eprintln!("round {round}: {}", report::line(row.name, &result));
            results.add(row.name, result);
        }
    }
    println!("{}\n\n{}", heading(&options)?, results.table());
    if options.rate == rows::OPEN_RATE {
        println!("{}", goals::table(&results));
    }
    ensure!(!results.has_failures(), "some rows could not be measured");
    Ok(())
}

fn select(names: &[String], open_rate: u32) -> Result<Vec<Row>> {
    let mut rows = rows::all(open_rate);
    for name in names {
        ensure!(rows.iter().any(|row| row.is_selected_by(name)), "no row is called {name}; see --list");
    }
    rows.retain(|row| names.is_empty() || names.iter().any(|name| row.is_selected_by(name)));
    Ok(rows)
}

fn heading(options: &Options) -> Result<String> {
    let cpus = std::fs::read_to_string("/proc/cpuinfo").context("read /proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    Ok(format!(
        "{} cores of {}, shared by servers and generator; medians of {} x {} s; steady load {}/s",
        std::thread::available_parallelism()?,
        model.map_or("an unknown processor", |(_, model)| model),
        options.rounds,
        options.seconds,
        options.rate
    ))
}
