//! Renders the model of `top` as a screen, as lines or as JSON.

use std::fmt::Write as _;

use leasehold_wire::duration;
use leasehold_wire::proto::leasehold::v1 as pb;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, Borders, Paragraph, Row, Sparkline, Table};
use serde_json::{Value, json};

use super::model::{Model, Sample};
use crate::commands::cluster::health::{Severity, is_healthy};
use crate::commands::cluster::{names::NodeNames, show};
use crate::commands::{events, keys::key_name};
use crate::output::{self, count, visible};

/// Rows of the hottest keys where there is little room.
const KEYS_SHOWN: usize = 5;

/// Whether to use colours. They never carry information that the text lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Colours(pub(super) bool);

impl Colours {
    /// Honours `NO_COLOR`.
    pub(super) fn of_environment() -> Self {
        Self(std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()))
    }

    fn of(self, colour: Color) -> Style {
        if self.0 { Style::new().fg(colour) } else { Style::new() }
    }
}

pub(super) fn draw(frame: &mut Frame<'_>, model: &Model, colours: Colours) {
    let nodes = model.last_sample.as_ref().and_then(|sample| sample.report.cluster.as_ref());
    let nodes = nodes.map_or(1, |cluster| cluster.members.len()).clamp(1, 8);
    let nodes_height = u16::try_from(nodes).unwrap_or(1) + 2;
    let [top, decisions, nodes, keys, events, bottom] = Layout::vertical([
        Constraint::Length(2),
        Constraint::Length(5),
        Constraint::Length(nodes_height),
        Constraint::Min(4),
        Constraint::Length(6),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    draw_top(frame, top, model, colours);
    draw_decisions(frame, decisions, model, colours);
    let Some(sample) = &model.last_sample else { return draw_bottom(frame, bottom, colours) };
    draw_nodes(frame, nodes, sample, colours);
    draw_keys(frame, keys, model, sample);
    draw_events(frame, events, sample, colours);
    draw_bottom(frame, bottom, colours);
}

fn draw_top(frame: &mut Frame<'_>, area: Rect, model: &Model, colours: Colours) {
    let bold = Style::new().add_modifier(Modifier::BOLD);
    let first = Line::from(vec![Span::styled("leasehold top  ", bold), Span::raw(title(model))]);
    let second = match (&model.poll_error, is_healthy(&model.problems)) {
        (Some(why), _) => Line::styled(format!("not up to date: {why}"), colours.of(Color::Red)),
        (None, healthy) => {
            let colour = match (healthy, model.problems.is_empty()) {
                (true, true) => Color::Green,
                (true, false) => Color::Yellow,
                (false, _) => Color::Red,
            };
            Line::styled(health(model), colours.of(colour))
        }
    };
    frame.render_widget(Paragraph::new(vec![first, second]), area);
}

/// Names the server and its cluster.
fn title(model: &Model) -> String {
    let Some(sample) = &model.last_sample else { return format!("{} ...", model.server) };
    let subject = match &sample.report.cluster {
        Some(cluster) => {
            format!("{} as {} sees it", cluster.name, NodeNames::of(cluster).name_or_dash(cluster.node))
        }
        None if sample.report.overview.role == "edge" => "a sidecar".to_owned(),
        None => "a standalone node".to_owned(),
    };
    visible(&format!("{subject}, {}, up {}", model.server, sample.report.overview.uptime()))
}

/// In one line: the worst problem, and how many more there are.
fn health(model: &Model) -> String {
    let Some(first) = model.problems.first() else { return "healthy".to_owned() };
    let verdict = match first.severity {
        Severity::Failure => "UNHEALTHY",
        Severity::Warning => "healthy, warning",
    };
    let more = match model.problems.len() - 1 {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };
    visible(&format!("{verdict}: {}{more}", first.message))
}

fn titled(name: &str) -> Block<'_> {
    Block::new().borders(Borders::TOP).title(name)
}

fn draw_decisions(frame: &mut Frame<'_>, area: Rect, model: &Model, colours: Colours) {
    let block = titled(" decisions ");
    let inner = block.inner(area);
    frame.render_widget(block, area);
    let [words, curve] = Layout::vertical([Constraint::Length(2), Constraint::Min(1)]).areas(inner);
    frame.render_widget(Paragraph::new(decisions(model).join("\n")), words);
    let width = usize::from(curve.width);
    let data: Vec<u64> = model.rate_history.iter().rev().take(width).rev().copied().collect();
    frame.render_widget(Sparkline::default().data(&data).style(colours.of(Color::Cyan)), curve);
}

/// Two lines: decisions per second, and counters and leases.
fn decisions(model: &Model) -> Vec<String> {
    let mut first = match model.rates {
        None => "...".to_owned(),
        Some(rates) => format!(
            "{}/s: {} allowed, {} over limit, {} unavailable",
            count(rates.total()),
            count(rates.allowed),
            count(rates.over_limit),
            count(rates.unavailable)
        ),
    };
    if model.by_node.len() > 1 {
        let nodes: Vec<_> = model
            .by_node
            .iter()
            .map(|(_, rates)| rates.map_or_else(|| "?".to_owned(), |rates| count(rates.total())))
            .collect();
        let by_node = format!("  ({} by node)", nodes.join(" + "));
        if first.len() + by_node.len() <= crate::output::COLUMNS {
            first.push_str(&by_node);
        }
    }
    vec![first, model.last_sample.as_ref().map_or_else(String::new, counters_and_leases)]
}

/// `1 lease`, `1,234 leases`.
fn counted(many: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(many), if many == 1 { "" } else { "s" })
}

/// A row of a table whose cells from `first_number` on are numbers.
fn row<const N: usize>(cells: [String; N], first_number: usize) -> Row<'static> {
    let cells = cells.into_iter().enumerate();
    Row::new(cells.map(|(column, cell)| {
        let text = Text::from(cell);
        if column < first_number { text } else { text.right_aligned() }
    }))
}

/// The number of counters and the lease totals.
fn counters_and_leases(sample: &Sample) -> String {
    let leases = sample.leases.map_or_else(
        || "leases unknown".to_owned(),
        |totals| {
            format!(
                "{} with {} outstanding tokens, {} expired in all",
                counted(totals.leases, "lease"),
                count(totals.out),
                count(totals.lapsed)
            )
        },
    );
    format!("{} here; {leases}", counted(sample.report.overview.keys, "counter"))
}

fn draw_nodes(frame: &mut Frame<'_>, area: Rect, sample: &Sample, colours: Colours) {
    let Some(cluster) = &sample.report.cluster else {
        let text = Paragraph::new("no cluster").block(titled(" nodes "));
        return frame.render_widget(text, area);
    };
    let names = NodeNames::of(cluster);
    let led = cluster.shards.iter().filter(|shard| shard.leader != 0).count();
    let control = cluster.control.as_ref().map_or(0, |control| control.leader);
    let title = format!(
        " nodes: {led} of {} shards led, control led by {}, rules version {} ",
        cluster.shards.len(),
        names.get(control).unwrap_or_else(|| "nobody".to_owned()),
        cluster.rules_version
    );
    let rows = cluster.members.iter().map(|member| {
        let state = show::state(member);
        let style = match state {
            show::State::Active => Style::new(),
            show::State::Drained | show::State::Leaving => colours.of(Color::Yellow),
            show::State::Unreachable | show::State::Dead => colours.of(Color::Red),
        };
        let known = |value: Option<u64>| value.map_or_else(|| "?".to_owned(), count);
        let cells = [
            visible(&names.name_or_dash(member.id)),
            state.name().to_owned(),
            member.leads.to_string(),
            member.replicas.to_string(),
            known(member.keys),
            known(member.rules_version),
        ];
        row(cells, 2).style(style)
    });
    let header = row(["NODE", "STATE", "LEADS", "REPLICAS", "KEYS", "RULES"].map(str::to_owned), 2);
    let widths = [20, 9, 6, 9, 14, 7].map(Constraint::Length);
    frame.render_widget(Table::new(rows, widths).header(header).block(titled(&visible(&title))), area);
}

fn draw_keys(frame: &mut Frame<'_>, area: Rect, model: &Model, sample: &Sample) {
    let keys = match &sample.keys {
        Ok(keys) => keys,
        Err(why) => {
            let text = Paragraph::new(visible(why)).block(titled(" hot keys "));
            return frame.render_widget(text, area);
        }
    };
    let title = format!(" hot keys, {} ", window(keys));
    let rows = keys.keys.iter().map(|key| {
        let name = key_name(key, model.show_values);
        row([visible(&key.domain), visible(&key.rule), name, count(key.requests), count(key.refused)], 3)
    });
    let header = row(["DOMAIN", "RULE", "KEY", "REQUESTS", "REFUSED"].map(str::to_owned), 3);
    let widths = [
        Constraint::Length(14),
        Constraint::Length(18),
        Constraint::Fill(1),
        Constraint::Length(11),
        Constraint::Length(11),
    ];
    frame.render_widget(Table::new(rows, widths).header(header).block(titled(&title)), area);
}

fn window(keys: &pb::TopKeysResponse) -> String {
    let window = keys.window.and_then(|window| duration::from_proto(window).ok()).unwrap_or_default();
    format!("requests of the last {}", output::seconds(window.0))
}

fn draw_events(frame: &mut Frame<'_>, area: Rect, sample: &Sample, colours: Colours) {
    let lines = sample.events.iter().rev().take(usize::from(area.height.saturating_sub(1))).map(|event| {
        let text = format!(
            "{}  {:<4}  {}",
            events::format_utc(event.at_unix_ms, "%H:%M:%S"),
            event.severity,
            event.text
        );
        let style = if event.severity == "warn" { colours.of(Color::Yellow) } else { Style::new() };
        Line::styled(visible(&text), style)
    });
    let lines: Vec<_> = if sample.events.is_empty() { vec![Line::raw("none")] } else { lines.collect() };
    frame
        .render_widget(Paragraph::new(lines).block(titled(" events at this node, newest first, UTC ")), area);
}

fn draw_bottom(frame: &mut Frame<'_>, area: Rect, colours: Colours) {
    frame.render_widget(Line::styled("q ends it", colours.of(Color::DarkGray)), area);
}

/// The model as plain lines.
pub(super) fn plain(model: &Model) -> String {
    if let Some(why) = &model.poll_error {
        return output::wrapped("not up to date: ", why);
    }
    let Some(sample) = &model.last_sample else { return String::new() };
    let mut text = format!("{}\n{}\n", title(model), health(model));
    for line in decisions(model) {
        text.push_str(&format!("{line}\n"));
    }
    if let Some(cluster) = &sample.report.cluster {
        let led = cluster.shards.iter().filter(|shard| shard.leader != 0).count();
        let responding = show::non_dead_members(cluster).filter(|member| member.answers).count();
        let _ = writeln!(
            text,
            "{responding} of {} nodes answer, {led} of {} shards led",
            show::non_dead_members(cluster).count(),
            cluster.shards.len()
        );
    }
    for key in sample.keys.iter().flat_map(|keys| &keys.keys).take(KEYS_SHOWN) {
        let name = key_name(key, model.show_values);
        let line = format!(
            "{} {} {name}: {} requests, {} refused",
            key.domain,
            key.rule,
            count(key.requests),
            count(key.refused)
        );
        text.push_str(&output::wrapped("  ", &line));
    }
    text + "\n"
}

/// The model as one JSON object.
pub(super) fn json(model: &Model) -> Value {
    let Some(sample) = model.last_sample.as_ref().filter(|_| model.poll_error.is_none()) else {
        return json!({ "error": model.poll_error });
    };
    let rates = model.rates.unwrap_or_default();
    let cluster = sample.report.cluster.as_ref();
    let keys = sample.keys.iter().flat_map(|keys| &keys.keys).map(|key| {
        json!({ "domain": key.domain, "rule": key.rule, "key": key.key, "requests": key.requests, "refused": key.refused })
    });
    json!({
        "error": null,
        "healthy": is_healthy(&model.problems),
        "per_second": {
            "allowed": rates.allowed, "over_limit": rates.over_limit, "unavailable": rates.unavailable,
        },
        "keys_held": sample.report.overview.keys,
        "nodes": cluster.map(|cluster| show::non_dead_members(cluster).count()),
        "nodes_answering": cluster.map(|cluster| show::non_dead_members(cluster).filter(|member| member.answers).count()),
        "shards": cluster.map(|cluster| cluster.shards.len()),
        "shards_led": cluster.map(|cluster| cluster.shards.iter().filter(|shard| shard.leader != 0).count()),
        "leases": sample.leases.map(|totals| totals.leases),
        "units_out": sample.leases.map(|totals| totals.out),
        "hot_keys": keys.collect::<Vec<_>>(),
        "last_event": sample.events.last().map(|event| event.seq),
    })
}
