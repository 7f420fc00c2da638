//! The HTML report: for each run its verdict, the statistics by rule, plots, and the details.

use leasehold_plot::escape;

use super::html::{HEAD, element, table};
use super::measure::{Latency, RunStats, SOURCES, Unanswered};
use super::panel::duration;
use super::{Report, failover, faults, rules, timeline};
use crate::check::{CheckResults, reached};
use crate::history::{History, Mode};
use crate::meter::RuleStats;

const LEGEND: [(&str, &str); 5] = [
    (
        "Overshoot",
        "Tokens admitted beyond the limit, in the worst interval of the worst key. Fail-open admissions count.",
    ),
    ("False denials", "Requests that a healthy cluster refused although they were within the limit."),
    (
        "Fault denials",
        "The same where a fault may be the cause, such as a rule that fails closed or tokens lost in a crash.",
    ),
    (
        "Fail open",
        "Requests admitted without the counter's owner, under on_unavailable: allow or best_effort.",
    ),
    ("Failover", "The longest time for which a fault made the rule's requests wait or get the failure mode."),
];

/// One self-contained page for these runs.
#[must_use]
pub fn html(runs: &[Report]) -> String {
    let mut page = format!("{HEAD}{}", element("h1", "Leasehold chaos report"));
    if runs.len() > 1 {
        page += &table(
            &["scenario", "verdict", "seed", "overshoot", "false denials", "fail open", "failover"],
            2,
            runs.iter().map(summary),
        );
    }
    for run in runs {
        let (name, seed, verdict) = (escape(&run.scenario), run.seed, run.verdict.name());
        page += &format!("<h2>{name}, seed {seed}: <span class=\"{verdict}\">{verdict}</span></h2>\n");
        let warnings = run.warnings.iter().map(|warning| format!("Warning: {warning}"));
        let items: String =
            run.reasons.iter().cloned().chain(warnings).map(|item| element("li", &item)).collect();
        if !items.is_empty() {
            page += &format!("<ul>\n{items}</ul>\n");
        }
        page += &run.details;
    }
    page + "</html>\n"
}

fn summary(run: &Report) -> Vec<String> {
    let rules = || run.rules.iter();
    vec![
        run.scenario.clone(),
        run.verdict.name().to_owned(),
        run.seed.to_string(),
        or_dash(rules().map(|rule| rule.overshoot).max()),
        or_dash(rules().filter_map(|rule| rule.false_denials).reduce(u64::saturating_add)),
        or_dash(rules().map(|rule| rule.fail_open).reduce(u64::saturating_add)),
        millis(rules().filter_map(|rule| rule.failover_ms_max).max()),
    ]
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "–".to_owned(), |value| value.to_string())
}

fn millis(ms: Option<u64>) -> String {
    or_dash(ms.map(|ms| format!("{ms} ms")))
}

/// The HTML that follows a run's verdict.
pub(super) fn details(history: &History, rule_stats: &[RuleStats], checked: &CheckResults) -> String {
    let (run, run_stats) = (&history.run, RunStats::of(history));
    let about = format!(
        "{}. Started {}, {} long. Leasehold {}; {}.",
        run.topology,
        run.started,
        duration(history.end()),
        run.product_version,
        run.machine
    );
    let mut page = element("p", &about);
    let titles = [
        "rule",
        "limit",
        "requests",
        "admitted",
        "overshoot",
        "false denials",
        "fault denials",
        "fail open",
        "failover",
    ];
    page += &table(&titles, 2, rule_stats.iter().map(rule_row));
    let legend: String =
        LEGEND.iter().map(|(term, meaning)| element("dt", term) + &element("dd", meaning)).collect();
    page += &format!("<dl>\n{legend}</dl>\n");
    page += &rules::draw(history);
    page += &timeline::draw(history);
    page += &failover::draw(history, &run_stats).unwrap_or_default();
    if !history.faults.is_empty() {
        page += &(element("h3", "Faults")
            + &table(&["at", "fault", "target", "for", "effect"], 5, faults::rows(history)));
    }
    let invariants = checked.findings.iter().map(|(invariant, findings)| {
        vec![invariant.name.to_owned(), invariant.statement.to_owned(), findings.len().to_string()]
    });
    page += &(element("h3", "Invariants") + &table(&["name", "statement", "violations"], 2, invariants));
    let phases = ["before the first fault", "during faults and recovery", "steady state"];
    let latencies = phases.into_iter().zip(run_stats.latency).filter_map(|(phase, latency)| {
        let Latency { p50, p99, max } = latency?;
        let phase = if history.faults.is_empty() && phase == phases[0] { "from the start" } else { phase };
        Some(vec![phase.to_owned(), duration(p50), duration(p99), duration(max)])
    });
    page += &(element("h3", "Latency") + &table(&["phase", "p50", "p99", "max"], 1, latencies));
    page + &element("h3", "Totals") + &table(&["figure", "value"], 1, totals(history, &run_stats))
}

fn rule_row(rule: &RuleStats) -> Vec<String> {
    vec![
        format!("{}/{}", rule.domain, rule.rule),
        rule.limit.clone(),
        rule.requests.to_string(),
        rule.admitted.to_string(),
        rule.overshoot.to_string(),
        or_dash(rule.false_denials),
        or_dash(rule.fault_denials),
        rule.fail_open.to_string(),
        millis(rule.failover_ms_max),
    ]
}

fn totals(history: &History, run_stats: &RunStats) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    let mut row = |name: &str, value: String| rows.push(vec![name.to_owned(), value]);
    let checks = run_stats.checks as u64;
    row(
        "decisions: all, allowed, over the limit",
        format!("{checks}, {}, {}", run_stats.allowed, run_stats.over_limit),
    );
    row("overshoot without fail-open admissions, in tokens", run_stats.overshoot.to_string());
    if let Some((peak_usage, key)) = &run_stats.fullest {
        row(
            "closest to its bound, in tokens at once",
            format!("{} of {} ({key})", peak_usage.largest_burst, peak_usage.burst_allowed),
        );
    }
    row("undershoot: refused, of what exact buckets admit", share(run_stats.undershoot, run_stats.exact));
    // These need steady traffic on each key, which only a scenario's own loads have.
    if history.run.mode == Mode::ScenarioLoads {
        row("failover of the slowest key: p50, max", failovers(run_stats));
        row("longest stall of a key", duration(run_stats.stall));
    }
    row("leased tokens wasted", share(run_stats.wasted, run_stats.leased));
    let (undecided, steady) = run_stats.undecided_when_steady;
    row("undecided in the steady state", share(undecided as u64, steady as u64));
    if let Some(hops) = run_stats.hops {
        row(
            "calls from lease holders to owners, per 1,000 decisions",
            or_dash(hops.saturating_mul(1_000).checked_div(checks)),
        );
    }
    if run_stats.unanswered != Unanswered::default() {
        let Unanswered { charged, refused, absent, unknown } = run_stats.unanswered;
        row(
            "no response, then looked up: charged, refused, absent, unknown",
            format!("{charged}, {refused}, {absent}, {unknown}"),
        );
    }
    for by in SOURCES {
        row(&format!("decided by: {}", by.name()), share(run_stats.count(by) as u64, checks));
    }
    let states: Vec<String> = reached::reached(history).into_iter().collect();
    if !states.is_empty() {
        row("states reached", states.join(", "));
    }
    rows
}

fn failovers(run_stats: &RunStats) -> String {
    match (run_stats.failover_p50(), run_stats.failovers.last(), run_stats.unfinished_failovers) {
        (Some(p50), Some(max), 0) => format!("{}, {}", duration(p50), duration(*max)),
        (Some(p50), ..) => format!("{}, never", duration(p50)),
        (None, _, 0) => "–".to_owned(),
        (None, ..) => "never".to_owned(),
    }
}

fn share(part: u64, whole: u64) -> String {
    or_dash((whole > 0).then(|| format!("{:.2} %", 100.0 * part as f64 / whole as f64)))
}
