//! Tests reports of normal, unusual and broken histories.

use super::*;
use crate::history::fixtures::{
    SECOND, allowed, fault, over_limit, per_second_limit, phase, unanswered_check,
};
use crate::history::{Check, Event, Fault, FaultPhase, PhaseName, Rules, Run, Source};

fn run(scenario: &str, seed: u64) -> Vec<Event> {
    let run = Run {
        scenario: scenario.to_owned(),
        seed,
        product_version: "abc".to_owned(),
        clock_drift_ppm: 0,
        ..Run::default()
    };
    vec![
        Event::Run(run),
        Event::Rules(Rules {
            version: 1,
            in_force_at: Some(0),
            limits: vec![per_second_limit("a", 10)],
            ..Rules::default()
        }),
    ]
}

/// Forty seconds with a killed owner, a cut-off sidecar and a steady phase.
fn eventful(scenario: &str, seed: u64, overshoot: u64) -> Vec<Event> {
    let kill = Fault {
        at: 8 * SECOND,
        name: "kill".to_owned(),
        target: "node-1".to_owned(),
        targets_owner: true,
        phase: FaultPhase::Once,
        ..Fault::default()
    };
    let mut events = run(scenario, seed);
    events.extend([phase(5 * SECOND, PhaseName::Faults), Event::Fault(kill)]);
    events.extend([
        fault(15 * SECOND, "cut", "edge-1", FaultPhase::Begin),
        fault(22 * SECOND, "cut", "edge-1", FaultPhase::End),
        phase(25 * SECOND, PhaseName::Recovery),
        phase(30 * SECOND, PhaseName::Steady),
        phase(40 * SECOND, PhaseName::End),
    ]);
    for tenth in 0..400 {
        let at = tenth * SECOND / 10;
        let took = if (80..87).contains(&tenth) { (87 - tenth) * SECOND / 10 } else { 1_000_000 };
        let from_lease = Check { source: Some(Source::Lease), ..allowed(at, 1) };
        let check = if tenth % 3 == 0 { from_lease } else { allowed(at, 1) };
        events.push(Event::Check(Check { returned: Some(at + took), ..check }));
    }
    events.push(Event::Check(over_limit(31 * SECOND, 9)));
    events.push(Event::Check(unanswered_check(16 * SECOND, 1, "lost")));
    events.push(Event::Check(allowed(39 * SECOND, 9 + overshoot)));
    events
}

fn report(events: Vec<Event>) -> Report {
    Report::of(&events.into_iter().fold(History::default(), History::with))
}

/// Checks the page's drawings and counts them.
fn drawings(page: &str) -> usize {
    let drawings = page.split("<svg ").skip(1).map(|rest| rest.split("</svg>").next().unwrap_or_default());
    drawings
        .map(|inner| leasehold_plot::well_formed(&format!("<svg {inner}</svg>")).expect("well-formed"))
        .count()
}

#[test]
fn runs_share_one_page_with_verdicts_figures_and_plots() {
    let skipped = Report::without_history("disk-full", 1, Verdict::Skipped, "needs root".to_owned());
    let runs = [report(eventful("kill", 1, 0)), report(eventful("kill", 2, 7)), skipped];
    assert_eq!(runs.each_ref().map(|run| run.verdict), [Verdict::Passed, Verdict::Failed, Verdict::Skipped]);
    assert_eq!((runs[0].rules[0].failover_ms_max, runs[1].rules[0].overshoot), (Some(700), 7));
    let page = html(&runs);
    assert_eq!(drawings(&page), 6);
    for text in ["<li>bounded_overshoot: at 39.000 s: shop/a=x:", "700 ms, 700 ms", "<li>needs root"] {
        assert!(page.contains(text), "{text}");
    }
    assert!(!page.contains("src=") && !page.contains("href="));
}

#[test]
fn unusual_runs_are_plotted_and_their_text_is_escaped() {
    let mut late = run("late", 1);
    late.push(Event::Check(allowed(u64::MAX, 1)));
    let mut lost = run("<script>", 1);
    lost.extend([
        Event::Check(unanswered_check(0, 1, "r")),
        fault(0, "<script>", "<script>", FaultPhase::Begin),
    ]);
    let mut many = run("many", 1);
    many.extend((0..30).map(|kind| fault(kind, &format!("kind-{kind}"), "n", FaultPhase::Begin)));
    let page = html(&[run("none", 1), late, lost, many].map(report));
    assert_eq!(drawings(&page), 8);
    assert!(!page.contains("<script"));
}

#[test]
fn a_run_in_which_no_owner_decided_is_inconclusive() {
    let mut events = run("measure", 1);
    // A run against existing endpoints, whose processes and faults the harness cannot see.
    events[0] = Event::Run(Run { mode: Mode::MeasureOnly, ..Run::default() });
    events.push(Event::Check(unanswered_check(0, 1, "r")));
    assert_eq!(report(events).verdict, Verdict::Inconclusive);
}

#[test]
fn a_rule_that_owners_rarely_decided_gets_a_warning() {
    let warnings = |unanswered| {
        let mut events = run("measure", 1);
        events[0] = Event::Run(Run { mode: Mode::MeasureOnly, ..Run::default() });
        events.extend([allowed(0, 1), over_limit(1, 11)].map(Event::Check));
        events.extend((0..unanswered).map(|n| Event::Check(unanswered_check(2 + n, 1, &n.to_string()))));
        report(events).warnings
    };
    assert_eq!(warnings(2), [""; 0]);
    assert_eq!(
        warnings(3),
        ["were mostly decided by their failure mode, or not answered, so their overshoot proves little: a"]
    );
}

#[test]
fn a_broken_history_is_an_error() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "{\"event\":\"run\"}\n").expect("there is room");
    let error = format!("{:#}", Report::read(file.path()).expect_err("a broken history"));
    assert!(error.contains("line 1: run: missing field"), "{error}");
}
