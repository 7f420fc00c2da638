//! Compares leasing with other ways to share a limit: 12 holders in 3 regions, 60–150 ms apart, in virtual time over
//! the real ledger and wallet.
//!
//! Run it with `just bench-leases`. Tables are deterministic for a seed. It fails if brokered leases miss one of their
//! goals, or if leases over-admit in any table.

#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]

mod sim;

use std::process::ExitCode;

use sim::{ALL, COLUMNS, PolicyKind, Report, Workload};

const USUAL: Workload = Workload {
    keys: 40,
    per_second: 6_000,
    limit_per_second: 300,
    limit_burst: 300,
    bursts: true,
    seconds: 20,
    seed: 1,
};
const LEASES: [PolicyKind; 2] = [PolicyKind::Leases, PolicyKind::Brokers];

/// What leases through brokers may cost on the usual workload.
struct Goal {
    what: &'static str,
    figure: fn(&Report) -> f64,
    most: f64,
}

const GOALS: [Goal; 4] = [
    Goal { what: "WAN calls of 1000 decisions", figure: Report::wan_per_1000, most: 50.0 },
    Goal { what: "% undershoot", figure: Report::undershoot_percent, most: 3.0 },
    Goal { what: "% overshoot", figure: Report::overshoot_percent, most: 0.0 },
    Goal { what: "ms added on average", figure: Report::added_ms, most: 3.0 },
];

fn main() -> ExitCode {
    let hot = Workload { keys: 6, ..USUAL };
    let smooth = Workload { bursts: false, ..USUAL };
    let usual = table("with bursts", USUAL, &ALL, false);
    let others = [
        table("smooth", smooth, &LEASES, false),
        table("hot keys only", hot, &LEASES, false),
        table("with bursts and six owner crashes", USUAL, &LEASES, true),
    ];
    let leases = others.iter().flatten().chain(&usual).filter(|(which, _)| LEASES.contains(which));
    let exact = leases.filter(|(_, report)| report.overshoot_ppm > 0).count() == 0;
    let (_, brokers) =
        usual.iter().find(|(which, _)| *which == PolicyKind::Brokers).expect("it is among all");
    let missed = GOALS.iter().filter(|goal| !goal.judge(brokers)).count();
    if exact && missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Goal {
    /// Says whether it is met.
    fn judge(&self, report: &Report) -> bool {
        let Self { what, figure, most } = self;
        let figure = figure(report);
        let met = figure <= *most;
        let verdict = if met { "met".to_owned() } else { format!("missed by {:.2}", figure - most) };
        println!("with brokers and bursts, {figure:.2} {what}, at most {most}: {verdict}");
        met
    }
}

/// Prints a table and returns its reports.
fn table(
    title: &str,
    workload: Workload,
    policies: &[PolicyKind],
    crashes: bool,
) -> Vec<(PolicyKind, Report)> {
    let Workload { keys, per_second, limit_per_second, limit_burst, seconds, seed, .. } = workload;
    println!(
        "{title}: {per_second} requests a second for {keys} keys, each limited to {limit_per_second} a second"
    );
    println!("and {limit_burst} at once; {seconds} s from a cold start, seed {seed}");
    println!("| policy {COLUMNS}");
    println!("|---|--:|--:|--:|--:|--:|--:|--:|--:|");
    let mut reports = Vec::new();
    for &which in policies {
        let report = sim::run(which, workload, crashes);
        println!("| {} {report}", which.name());
        reports.push((which, report));
    }
    println!();
    reports
}
