//! The rates and the rendering of `top`.

use std::time::Duration;

use leasehold_wire::proto::leasehold::v1 as pb;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::style::Color;

use super::model::{Rates, Sample};
use super::*;
use crate::commands::cluster::health::{Overview, ServerReport};
use crate::commands::cluster::tests::three_nodes;
use crate::commands::events::tests::event;
use crate::metrics::MetricsPage;
use leasehold_loadgen::clock::now;

fn overview(allowed: u64, over_limit: u64) -> Overview {
    Overview { ready: true, allowed, over_limit, uptime_ms: 90_700, keys: 1_234, ..Default::default() }
}

fn sample(overview: Overview, seconds: u64) -> Sample {
    let key = pb::TopKey {
        domain: "checkout".to_owned(),
        rule: "per-user".to_owned(),
        key: "00112233445566778899aabbccddeeff".to_owned(),
        requests: 64_000,
        refused: 1_280,
        ..Default::default()
    };
    let decisions_by_node = vec![("http://127.0.0.1:7602".to_owned(), Some(overview.clone()))];
    Sample {
        taken_at: now() + Duration::from_secs(seconds),
        report: ServerReport { overview, cluster: Some(three_nodes()), metrics: MetricsPage::default() },
        decisions_by_node,
        keys: Ok(pb::TopKeysResponse { keys: vec![key], ..Default::default() }),
        leases: Some(pb::LeaseTotals { leases: 3, out: 9_100, ..Default::default() }),
        events: vec![event(1, "info", "shard 3 is led by node-2"), event(2, "warn", "node-3 is \x1b[2Jlost")],
    }
}

/// A model with two samples, ten seconds apart.
fn model() -> Model {
    let mut model = Model::new("http://127.0.0.1:7602", false);
    let first = sample(overview(1_000, 50), 0);
    let second =
        Sample { taken_at: first.taken_at + Duration::from_secs(10), ..sample(overview(6_000, 60), 0) };
    model.apply(Update::Sample(Box::new(first)));
    assert!(model.awaits_second_sample());
    model.apply(Update::Sample(Box::new(second)));
    model
}

/// The screen as text, and whether any of it is coloured.
fn rendered(model: &Model, width: u16, height: u16, colours: bool) -> (String, bool) {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| view::draw(frame, model, view::Colours(colours))).unwrap();
    let buffer = terminal.backend().buffer();
    let coloured = buffer.content.iter().any(|cell| cell.fg != Color::Reset || cell.bg != Color::Reset);
    let lines = buffer.content.chunks(usize::from(width));
    (lines.map(|line| line.iter().map(|cell| cell.symbol()).collect::<String>() + "\n").collect(), coloured)
}

#[test]
fn rates_are_the_growth_of_totals_per_second() {
    let model = model();
    assert_eq!(model.rates, Some(Rates { allowed: 500, over_limit: 1, unavailable: 0 }));
    assert_eq!(model.rate_history, [501]);
}

#[test]
fn a_restarted_node_counts_from_zero() {
    let mut model = model();
    let at = model.last_sample.as_ref().unwrap().taken_at;
    model.apply(Update::Sample(Box::new(Sample {
        taken_at: at + Duration::from_secs(1),
        ..sample(overview(7, 0), 0)
    })));
    assert_eq!(model.rates.unwrap().allowed, 7);
}

#[test]
fn a_screen_of_80_by_24_shows_decisions_nodes_keys_and_events() {
    let (screen, _) = rendered(&model(), 80, 24, true);
    for expected_text in [
        "leasehold top  example as node-1 sees it",
        "up 1m 30s",
        "healthy",
        "501/s: 500 allowed, 1 over limit, 0 unavailable",
        "3 leases with 9,100 outstanding tokens",
        "2 of 2 shards led, control led by node-2, rules version 4",
        "node-3               active",
        "checkout       per-user           00112233",
        "64,000",
        "warn  node-3 is \u{fffd}[2Jlost",
        "q ends it",
    ] {
        assert!(screen.contains(expected_text), "{expected_text} in\n{screen}");
    }
}

#[test]
fn problems_are_shown_at_the_top() {
    let mut model = model();
    let mut unhealthy = sample(overview(1, 1), 20);
    unhealthy.report.cluster.as_mut().unwrap().members[2].answers = false;
    model.apply(Update::Sample(Box::new(unhealthy)));
    let (screen, _) = rendered(&model, 80, 24, false);
    assert!(screen.contains("UNHEALTHY: node-3 does not answer"), "{screen}");
    model.apply(Update::Failed("connection refused".to_owned()));
    let (screen, _) = rendered(&model, 80, 24, false);
    assert!(screen.contains("not up to date: connection refused") && screen.contains("node-3"), "{screen}");
    assert!(view::plain(&model).starts_with("not up to date"));
}

#[test]
fn colours_can_be_turned_off_and_say_nothing_that_words_do_not() {
    let model = model();
    let (coloured, colours) = rendered(&model, 80, 24, true);
    let (plain, none) = rendered(&model, 80, 24, false);
    assert_eq!((colours, none), (true, false));
    assert_eq!(coloured, plain);
}

#[test]
fn a_screen_of_any_size_is_drawn_before_and_after_the_first_sample() {
    for (width, height) in [(1, 1), (20, 5), (80, 10), (300, 100)] {
        rendered(&model(), width, height, true);
        rendered(&Model::new("x", true), width, height, true);
    }
}

#[test]
fn without_a_terminal_it_is_a_few_lines_that_fit() {
    let text = view::plain(&model());
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    for expected_text in
        ["501/s", "3 of 3 nodes answer, 2 of 2 shards led", "per-user 00112233: 64,000 requests"]
    {
        assert!(text.contains(expected_text), "{expected_text} in\n{text}");
    }
    let json = view::json(&model());
    assert_eq!(
        (&json["per_second"]["allowed"], &json["hot_keys"][0]["refused"]),
        (&500.into(), &1_280.into())
    );
}

#[test]
fn q_escape_and_ctrl_c_end_it_and_other_keys_do_not() {
    let key = |code, modifiers| is_quit_key(KeyEvent::new(code, modifiers));
    let (none, control) = (KeyModifiers::NONE, KeyModifiers::CONTROL);
    assert!(key(KeyCode::Char('q'), none) && key(KeyCode::Esc, none) && key(KeyCode::Char('c'), control));
    assert!(!key(KeyCode::Char('c'), none) && !key(KeyCode::Up, none));
}
