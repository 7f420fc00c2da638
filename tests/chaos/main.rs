//! `leasehold-chaos`: the command line of release 0.1.0, over the harness behind `leasehold chaos`.
//!
//! Exit codes: 0 every run passed or was skipped, 1 one failed or was inconclusive, 2 an error, 130 interrupted.

#![expect(clippy::print_stdout, reason = "a command prints its results")]

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Parser};
use leasehold_chaos::{Progress, Report, Runner, Scenario, Settings, Verdict};
use leasehold_tests::binary::leasehold;
use leasehold_tests::require::is_required;

const HISTORY: &str = "history.jsonl";
const INTERRUPTED: u8 = 130;

/// Injects faults into a real cluster and checks its guarantees. `leasehold chaos` has more options.
#[derive(Debug, Parser)]
#[command(name = "leasehold-chaos")]
enum Command {
    /// Run scenarios
    Run(RunArgs),
    /// List the built-in scenarios
    List,
    /// Check that the scenarios catch known bugs
    Planted(PlantedArgs),
    /// Check a run's history.jsonl
    Check { history: PathBuf },
    /// Write a report for each DIR/RUN/history.jsonl, and one for all
    Report { dir: PathBuf },
}

#[derive(Debug, Args)]
struct RunArgs {
    /// Built-in scenarios, files that end in .toml, `short` or `all`
    #[arg(required = true)]
    scenarios: Vec<String>,
    /// Seeds faults and traffic
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long to inject faults [default: the scenario's]
    #[arg(long)]
    minutes: Option<f64>,
    /// Where to keep the runs
    #[arg(long, default_value = "target/chaos")]
    out: PathBuf,
    /// Use loopback, and skip the scenarios that need network namespaces
    #[arg(long)]
    loopback: bool,
}

#[derive(Debug, Args)]
struct PlantedArgs {
    /// Names of bugs [default: all that have a scenario]
    bugs: Vec<String>,
    /// A binary that was built with `--features planted`
    #[arg(long)]
    bin: PathBuf,
    /// Seeds faults and traffic
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Where to keep the runs
    #[arg(long, default_value = "target/chaos/planted")]
    out: PathBuf,
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(args) => run(&args),
        Command::List => list(),
        Command::Planted(args) => planted(&args),
        Command::Check { history } => Report::read(&history).map(|run| conclude(&[run])),
        Command::Report { dir } => report(&dir),
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

fn run(args: &RunArgs) -> Result<ExitCode> {
    let mut settings = Settings::default();
    let duration = args.minutes.map(|minutes| Duration::try_from_secs_f64((60.0 * minutes).ceil()));
    settings.duration = duration.transpose().context("--minutes")?;
    let names = args.scenarios.iter().flat_map(|word| Scenario::expand(word));
    let scenarios = names.map(|name| Ok(scenario(name)?.with(&settings)?)).collect::<Result<Vec<_>>>()?;
    if env::var_os("LEASEHOLD_BIN").is_none() {
        // Built now, because cargo has no network inside the namespaces.
        let mut again = std::process::Command::new(env::current_exe()?);
        return Err(again.args(env::args_os().skip(1)).env("LEASEHOLD_BIN", leasehold()).exec().into());
    }
    let runner = runner(leasehold(), args.seed, &args.out)?;
    isolated(args.loopback, async {
        let mut runs = Vec::new();
        for scenario in &scenarios {
            let run = runner.run(scenario, None).await?;
            if run.verdict == Verdict::Skipped {
                let reason = run.reasons.concat();
                if let Some(need) =
                    reason.split([' ', '(', ')']).find(|word| !word.is_empty() && is_required(word))
                {
                    bail!("{} {reason}, and LEASEHOLD_REQUIRE lists {need}", run.scenario);
                }
            } else {
                write(&args.out.join(format!("{}-{}", run.scenario, run.seed)), std::slice::from_ref(&run))?;
            }
            runs.push(run);
        }
        write(&args.out, &runs)?;
        Ok(conclude(&runs))
    })
}

fn scenario(name: &str) -> Result<Scenario> {
    if Path::new(name).extension().is_none_or(|extension| extension != "toml") {
        return Ok(Scenario::named(name)?);
    }
    Ok(Scenario::read(name, &fs::read_to_string(name).with_context(|| format!("cannot read {name}"))?)?)
}

fn list() -> Result<ExitCode> {
    for name in Scenario::expand("all") {
        let scenario = Scenario::named(name)?;
        let mark = if Scenario::expand("short").contains(&name) { '*' } else { ' ' };
        let needs: String = scenario.requirements().iter().map(|need| format!(" (needs {need})")).collect();
        println!("{mark} {name:<18} {}{needs}", scenario.about());
    }
    println!("* in the short list");
    Ok(ExitCode::SUCCESS)
}

fn planted(args: &PlantedArgs) -> Result<ExitCode> {
    let runner = runner(&args.bin, args.seed, &args.out)?;
    isolated(false, async {
        let trials = runner.catch(&args.bugs).await?;
        for trial in &trials {
            let after = trial.caught.as_ref().map(|(after, _)| format!("{:.1} s", after.as_secs_f64()));
            println!(
                "{:<28} {:<18} {}",
                trial.bug.name(),
                trial.scenario,
                after.as_deref().unwrap_or("NOT CAUGHT")
            );
        }
        Ok(u8::from(trials.iter().any(|trial| trial.caught.is_none())).into())
    })
}

fn report(dir: &Path) -> Result<ExitCode> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let mut folders = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    folders.sort();
    let mut runs = Vec::new();
    for folder in folders.iter().filter(|folder| folder.join(HISTORY).is_file()) {
        let run = Report::read(&folder.join(HISTORY))?;
        write(folder, std::slice::from_ref(&run))?;
        runs.push(run);
    }
    ensure!(!runs.is_empty(), "no {HISTORY} in the folders of {}", dir.display());
    write(dir, &runs)?;
    println!("{}", dir.join("report.md").display());
    Ok(exit_code(&runs))
}

fn runner(program: &Path, seed: u64, out: &Path) -> Result<Runner> {
    ensure!(program.is_file(), "{} is not a file: build it first", program.display());
    let mut runner = Runner::new(Progress::new(|line| eprintln!("{line}")));
    (runner.program, runner.seed, runner.out) = (Some(program.canonicalize()?), seed, Some(out.to_owned()));
    env!("CARGO_PKG_VERSION").clone_into(&mut runner.version);
    Ok(runner)
}

/// Runs `work` in a copy of this process that leaves nothing behind, however it ends.
fn isolated(on_loopback: bool, work: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    match leasehold_chaos::enter(on_loopback).context("cannot start the harness")? {
        Some(code) => Ok(code),
        None => leasehold_chaos::interruptible(work)?.unwrap_or(Ok(INTERRUPTED.into())),
    }
}

fn write(folder: &Path, runs: &[Report]) -> Result<()> {
    let markdown = format!("# Chaos runs\n\n{}\n[Figures and plots](report.html)\n", summary(runs));
    fs::create_dir_all(folder)
        .and_then(|()| fs::write(folder.join("report.md"), markdown))
        .and_then(|()| fs::write(folder.join("report.html"), leasehold_chaos::html(runs)))
        .with_context(|| format!("cannot write the report in {}", folder.display()))
}

fn summary(runs: &[Report]) -> String {
    let item = |run: &Report| {
        let reasons: String = run.reasons.iter().map(|reason| format!("  - {reason}\n")).collect();
        format!("- {}, seed {}: {}\n{reasons}", run.scenario, run.seed, run.verdict.name())
    };
    runs.iter().map(item).collect()
}

fn conclude(runs: &[Report]) -> ExitCode {
    print!("{}", summary(runs));
    exit_code(runs)
}

fn exit_code(runs: &[Report]) -> ExitCode {
    u8::from(runs.iter().any(|run| matches!(run.verdict, Verdict::Inconclusive | Verdict::Failed))).into()
}
