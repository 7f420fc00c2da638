//! Charts replays as SVG: one horizontal lane each, with allowed and denied tokens as stacked bars over time.
//!
//! The SVG needs no script or external font, supports light and dark themes, and does not rely on
//! colour alone. Coordinates are floats; no decision comes from here.

mod axis;
mod bars;

use leasehold_plot::{escape, put};

use super::compare::Replay;
use crate::output;
use axis::Axis;
use bars::{Bar, Bars};

#[cfg(test)]
mod tests;

const WIDTH: f64 = 960.0;
/// Where lanes begin, below title and legend.
const TOP: f64 = 84.0;
/// Where time begins, right of the lanes' names.
const LEFT: f64 = 196.0;
const RIGHT: f64 = 28.0;
/// Height of the axis below the lanes.
const BOTTOM: f64 = 56.0;
const GAP: f64 = 10.0;
/// Free room above the tallest bar of a lane.
const HEADROOM: f64 = 12.0;
/// Bars narrower or lower than this carry no number.
const LABELLED_BAR_MIN: (f64, f64) = (12.0, 14.0);

/// Denied tokens are striped, so that the chart does not rely on colour.
const DEFS: &str = "\
<pattern id=\"denied\" width=\"6\" height=\"6\" patternUnits=\"userSpaceOnUse\" patternTransform=\"rotate(45)\">\
<rect class=\"no\" width=\"6\" height=\"6\"/><line class=\"stripe\" x1=\"0\" x2=\"0\" y1=\"0\" y2=\"6\"/></pattern>";

/// Draws `replays` of the same events. With a period, dashed lines show where its windows begin.
pub(crate) fn draw(title: &str, replays: &[Replay], period_nanos: Option<u64>) -> String {
    let axis = Axis::over(replays.iter().flat_map(|replay| &replay.steps), LEFT, WIDTH - RIGHT);
    let bars = Bars::of(replays, &axis);
    let lane_height = if replays.len() == 1 { 150.0 } else { 66.0 };
    let bottom = replays.iter().fold(TOP - GAP, |y, _| y + GAP + lane_height);
    let mut svg = leasehold_plot::begin(title, (WIDTH, bottom + BOTTOM), DEFS);
    let boundaries = period_nanos.map(|period| axis.multiples_of(period)).unwrap_or_default();
    legend(&mut svg, !boundaries.is_empty(), bars.tokens_max);
    let baselines = (0..replays.len()).scan(TOP - GAP, |y, _| {
        *y += GAP + lane_height;
        Some(*y)
    });
    let baselines: Vec<f64> = baselines.collect();
    for (replay, baseline) in replays.iter().zip(&baselines) {
        let (y, width) = (baseline - lane_height, WIDTH - RIGHT - LEFT);
        put(
            &mut svg,
            format_args!(
                "<rect class=\"lane\" x=\"{LEFT}\" y=\"{y}\" width=\"{width}\" height=\"{lane_height}\" rx=\"4\"/>"
            ),
        );
        draw_lane_labels(&mut svg, replay, y + lane_height / 2.0);
    }
    for x in boundaries {
        put(
            &mut svg,
            format_args!("<line class=\"window\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{TOP}\" y2=\"{bottom}\"/>"),
        );
    }
    let scale = (lane_height - HEADROOM) / bars::tokens_as_f64(bars.tokens_max);
    for (bars_of_lane, baseline) in bars.by_replay.iter().zip(&baselines) {
        for bar in bars_of_lane {
            draw_bar(&mut svg, bar, bars.width, *baseline, scale);
        }
    }
    draw_axis(&mut svg, &axis, bottom);
    leasehold_plot::finish(svg)
}

/// The CSS classes: `yes` is allowed, `no` denied, `soft` grey text, and `on` text on a bar.
fn legend(svg: &mut String, windows: bool, tokens_max: u64) {
    let (y, text_y) = (50.0, 60.0);
    let tallest = format!("the tallest bar is {} tokens", output::count(tokens_max));
    put(
        svg,
        format_args!(
            "<rect class=\"yes\" x=\"24\" y=\"{y}\" width=\"12\" height=\"12\" rx=\"2\"/><text x=\"42\" y=\"{text_y}\">allowed</text>"
        ),
    );
    put(
        svg,
        format_args!(
            "<rect fill=\"url(#denied)\" x=\"104\" y=\"{y}\" width=\"12\" height=\"12\" rx=\"2\"/><text x=\"122\" y=\"{text_y}\">denied</text>"
        ),
    );
    let mut x = LEFT;
    if windows {
        put(
            svg,
            format_args!(
                "<line class=\"window\" x1=\"{x}\" x2=\"{x}\" y1=\"47\" y2=\"65\"/><text x=\"{}\" y=\"{text_y}\">a window begins</text>",
                x + 8.0
            ),
        );
        x += 124.0;
    }
    put(svg, format_args!("<text class=\"soft\" x=\"{x}\" y=\"{text_y}\">{tallest}</text>"));
}

fn draw_lane_labels(svg: &mut String, replay: &Replay, middle: f64) {
    let totals = &replay.totals;
    let waits = totals.wait_ns_max > 0;
    let first = if waits { middle - 13.0 } else { middle - 4.0 };
    put(svg, format_args!("<text class=\"name\" x=\"24\" y=\"{first:.1}\">{}</text>", escape(&replay.title)));
    let sums = format!(
        "{} allowed, {} denied",
        output::count(totals.allowed_units),
        output::count(totals.denied_units)
    );
    put(svg, format_args!("<text class=\"soft\" x=\"24\" y=\"{:.1}\">{sums}</text>", first + 17.0));
    if waits {
        let wait = output::duration(totals.wait_ns_max);
        put(
            svg,
            format_args!("<text class=\"soft\" x=\"24\" y=\"{:.1}\">waits up to {wait}</text>", first + 33.0),
        );
    }
}

/// Stacks denied tokens on top of allowed ones.
fn draw_bar(svg: &mut String, bar: &Bar, width: f64, baseline: f64, scale: f64) {
    let (allowed, denied) =
        (bars::tokens_as_f64(bar.allowed) * scale, bars::tokens_as_f64(bar.denied) * scale);
    put(svg, format_args!("<g><title>{}: {} allowed, {} denied</title>", bar.label, bar.allowed, bar.denied));
    segment(svg, "class=\"yes\"", bar.x, width, baseline - allowed, allowed);
    segment(svg, "fill=\"url(#denied)\"", bar.x, width, baseline - allowed - denied, denied);
    for (units, middle, height) in [
        (bar.allowed, baseline - allowed / 2.0, allowed),
        (bar.denied, baseline - allowed - denied / 2.0, denied),
    ] {
        if units > 0 && width >= LABELLED_BAR_MIN.0 && height >= LABELLED_BAR_MIN.1 && units < 1_000 {
            if units == bar.denied && middle < baseline - allowed {
                let backdrop_width = (width - 2.0).min(18.0);
                put(
                    svg,
                    format_args!(
                        "<rect class=\"no\" x=\"{:.1}\" y=\"{:.1}\" width=\"{backdrop_width:.1}\" height=\"13\" rx=\"3\"/>",
                        bar.x - backdrop_width / 2.0,
                        middle - 6.5
                    ),
                );
            }
            put(
                svg,
                format_args!(
                    "<text class=\"on\" x=\"{:.1}\" y=\"{:.1}\">{units}</text>",
                    bar.x,
                    middle + 4.0
                ),
            );
        }
    }
    svg.push_str("</g>\n");
}

fn segment(svg: &mut String, style: &str, middle: f64, width: f64, y: f64, height: f64) {
    if height > 0.0 {
        let x = middle - width / 2.0;
        put(
            svg,
            format_args!(
                "<rect {style} x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"/>"
            ),
        );
    }
}

fn draw_axis(svg: &mut String, axis: &Axis, bottom: f64) {
    let (y, end) = (bottom + 6.0, WIDTH - RIGHT);
    put(svg, format_args!("<line class=\"grid\" x1=\"{LEFT}\" x2=\"{end}\" y1=\"{y}\" y2=\"{y}\"/>"));
    for (x, label) in axis.ticks() {
        put(
            svg,
            format_args!("<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{y}\" y2=\"{}\"/>", y + 5.0),
        );
        put(svg, format_args!("<text class=\"tick\" x=\"{x:.1}\" y=\"{}\">{label}</text>", y + 20.0));
    }
    let name = axis.name();
    put(
        svg,
        format_args!("<text class=\"tick\" x=\"{:.1}\" y=\"{}\">{name}</text>", LEFT.midpoint(end), y + 38.0),
    );
}
