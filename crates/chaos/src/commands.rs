//! The commands that run something: scenarios one after the other, alone on the machine as far as that is in their hands.

mod planted;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use crate::kit::Deadline;
use anyhow::{Context as _, bail};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use crate::check::{Checked, Verdict};
use crate::history::History;
use crate::isolate;
use crate::report::{HISTORY, Reported, report, table};
use crate::run::{Order, Ran, run, say};
use crate::scenario::{Need, Scenario, names, short};

/// How shells name what was interrupted.
const INTERRUPTED: u8 = 130;

/// What to run.
#[derive(Clone, Debug)]
pub struct RunArgs {
    /// Names of scenarios, TOML files, `all` or `short`.
    pub scenarios: Vec<String>,
    /// Seeds every random choice.
    pub seed: u64,
    /// Replaces the length of the fault phase.
    pub minutes: Option<f64>,
    /// Where runs are kept.
    pub out: PathBuf,
    /// Do not create namespaces.
    pub loopback: bool,
}

/// What became of one scenario.
#[derive(Debug, Default)]
struct Outcome {
    verdict: Option<Verdict>,
    line: String,
    /// What this machine lacks for it.
    skipped: Option<Need>,
    /// Into the trouble, when the first promise was broken.
    broken_after: Option<Duration>,
    reported: Option<Reported>,
}

/// Runs scenarios.
///
/// # Errors
/// When one doesn't exist, has a mistake or can't be run.
pub fn run_scenarios(args: &RunArgs) -> anyhow::Result<ExitCode> {
    let scenarios = named(&args.scenarios)?;
    if let Some(code) = isolate::enter(args.loopback).context("starting a run of its own")? {
        return Ok(code);
    }
    let (seed, minutes) = (args.seed, args.minutes);
    let orders = scenarios
        .into_iter()
        .map(|scenario| (scenario, Order { seed, minutes, out: args.out.clone(), planted: None }));
    interruptible(run_all(orders.collect()))
}

/// Runs what bugs were planted for.
///
/// # Errors
/// As [`run_scenarios`].
pub fn run_planted(args: &RunArgs) -> anyhow::Result<ExitCode> {
    if let Some(code) = isolate::enter(false).context("starting a run of its own")? {
        return Ok(code);
    }
    interruptible(planted::run(args.clone()))
}

/// Names, and what each is about.
pub fn list() -> anyhow::Result<String> {
    let mut lines = Vec::new();
    for name in names() {
        let scenario = Scenario::named(name)?;
        let needs: Vec<&str> = scenario.needs().into_iter().map(|need| need.name()).collect();
        let needs = if needs.is_empty() { String::new() } else { format!(" (needs {})", needs.join(", ")) };
        let mark = if short().contains(&name) { "*" } else { " " };
        lines.push(format!("{mark} {name:<18} {}{needs}", scenario.about));
    }
    lines.push("* in the short list".to_owned());
    Ok(lines.join("\n"))
}

fn named(wanted: &[String]) -> anyhow::Result<Vec<Scenario>> {
    let mut found = Vec::new();
    for name in wanted {
        match name.as_str() {
            "all" => found.extend(names().map(str::to_owned)),
            "short" => found.extend(short().iter().map(|name| (*name).to_owned())),
            one => found.push(one.to_owned()),
        }
    }
    found.iter().map(|name| one_of(name)).collect()
}

/// A scenario by its name, or from a file.
fn one_of(name: &str) -> anyhow::Result<Scenario> {
    let path = Path::new(name);
    if path.extension().is_none_or(|extension| extension != "toml") {
        return Ok(Scenario::named(name)?);
    }
    let text = fs::read_to_string(path).with_context(|| format!("read the scenario {name}"))?;
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    Ok(Scenario::read(&stem, &text)?)
}

/// Runs something to its end, or until this process is told to stop: then everything that it started is ended.
fn interruptible(work: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        tokio::select! {
            done = work => done,
            _ = terminate.recv() => Ok(ExitCode::from(INTERRUPTED)),
            _ = interrupt.recv() => Ok(ExitCode::from(INTERRUPTED)),
        }
    })
}

async fn run_all(orders: Vec<(Scenario, Order)>) -> anyhow::Result<ExitCode> {
    let (count, began) = (orders.len(), Deadline::after(Duration::ZERO));
    let out = orders.first().map(|(_, order)| order.out.clone()).unwrap_or_default();
    let (mut lines, mut reports, mut skipped) = (Vec::new(), Vec::new(), Vec::new());
    let mut worst = Verdict::Kept;
    for (scenario, order) in orders {
        let name = scenario.name.clone();
        let outcome = one(scenario, order).await?;
        skipped.extend(outcome.skipped.map(|need| (name, need.name())));
        worst = worst.max(outcome.verdict.unwrap_or(Verdict::NoResult));
        lines.push(outcome.line);
        reports.extend(outcome.reported);
    }
    if !reports.is_empty() {
        table(&out, &reports, &skipped)?;
    }
    say(&format!("\n{count} scenarios in {:.0} s", began.elapsed().as_secs_f64()));
    for line in &lines {
        say(line);
    }
    Ok(if worst == Verdict::Kept { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

/// Runs one scenario and holds its history against everything. What panics in it is its outcome.
async fn one(scenario: Scenario, order: Order) -> anyhow::Result<Outcome> {
    let (name, seed, began) = (scenario.name.clone(), order.seed, Deadline::after(Duration::ZERO));
    say(&format!("==> {name}, seed {seed}: {}", scenario.about));
    // A task of its own: dropped with this future, it takes its processes along.
    let mut task = JoinSet::new();
    task.spawn(async move { run(&scenario, &order).await });
    let ran = match task.join_next().await {
        Some(Ok(ran)) => ran?,
        Some(Err(panic)) => {
            say(&format!("{name}: {panic}"));
            let line = format!("{name:<18} BROKEN: the run ended early, see above");
            return Ok(Outcome { verdict: Some(Verdict::Broken), line, ..Outcome::default() });
        }
        None => bail!("nothing ran"),
    };
    let folder = match ran {
        Ran::Done(folder) => folder,
        Ran::Skipped(need) => {
            let line = format!("{name:<18} skipped: needs {}", need.name());
            say(&line);
            return Ok(Outcome { line, skipped: Some(need), ..Outcome::default() });
        }
    };
    let reported = report(&folder)?;
    let history = History::read(&folder.join(HISTORY))?;
    let verdict = reported.checked.verdict();
    say(&reported.checked.to_string());
    let took = began.elapsed().as_secs();
    let line = format!("{name:<18} {verdict} in {took} s, seed {seed}");
    say(&line);
    let broken_after = first_finding(&history, &reported.checked);
    Ok(Outcome { verdict: Some(verdict), line, skipped: None, broken_after, reported: Some(reported) })
}

/// Into the trouble, when the first promise was broken: at the end of the run, where nobody knows. `None`: none was.
fn first_finding(history: &History, checked: &Checked) -> Option<Duration> {
    let begin = history.began(crate::history::PhaseName::Trouble).unwrap_or(0);
    let at = |finding: &crate::check::Finding| finding.at.unwrap_or_else(|| history.end());
    let first = checked.findings.iter().flat_map(|(_, findings)| findings).map(at).min()?;
    Some(Duration::from_nanos(first.saturating_sub(begin)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_may_be_a_file_of_the_users_own() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("mine.toml");
        fs::write(&file, include_str!("../scenarios/quiet.toml")).expect("there is room");
        let wanted = [file.display().to_string(), "quiet".to_owned()];
        let names: Vec<String> =
            named(&wanted).expect("both are there").into_iter().map(|scenario| scenario.name).collect();
        assert_eq!(names, ["mine", "quiet"]);
        fs::write(&file, "about = 5").expect("there is room");
        let mistake = named(&wanted).expect_err("it has a mistake").to_string();
        assert!(mistake.starts_with("mine.toml: about: "), "{mistake}");
        let missing = named(&["nowhere/x.toml".to_owned()]).expect_err("there is none").to_string();
        assert_eq!(missing, "read the scenario nowhere/x.toml");
    }
}
