//! Plots the cumulative distribution of failover times.
//!
//! The CSS class `bound` is a dashed threshold line, `warn` red text and `end` right-aligned text.

use leasehold_plot::{begin, finish, nice_step, put};

use super::measure::RunStats;
use super::panel::{Panel, Scale, TimeAxis, duration, to_f64};
use crate::history::History;

const SIZE: (f64, f64) = (640.0, 300.0);
/// The width of the longest label.
const LABEL_WIDTH: f64 = 180.0;
const MS: u64 = 1_000_000;

/// Draws the distribution; `None` when no owner was killed.
pub(super) fn draw(history: &History, run_stats: &RunStats) -> Option<String> {
    let kills = run_stats.failovers.len() + run_stats.unfinished_failovers;
    let slowest = *run_stats.failovers.last()?;
    let length = slowest.max(history.run.failover_max_ns).saturating_mul(11) / 10;
    let time = TimeAxis { left: 64.0, right: SIZE.0 - 40.0, length };
    let panel = Panel { time, top: 84.0, height: 150.0, scale: Scale::Linear(100.0) };
    let title = "Failover time";
    let mut svg = begin(title, SIZE, "");
    let name = format!("Share of {kills} faults after which every key had an owner again");
    let ticks = [0.0, 50.0, 100.0].map(|share| (share, format!("{share} %")));
    panel.frame(&mut svg, &name, &ticks);
    for (at, what) in
        [(history.run.failover_max_ns / 2, "p50 goal"), (history.run.failover_max_ns, "max goal")]
    {
        let x = time.x(at);
        put(
            &mut svg,
            format_args!("<line class=\"bound\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"84\" y2=\"234\"/>"),
        );
        put(&mut svg, format_args!("<text class=\"warn end\" x=\"{:.1}\" y=\"229\">{what}</text>", x - 5.0));
    }
    // The CSS classes `l1` and `s1` give the line and its markers the same colour.
    panel.line(&mut svg, "l1", &steps(run_stats, kills, time));
    let median = run_stats.failover_p50().unwrap_or(slowest);
    for (at, share, what) in [(median, 50.0, "p50"), (slowest, 100.0, "max")] {
        let (x, y) = (time.x(at), panel.y(share));
        put(&mut svg, format_args!("<circle class=\"s1\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\"/>"));
        // The area left of the curve is empty, so the label goes there if it fits.
        let (side, x) = if x > LABEL_WIDTH { (" end", x - 10.0) } else { ("", x + 10.0) };
        let (y, after) = (y + 14.0, duration(at));
        put(
            &mut svg,
            format_args!("<text class=\"s1{side}\" x=\"{x:.1}\" y=\"{y:.1}\">{what} {after}</text>"),
        );
    }
    axis(&mut svg, time, 234.0);
    Some(finish(svg))
}

/// The points of a step curve with one step per kill.
fn steps(run_stats: &RunStats, kills: usize, time: TimeAxis) -> Vec<(f64, f64)> {
    let share = |over: usize| 100.0 * to_f64(over as u64) / to_f64(kills as u64);
    let mut points = vec![(time.x(0), 0.0)];
    for (before, ns) in run_stats.failovers.iter().enumerate() {
        points.extend([(time.x(*ns), share(before)), (time.x(*ns), share(before + 1))]);
    }
    points.push((time.right, share(run_stats.failovers.len())));
    points
}

fn axis(svg: &mut String, time: TimeAxis, y: f64) {
    let step = nice_step(time.length / MS, 8);
    for ms in (0..=time.length / MS / step).map(|tick| tick * step) {
        let x = time.x(ms * MS);
        put(
            svg,
            format_args!("<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{y}\" y2=\"{}\"/>", y + 5.0),
        );
        put(svg, format_args!("<text class=\"tick\" x=\"{x:.1}\" y=\"{}\">{ms}</text>", y + 19.0));
    }
    let (middle, y) = (time.left.midpoint(time.right), y + 38.0);
    put(
        svg,
        format_args!("<text class=\"tick\" x=\"{middle:.1}\" y=\"{y}\">milliseconds since the fault</text>"),
    );
}
