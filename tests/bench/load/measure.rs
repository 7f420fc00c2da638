//! One round of one row, on servers started for it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::time::sleep;

use crate::Options;
use crate::generator::{Generator, Run};
use crate::protocol::Protocol;
use crate::report::{Figure, Sample};
use crate::rows::{Load, Pace, Row, Scenario};
use crate::rules::Kind;
use crate::servers::Servers;

const WARM_UP: Duration = Duration::from_secs(1);
/// For followers to apply what their leaders have, and for leases to be returned.
const SETTLE: Duration = Duration::from_secs(2);
const FILL_WITHIN: Duration = Duration::from_secs(900);
const HANDOVERS_WITHIN: Duration = Duration::from_secs(60);
/// Envoy's default.
const PROXY_TIMEOUT: Duration = Duration::from_millis(20);
/// Log entries between snapshots during the stall measurement. With the default, snapshots are minutes apart.
const SNAPSHOT_EVERY: u32 = 300;
/// The stall measurement covers this many snapshots, and fails after `SNAPSHOTS_WITHIN`.
const SNAPSHOTS_MIN: usize = 16;
const SNAPSHOTS_WITHIN: Duration = Duration::from_secs(120);

pub(crate) async fn run(row: &Row, options: &Options) -> Result<Sample> {
    let mut servers = Servers::start(row, options)?;
    match row.scenario {
        Scenario::Plain => plain(row, &servers, options).await,
        Scenario::Flood(flood) => flooded(row, flood, &servers, options).await,
        Scenario::RollingRestart => restarted(row.load, servers).await,
        Scenario::Resident(probe) => {
            let bytes_per_key = fill(row.load, &servers).await?;
            let mut sample = plain(row, &servers, options).await?;
            sample.insert(Figure::BytesPerKey, bytes_per_key);
            servers.start_nodes(Some(SNAPSHOT_EVERY))?;
            sample.insert(Figure::StallMs, longest_stall_ms(probe, &servers).await?);
            Ok(sample)
        }
    }
}

async fn plain(row: &Row, servers: &Servers, options: &Options) -> Result<Sample> {
    let mut generator = Generator::connect(row.load, &servers.addresses).await?;
    generator.run(WARM_UP).await?;
    let attached = options.attach.as_ref().map(|command| {
        let variables = [("PIDS", servers.pids()), ("ROW", row.name.replace('/', "-"))];
        Command::new("sh").args(["-c", command]).envs(variables).spawn().context("run --attach")
    });
    let attached = attached.transpose()?;
    let before = servers.cpu_time();
    let run = generator.run(Duration::from_secs(options.seconds)).await;
    let cpu_s = (servers.cpu_time() - before).as_secs_f64();
    if let Some(mut attached) = attached {
        ensure!(attached.wait()?.success(), "the command of --attach failed");
    }
    let run = run?;
    ensure!(
        run.tally.denied == 0 || row.load.rule.kind == Kind::Given,
        "{} checks were denied; use fewer --seconds",
        run.tally.denied
    );
    Ok(Sample::from([
        (Figure::Rate, run.decisions_per_s()),
        (Figure::CpuUs, cpu_s * 1e6 / run.tally.decided() as f64),
        (Figure::Cores, cpu_s / run.took.as_secs_f64()),
        (Figure::P50Ms, run.latency_ms(50)),
        (Figure::P99Ms, run.latency_ms(99)),
        (Figure::Failed, run.tally.failed as f64),
        (Figure::FailedReports, run.tally.failed_reports as f64),
    ]))
}

/// Counts the log entries of the flood alone, then measures the legal load beside it.
async fn flooded(row: &Row, flood: Load, servers: &Servers, options: &Options) -> Result<Sample> {
    let mut flood = Generator::connect(flood, &servers.addresses).await?;
    flood.run(WARM_UP).await?;
    let before = servers.log_entries().await;
    let alone = flood.run(WARM_UP).await?;
    let entries = servers.log_entries().await - before;
    ensure!(alone.tally.allowed == 0, "{} checks of the flood were allowed", alone.tally.allowed);
    let time = WARM_UP + Duration::from_secs(options.seconds);
    let (mut sample, beside) = tokio::try_join!(plain(row, servers, options), flood.run(time))?;
    // Most of the CPU time went to the flood.
    sample.remove(&Figure::CpuUs);
    sample.insert(Figure::FloodRate, beside.decisions_per_s());
    sample.insert(Figure::LogEntries, entries as f64);
    Ok(sample)
}

/// Measures from the first node's stop until every shard is back with its preferred leader.
async fn restarted(load: Load, mut servers: Servers) -> Result<Sample> {
    let mut generator = Generator::connect(load, &servers.addresses).await?;
    generator.run(WARM_UP).await?;
    let restart = tokio::task::spawn_blocking(move || servers.restart_in_turn().map(|()| servers));
    let mut run = Run::default();
    while !restart.is_finished() {
        run.merge(generator.run(SETTLE).await?);
    }
    let servers = restart.await??;
    run.merge(until_preferred_leaders(&mut generator, &servers).await?);
    Ok(Sample::from([
        (Figure::Rate, run.decisions_per_s()),
        (Figure::P50Ms, run.latency_ms(50)),
        (Figure::P99Ms, run.latency_ms(99)),
        (Figure::Failed, run.tally.failed as f64),
        (Figure::LatePerMillion, run.share_slower_than(PROXY_TIMEOUT) * 1e6),
        (Figure::StallMs, run.latency_ms(100)),
    ]))
}

/// After a restart, shards are handed back to their preferred leaders one at a time.
async fn until_preferred_leaders(generator: &mut Generator, servers: &Servers) -> Result<Run> {
    let mut run = Run::default();
    loop {
        run.merge(generator.run(SETTLE).await?);
        if servers.has_preferred_leaders().await? {
            return Ok(run);
        }
        ensure!(run.took < HANDOVERS_WITHIN, "shards are not led by their preferred leaders");
    }
}

/// Charges every key once, with as many checks in flight as the row's load has. Returns what a node's resident memory grew by, per key.
async fn fill(load: Load, servers: &Servers) -> Result<f64> {
    let load = Load { protocol: Protocol::Batch, batch: load.window, window: 1, pace: Pace::Fill, ..load };
    sleep(SETTLE).await;
    let empty = servers.resident_bytes()?;
    Generator::connect(load, &servers.addresses).await?.run(FILL_WITHIN).await?;
    sleep(SETTLE).await;
    let grown = servers.resident_bytes()?.saturating_sub(empty);
    let keys = servers.keys().await?;
    ensure!(keys * 100 >= u64::from(load.keys) * 99, "the nodes hold only {keys} keys");
    Ok(grown as f64 / keys as f64)
}

/// The latency of the slowest check while nodes write snapshots.
async fn longest_stall_ms(probe: Load, servers: &Servers) -> Result<f64> {
    let mut generator = Generator::connect(probe, &servers.addresses).await?;
    until_preferred_leaders(&mut generator, servers).await?;
    generator.run(WARM_UP).await?;
    let newest = servers.snapshot_times().into_iter().max();
    let mut longest_ms = 0.0_f64;
    for _ in 0..SNAPSHOTS_WITHIN.as_secs() {
        longest_ms = longest_ms.max(generator.run(Duration::from_secs(1)).await?.latency_ms(100));
        if servers.snapshot_times().into_iter().filter(|&time| Some(time) > newest).count() >= SNAPSHOTS_MIN {
            return Ok(longest_ms);
        }
    }
    bail!("the nodes wrote fewer than {SNAPSHOTS_MIN} snapshots in {SNAPSHOTS_WITHIN:?}")
}
