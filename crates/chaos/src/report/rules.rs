//! Plots what each rule answered over time, with the faults shaded.

use std::cmp::Reverse;

use leasehold_plot::{begin, escape, finish, put};

use super::panel::{TimeAxis, to_f64};
use super::timeline::{TIME_AXIS_X_RANGE, WIDTH, merge_intervals, stacked_bars};
use crate::history::{Call, FaultPhase, History, Outcome};
use crate::meter::{counters, failed_open};

/// The rules with the most requests are plotted. The table has all.
const PANELS_MAX: usize = 25;

const TOP: f64 = 74.0;
const HEIGHT: f64 = 84.0;
const GAP: f64 = 36.0;

/// The CSS class and label of each series.
const SERIES: [(&str, &str); 5] = [
    ("s2", "admitted"),
    ("s3", "denied"),
    ("s4", "fail open"),
    ("warn", "fail closed"),
    ("s1", "no response"),
];

fn series(call: &Call) -> usize {
    match call.outcome {
        Outcome::Allowed if failed_open(call) => 2,
        Outcome::Allowed => 0,
        Outcome::OverLimit | Outcome::DeniedByOtherRule => 1,
        Outcome::Unavailable => 3,
        Outcome::Unknown => 4,
    }
}

pub(super) fn draw(history: &History) -> String {
    let time =
        TimeAxis { left: TIME_AXIS_X_RANGE.0, right: TIME_AXIS_X_RANGE.1, length: history.end().max(1) };
    let mut rules: Vec<(String, Vec<(&Call, usize)>)> = Vec::new();
    for ((domain, rule), counters) in counters(history) {
        // Requests that their caller abandoned on purpose say nothing about the server.
        let calls = counters.into_iter().flat_map(|(.., calls)| calls).filter(|call| !call.gave_up_early);
        rules.push((escape(&format!("{domain}/{rule}")), calls.map(|call| (call, series(call))).collect()));
    }
    if rules.len() > PANELS_MAX {
        rules.sort_by_key(|(_, calls)| Reverse(calls.len()));
        rules.truncate(PANELS_MAX);
    }
    let begun = history.faults.iter().filter(|fault| fault.phase != FaultPhase::End);
    let shades =
        merge_intervals(begun.map(|fault| (time.x(fault.at), time.x(history.fault_end(fault)))).collect());
    let top = |index: usize| TOP + to_f64(index as u64) * (HEIGHT + GAP);
    let bottom = top(rules.len()) - GAP;
    let title =
        if shades.is_empty() { "Requests per second" } else { "Requests per second, with faults shaded" };
    let mut svg = begin(title, (WIDTH, bottom + 52.0), "");
    for (index, (name, calls)) in rules.iter().enumerate() {
        let (panel, ticks, bars) = stacked_bars(time, (top(index), HEIGHT), &SERIES, calls);
        panel.frame(&mut svg, name, &ticks);
        svg.push_str(&bars);
        for (from, to) in &shades {
            let size =
                format!("x=\"{from:.1}\" y=\"{}\" width=\"{:.1}\" height=\"{HEIGHT}\"", panel.top, to - from);
            put(&mut svg, format_args!("<rect class=\"fault\" {size}/>"));
        }
    }
    time.axis(&mut svg, bottom);
    finish(svg)
}
