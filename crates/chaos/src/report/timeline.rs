//! Plots a run over time: faults, usage against the bound, decision sources and latency.
//!
//! `s1` to `s5` and `l1` to `l4` are the CSS classes of series and their lines. `window` and `bound` are dashed lines, `soft` is
//! grey and `warn` red.

use crate::kit::bound::burst_levels;
use leasehold_plot::{begin, escape, finish, put};

use super::measure::{DecidedBy, Latency, SOURCES};
use super::panel::{Panel, Scale, TimeAxis, linear_ticks, to_f64};
use crate::check::charges::charges;
use crate::check::spans::constant_bound_spans;
use crate::history::{Call, FaultPhase, History, PhaseName};

pub(super) const WIDTH: f64 = 960.0;
pub(super) const TIME_AXIS_X_RANGE: (f64, f64) = (112.0, 836.0);
/// Where the faults' rows begin, below title and phases.
const TOP: f64 = 78.0;
const ROW: f64 = 18.0;
/// Kinds of fault beyond this share the last row.
const ROWS_MAX: usize = 8;
const HEIGHT: f64 = 128.0;
/// The space between panels, which holds a title.
const GAP: f64 = 38.0;
/// The width in pixels of one point of a line, and of one bar.
const POINT: f64 = 3.0;
const BAR: f64 = 8.0;

/// Draws a run.
pub(super) fn draw(history: &History) -> String {
    let time =
        TimeAxis { left: TIME_AXIS_X_RANGE.0, right: TIME_AXIS_X_RANGE.1, length: history.end().max(1) };
    let rows = rows(history);
    let first = TOP + to_f64(rows.len() as u64) * ROW + GAP;
    let tops = [first, first + HEIGHT + GAP, first + 2.0 * (HEIGHT + GAP)];
    let bottom = tops[2] + HEIGHT;
    let mut svg = begin("Timeline", (WIDTH, bottom + 52.0), "");
    let panels = [
        usage_plot(history, time, tops[0]),
        sources_plot(history, time, tops[1]),
        latencies(history, time, tops[2]),
    ];
    for panel in &panels {
        panel.0.frame(&mut svg, panel.1, &panel.2);
    }
    faults(&mut svg, history, time, &rows, bottom);
    phases(&mut svg, history, time, bottom);
    for (.., drawing) in panels {
        svg.push_str(&drawing);
    }
    time.axis(&mut svg, bottom);
    finish(svg)
}

/// A panel, its name, its ticks, and what is drawn on it.
type Plot = (Panel, &'static str, Vec<(f64, String)>, String);

/// Kinds of fault, in the order in which they first came.
fn rows(history: &History) -> Vec<String> {
    let mut rows: Vec<String> = Vec::new();
    for fault in &history.faults {
        if !rows.contains(&fault.name) {
            rows.push(fault.name.clone());
        }
    }
    if rows.len() > ROWS_MAX {
        rows.truncate(ROWS_MAX - 1);
        rows.push("others".to_owned());
    }
    rows
}

/// Draws a row for each kind of fault, and shades all panels while any fault is active.
fn faults(svg: &mut String, history: &History, time: TimeAxis, rows: &[String], bottom: f64) {
    let row_y = |index: usize| TOP + to_f64(index as u64) * ROW;
    let (left, right) = (time.left, time.right);
    for (index, row) in rows.iter().enumerate() {
        let (x, y, row) = (left - 8.0, row_y(index), escape(row));
        put(svg, format_args!("<text class=\"left\" x=\"{x}\" y=\"{:.1}\">{row}</text>", y + 9.0));
        let y = y + 5.0;
        put(svg, format_args!("<line class=\"grid\" x1=\"{left}\" x2=\"{right}\" y1=\"{y}\" y2=\"{y}\"/>"));
    }
    let mut shades: Vec<(f64, f64)> = Vec::new();
    for fault in history.faults.iter().filter(|fault| fault.phase != FaultPhase::End) {
        let index = rows.iter().position(|row| *row == fault.name).unwrap_or(rows.len().saturating_sub(1));
        let (y, x) = (row_y(index), time.x(fault.at));
        let width = (time.x(history.fault_end(fault)) - x).max(2.0);
        let what = escape(format!("{} {} {}", fault.name, fault.target, fault.note).trim());
        let size = format!("x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"10\" rx=\"1\"");
        put(svg, format_args!("<rect class=\"warn\" {size}><title>{what}</title></rect>"));
        shades.push((x, x + width));
    }
    let y = row_y(rows.len()) + GAP;
    for (x, to) in merge_intervals(shades) {
        let (width, height) = (to - x, bottom - y);
        let size = format!("x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"");
        put(svg, format_args!("<rect class=\"fault\" {size}/>"));
    }
}

/// Merges overlapping intervals.
pub(super) fn merge_intervals(mut intervals: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    intervals.sort_by(|one, other| one.0.total_cmp(&other.0));
    let mut merged: Vec<(f64, f64)> = Vec::new();
    for (from, to) in intervals {
        match merged.last_mut().filter(|last| from <= last.1) {
            Some(last) => last.1 = last.1.max(to),
            None => merged.push((from, to)),
        }
    }
    merged
}

fn phases(svg: &mut String, history: &History, time: TimeAxis, bottom: f64) {
    let names = [
        (PhaseName::Faults, "faults"),
        (PhaseName::Recovery, "recovery"),
        (PhaseName::Steady, "steady"),
        (PhaseName::OutcomeLookups, "look-ups"),
    ];
    for (phase, name) in names {
        let Some(at) = history.phase_start(phase) else { continue };
        let x = time.x(at);
        put(
            svg,
            format_args!("<line class=\"window\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"50\" y2=\"{bottom:.1}\"/>"),
        );
        put(svg, format_args!("<text class=\"soft\" x=\"{:.1}\" y=\"60\">{name}</text>", x + 5.0));
    }
}

/// Divides a run into time bins of equal width.
#[derive(Clone, Copy, Debug)]
struct Bins {
    length: u64,
    count: usize,
}

impl Bins {
    fn of(time: TimeAxis, width: f64) -> Self {
        let mut count = 1;
        while to_f64(count) * width < time.right - time.left {
            count += 1;
        }
        let count = count.min(time.length);
        Self { length: time.length.div_ceil(count).max(1), count: usize::try_from(count).unwrap_or(1) }
    }

    fn bin(self, at: u64) -> usize {
        usize::try_from(at / self.length).unwrap_or(0).min(self.count - 1)
    }

    fn begin(self, bin: usize) -> u64 {
        self.length.saturating_mul(bin as u64)
    }

    /// The middle of a bin.
    fn at(self, bin: usize) -> u64 {
        self.begin(bin).saturating_add(self.length / 2)
    }
}

/// Plots the usage of the fullest counter as a share of its bound.
fn usage_plot(history: &History, time: TimeAxis, top: f64) -> Plot {
    let bins = Bins::of(time, POINT);
    let mut fullest = vec![0.0_f64; bins.count];
    for (key, operations) in charges(history) {
        // A span is a period in which the counter's bound did not change. A burst level is the tokens
        // admitted beyond the refill.
        for span in constant_bound_spans(history, key) {
            let inside = operations.iter().filter(|op| span.from <= op.invoked && op.returned <= span.to);
            let max_overshoot = to_f64(span.bound.over_ppm) / 1e6;
            let most = to_f64(span.bound.burst) * (1.0 + max_overshoot);
            for (at, units) in burst_levels(&inside.copied().collect::<Vec<_>>(), span.bound) {
                let share = 100.0 * to_f64(units) / most.max(1.0);
                let highest = &mut fullest[bins.bin(at)];
                *highest = highest.max(share);
            }
        }
    }
    let max = fullest.iter().copied().fold(110.0, f64::max);
    let panel = Panel { time, top, height: HEIGHT, scale: Scale::Linear(max) };
    let mut svg = String::new();
    let points: Vec<(f64, f64)> =
        fullest.iter().enumerate().map(|(bin, share)| (time.x(bins.at(bin)), *share)).collect();
    panel.line(&mut svg, "l1", &points);
    let y = panel.y(100.0);
    put(
        &mut svg,
        format_args!(
            "<line class=\"bound\" x1=\"{}\" x2=\"{}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>",
            time.left, time.right
        ),
    );
    panel.label(&mut svg, "warn", y, "bound");
    panel.label(&mut svg, "s1", panel.y(points.last().map_or(0.0, |last| last.1).min(82.0)), "fullest key");
    let ticks = [0.0, 50.0, 100.0].map(|share| (share, format!("{share} %")));
    (panel, "Tokens granted at once, as a share of the bound", ticks.to_vec(), svg)
}

/// Decisions per second by their source, for the calls whose sender waited for the response.
fn sources_plot(history: &History, time: TimeAxis, top: f64) -> Plot {
    let series: Vec<_> =
        ["s1", "s2", "s3", "s4", "s5"].into_iter().zip(SOURCES.map(DecidedBy::name)).collect();
    let calls = history
        .awaited_calls()
        .map(|call| (call, SOURCES.iter().position(|by| *by == DecidedBy::of(call)).unwrap_or(0)));
    let (panel, ticks, svg) = stacked_bars(time, (top, HEIGHT), &series, &calls.collect::<Vec<_>>());
    (panel, "Decisions per second, by source", ticks, svg)
}

/// Calls per second as stacked bars with a legend. Each call comes with its index in `series`, which has classes and names.
pub(super) fn stacked_bars(
    time: TimeAxis,
    (top, height): (f64, f64),
    series: &[(&str, &str)],
    calls: &[(&Call, usize)],
) -> (Panel, Vec<(f64, String)>, String) {
    let bins = Bins::of(time, BAR);
    let mut counts = vec![vec![0_u64; series.len()]; bins.count];
    for (call, index) in calls {
        counts[bins.bin(call.returned.unwrap_or(call.invoked))][*index] += 1;
    }
    let per_second = |count: u64| to_f64(count) * 1e9 / to_f64(bins.length);
    let max = counts.iter().map(|bar| per_second(bar.iter().sum())).fold(1.0, f64::max);
    let panel = Panel { time, top, height, scale: Scale::Linear(max * 1.05) };
    let mut svg = String::new();
    for (bin, bar) in counts.iter().enumerate() {
        let (x, mut below) = (time.x(bins.begin(bin)), 0);
        let width = (time.x(bins.begin(bin + 1)) - x - 1.0).max(1.0);
        for ((class, _), count) in series.iter().zip(bar).filter(|(_, count)| **count > 0) {
            let (y, foot) = (panel.y(per_second(below + count)), panel.y(per_second(below)));
            let size = format!("x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{:.1}\"", foot - y);
            put(&mut svg, format_args!("<rect class=\"{class}\" {size}/>"));
            below += count;
        }
    }
    let present = (0..series.len()).rev().filter(|index| counts.iter().any(|bar| bar[*index] > 0));
    for (line, (class, name)) in present.map(|index| series[index]).enumerate() {
        let (y, x) = (top + 2.0 + to_f64(line as u64) * 16.0, time.right + 10.0);
        put(
            &mut svg,
            format_args!(
                "<rect class=\"{class}\" x=\"{x}\" y=\"{y:.1}\" width=\"10\" height=\"10\" rx=\"2\"/>"
            ),
        );
        put(&mut svg, format_args!("<text x=\"{}\" y=\"{:.1}\">{name}</text>", x + 15.0, y + 9.0));
    }
    (panel, linear_ticks(max, ""), svg)
}

/// Plots the p50, p99 and maximum latency of each bin.
fn latencies(history: &History, time: TimeAxis, top: f64) -> Plot {
    let bins = Bins::of(time, BAR);
    let mut answers: Vec<Vec<u64>> = vec![Vec::new(); bins.count];
    for call in history.awaited_calls() {
        if let Some(returned) = call.returned {
            answers[bins.bin(call.invoked)].push(returned - call.invoked);
        }
    }
    let points: Vec<(f64, Latency)> = answers
        .into_iter()
        .enumerate()
        .filter_map(|(bin, ns)| Some((time.x(bins.at(bin)), Latency::of(ns)?)))
        .collect();
    let ms = |ns: u64| to_f64(ns) / 1e6;
    let longest = points.iter().map(|(_, latency)| ms(latency.max)).fold(10.0, f64::max);
    let max = [10.0, 100.0, 1_000.0, 10_000.0, 100_000.0]
        .into_iter()
        .find(|max| *max >= longest)
        .unwrap_or(longest);
    let panel = Panel { time, top, height: HEIGHT, scale: Scale::Log(0.1, max) };
    let mut svg = String::new();
    let mut last_y = f64::MIN;
    for (series, name) in ["max", "p99", "p50"].into_iter().enumerate() {
        let (of, class) =
            (|latency: &Latency| [latency.max, latency.p99, latency.p50][series], ["3", "4", "1"][series]);
        let line: Vec<(f64, f64)> = points.iter().map(|(x, latency)| (*x, ms(of(latency)))).collect();
        panel.line(&mut svg, &format!("l{class}"), &line);
        let y = panel.y(line.last().map_or(0.1, |last| last.1)).max(last_y + 15.0);
        panel.label(&mut svg, &format!("s{class}"), y, name);
        last_y = y;
    }
    let ticks = [
        (0.1, "0.1 ms"),
        (1.0, "1 ms"),
        (10.0, "10 ms"),
        (100.0, "100 ms"),
        (1_000.0, "1 s"),
        (10_000.0, "10 s"),
    ];
    let ticks =
        ticks.into_iter().filter(|(value, _)| *value <= max).map(|(value, text)| (value, text.to_owned()));
    (panel, "Latency", ticks.collect(), svg)
}
