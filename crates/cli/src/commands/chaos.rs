//! `leasehold chaos`: injects faults into a local cluster, or measures the user's endpoints, and reports by rule.

mod endpoints;
mod show;
mod traffic;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use leasehold_chaos::{Progress, Report, Runner, Scenario, Settings, Verdict};
use leasehold_service::files::read_text;

use super::round_trips::RoundTrips;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use crate::remote::parse_duration;

const DEFAULT_SCENARIO: &str = "kill-owners";
const SCENARIO_BYTES_MAX: usize = 1 << 20;

/// The round trip between regions unless `--rtt` gives one.
const ROUND_TRIP: Duration = Duration::from_millis(40);

/// How long endpoints are measured by default, and how long any phase may last.
const MEASURE_FOR: Duration = Duration::from_secs(30);
const DURATION_MAX: Duration = Duration::from_secs(3_600);

/// The exit code that shells use for SIGINT.
const INTERRUPTED: u8 = 130;

/// Arguments of `leasehold chaos`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  leasehold chaos --rules api.yaml
  leasehold chaos --rules api.yaml --traffic access.log --regions eu,us
  leasehold chaos --rules api.yaml --endpoint 127.0.0.1:7680 --duration 2m

Exit codes: 0 passed, 10 a guarantee or threshold was violated, 1 skipped, inconclusive or an error, 2 bad usage.")]
pub(crate) struct Args {
    /// Built-in scenarios, TOML files, `short` or `all` [default: kill-owners].
    #[arg(value_name = "SCENARIO", conflicts_with = "endpoint")]
    scenarios: Vec<String>,
    /// List the built-in scenarios.
    #[arg(long)]
    list: bool,
    /// Print the file of a built-in scenario, to start your own from.
    #[arg(long, value_name = "SCENARIO")]
    print: Option<String>,
    /// How long to inject faults, or to measure endpoints [default: the scenario's, or 30s].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    duration: Option<Duration>,
    /// Seeds faults and traffic [default: 1; with --endpoint random, so that keys are new].
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Where to write the HTML report.
    #[arg(long, default_value = "leasehold-chaos.html", value_name = "FILE")]
    report: PathBuf,
    /// Keep each run's history and logs in this folder.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Run nothing: check and report these history.jsonl files again.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["scenarios", "rules", "out", "Thresholds"])]
    history: Vec<PathBuf>,
    /// Check that the scenarios catch the bugs of a `planted` build. The arguments name bugs.
    #[arg(long, hide = true)]
    planted: bool,
    #[command(flatten)]
    traffic: traffic::Args,
    #[command(flatten)]
    cluster: Cluster,
    #[command(flatten)]
    thresholds: Thresholds,
    #[command(flatten)]
    endpoints: endpoints::Args,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Cluster")]
struct Cluster {
    /// Nodes to start [default: the scenario's, or 3 per region].
    #[arg(long, value_name = "N", conflicts_with = "endpoint")]
    nodes: Option<usize>,
    /// Sidecars to start. With 0, the traffic of --rules goes to the nodes.
    #[arg(long, value_name = "N", conflicts_with = "endpoint")]
    sidecars: Option<usize>,
    /// Spread the processes over these regions.
    #[arg(long, value_name = "A,B", value_delimiter = ',', conflicts_with = "endpoint")]
    regions: Vec<String>,
    /// Round-trip times between regions: 80ms for all pairs, or eu-us=80ms for one [default: 40ms].
    #[arg(long, value_name = "[A-B=]TIME,...", value_delimiter = ',')]
    rtt: Vec<String>,
    /// Use loopback even as root, instead of network namespaces.
    #[arg(long)]
    loopback: bool,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Exit code")]
struct Thresholds {
    /// Fail if a rule has more false denials in a healthy cluster.
    #[arg(long, value_name = "N")]
    max_false_denials: Option<u64>,
    /// Fail if a rule has more fail-open admissions.
    #[arg(long, value_name = "N")]
    max_fail_open: Option<u64>,
    /// Fail if a failover takes longer.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    max_failover: Option<Duration>,
    /// Do not fail for scenarios that this machine cannot run, if another one ran.
    #[arg(long)]
    allow_skipped: bool,
}

fn duration(text: &str) -> Result<Duration, String> {
    let length = parse_duration(text)?;
    (Duration::from_secs(1)..=DURATION_MAX)
        .contains(&length)
        .then_some(length)
        .ok_or("write 1s to 1h".to_owned())
}

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    if let Some(name) = &args.print {
        output::raw(Scenario::text(name).map_err(Failure::usage)?);
        return Ok(Outcome::Done);
    }
    if args.list {
        return show::list(format);
    }
    if args.report.is_dir() || !Path::new(".").join(&args.report).parent().is_some_and(Path::is_dir) {
        let error = anyhow!("--report: cannot write {}", args.report.display());
        return Err(Failure::usage(error).with_next_step("name a file in a folder that exists"));
    }
    if !args.history.is_empty() {
        let runs = args.history.iter().map(|file| Report::read(file)).collect::<anyhow::Result<Vec<_>>>()?;
        return finish(args, &runs, format);
    }
    let on_loopback = args.cluster.loopback || args.endpoints.are_given();
    // Runs this program again as an isolated child. Only that child gets `None`, and continues.
    if let Some(code) = leasehold_chaos::enter(on_loopback).context("cannot start the harness")? {
        return Ok(Outcome::Exit(code));
    }
    let outcome =
        leasehold_chaos::interruptible(execute(args, format)).context("cannot start the harness")?;
    outcome.unwrap_or(Ok(Outcome::Exit(ExitCode::from(INTERRUPTED))))
}

async fn execute(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let style = ProgressStyle::with_template("{spinner} {elapsed}").context("the progress template")?;
    let bar = ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear);
    let printer = bar.clone();
    let mut runner =
        Runner::new(Progress::new(move |line| printer.suspend(|| output::note(output::visible(line)))));
    runner.seed = args
        .seed
        .unwrap_or_else(|| if args.endpoints.are_given() { rand::random::<u32>().into() } else { 1 });
    (runner.out, runner.version) = (args.out.clone(), super::version().to_owned());
    if args.planted {
        return planted(&runner, &args.scenarios).await;
    }
    let mut runs = Vec::new();
    let tick = || bar.enable_steady_tick(Duration::from_millis(200));
    if args.endpoints.are_given() {
        let mut settings = args.settings(&args.endpoints.regions())?;
        settings.round_trip =
            settings.pair_round_trips.iter().map(|(_, time)| *time).max().max(settings.round_trip);
        let (length, round_trip) =
            (args.duration.unwrap_or(MEASURE_FOR), settings.round_trip.unwrap_or_default());
        let workload =
            args.traffic.workload(length, round_trip, runner.seed)?.context("--endpoint needs --rules")?;
        let endpoints = args.endpoints.connect().await?;
        tick();
        runs.push(runner.measure(endpoints, workload, length, &settings).await?);
    } else {
        let scenarios = scenarios(args)?;
        let longest = |of: fn(&Scenario) -> Duration| scenarios.iter().map(of).max().unwrap_or_default();
        // Recovery may take a little longer than planned.
        let length = longest(Scenario::length) * 5 / 4;
        let workload = args.traffic.workload(length, longest(Scenario::round_trip), runner.seed)?;
        tick();
        for scenario in &scenarios {
            runs.push(runner.run(scenario, workload.clone()).await?);
        }
    }
    bar.finish_and_clear();
    finish(args, &runs, format)
}

impl Args {
    /// `--rtt` names pairs of `regions`, unless `--regions` replaces those.
    fn settings(&self, regions: &[String]) -> Result<Settings, Failure> {
        let (cluster, mut settings) = (&self.cluster, Settings::default());
        settings.user_rules = self.traffic.has_rules();
        settings.duration = self.duration;
        (settings.nodes, settings.sidecars) = (cluster.nodes, cluster.sidecars);
        settings.regions.clone_from(&cluster.regions);
        let regions = if cluster.regions.is_empty() { regions } else { &cluster.regions };
        let RoundTrips { default, pairs } = RoundTrips::read(&cluster.rtt, regions, DURATION_MAX)?;
        settings.pair_round_trips = pairs
            .into_iter()
            .map(|((a, b), time)| ([regions[a].clone(), regions[b].clone()], time))
            .collect();
        settings.round_trip = default.or((cluster.regions.len() > 1).then_some(ROUND_TRIP));
        settings.false_denials_max = self.thresholds.max_false_denials;
        settings.fail_open_max = self.thresholds.max_fail_open;
        settings.failover_max = self.thresholds.max_failover;
        Ok(settings)
    }
}

fn scenarios(args: &Args) -> Result<Vec<Scenario>, Failure> {
    let named = args.scenarios.iter().flat_map(|word| Scenario::expand(word));
    let read = |name: &str| {
        let scenario = if name.ends_with(".yaml") || name.ends_with(".yml") {
            return Err(anyhow!("{name}: scenarios are TOML; for a rule file, write --rules {name}"));
        } else if Scenario::text(name).is_err() && Path::new(name).exists() {
            let text = read_text(Path::new(name), SCENARIO_BYTES_MAX);
            Scenario::read(name, &text.with_context(|| format!("cannot read {name} as UTF-8 text"))?)
        } else {
            Scenario::named(name)
        };
        Ok(scenario?)
    };
    named
        .chain(args.scenarios.is_empty().then_some(DEFAULT_SCENARIO))
        .map(|name| {
            let scenario = read(name).map_err(Failure::usage)?;
            let settings = args.settings(scenario.regions())?;
            scenario.with(&settings).map_err(Failure::usage)
        })
        .collect()
}

fn finish(args: &Args, runs: &[Report], format: Format) -> Result<Outcome, Failure> {
    let ran = runs.iter().any(|run| run.verdict != Verdict::Skipped);
    let affects_exit_code =
        |verdict: &Verdict| !(args.thresholds.allow_skipped && *verdict == Verdict::Skipped);
    let verdict =
        runs.iter().map(|run| run.verdict).filter(affects_exit_code).max().unwrap_or(Verdict::Skipped);
    let report = ran.then_some(&*args.report);
    let written = report.map(|file| std::fs::write(file, leasehold_chaos::html(runs))).transpose();
    show::runs(runs, verdict, report.filter(|_| written.is_ok()), format);
    written.with_context(|| format!("cannot write {}", args.report.display()))?;
    Ok(match verdict {
        Verdict::Passed => Outcome::Done,
        Verdict::Skipped | Verdict::Inconclusive => Outcome::Exit(ExitCode::FAILURE),
        Verdict::Failed => Outcome::Unhealthy,
    })
}

/// Switches each bug on in turn, runs its scenario, and prints whether the harness caught it.
async fn planted(runner: &Runner, bugs: &[String]) -> Result<Outcome, Failure> {
    if cfg!(not(feature = "planted")) {
        return Err(Failure::usage(anyhow!("--planted needs a build with `--features planted`")));
    }
    let trials = runner.catch(bugs).await?;
    let rows = trials.iter().map(|trial| {
        let (after, reason) = match &trial.caught {
            Some((after, reason)) => (format!("{:.1} s", after.as_secs_f64()), reason.clone()),
            None => ("NOT CAUGHT".to_owned(), String::new()),
        };
        vec![trial.bug.to_string(), trial.scenario.to_owned(), after, reason]
    });
    let columns = [
        output::text("bug"),
        output::text("scenario"),
        output::number("caught after"),
        output::text("reason"),
    ];
    output::raw(&output::table(&columns, rows));
    Ok(if trials.iter().all(|trial| trial.caught.is_some()) { Outcome::Done } else { Outcome::MistakesFound })
}
