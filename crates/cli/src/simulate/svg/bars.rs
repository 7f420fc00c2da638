//! Groups the answers to a replay's events (its `steps`) into bars: one per timestamp if they are far enough
//! apart, and otherwise one per time slice.

use std::collections::BTreeMap;

use super::super::compare::Replay;
use super::axis::Axis;

/// If two timestamps are fewer pixels apart, all are grouped into slices.
const APART_MIN: f64 = 10.0;
/// Width of a slice in pixels, with the gap to the next.
const SLICE: f64 = 8.0;
/// Widest bar.
const WIDTH_MAX: f64 = 34.0;

/// The tokens allowed and denied at one position.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Bar {
    /// Middle of the bar.
    pub(super) x: f64,
    /// The time of its first event.
    pub(super) label: String,
    pub(super) allowed: u64,
    pub(super) denied: u64,
}

/// The bars of all replays on one scale.
pub(super) struct Bars {
    pub(super) by_replay: Vec<Vec<Bar>>,
    /// The width of every bar.
    pub(super) width: f64,
    /// Tokens in the tallest bar, at least 1.
    pub(super) tokens_max: u64,
}

pub(super) fn tokens_as_f64(units: u64) -> f64 {
    units as f64
}

impl Bars {
    /// Gathers the steps of `replays` of the same events.
    pub(super) fn of(replays: &[Replay], axis: &Axis) -> Self {
        let apart = least_distance(replays, axis);
        let bar_per_timestamp = apart >= APART_MIN;
        let width = if bar_per_timestamp { (apart * 0.6).min(WIDTH_MAX) } else { SLICE - 2.0 };
        let by_replay: Vec<_> =
            replays.iter().map(|replay| gather(replay, axis, bar_per_timestamp)).collect();
        let tallest = by_replay.iter().flatten().map(|bar| bar.allowed.saturating_add(bar.denied)).max();
        Self { by_replay, width, tokens_max: tallest.unwrap_or(1).max(1) }
    }
}

/// Pixels between the two closest timestamps.
fn least_distance(replays: &[Replay], axis: &Axis) -> f64 {
    let mut moments: Vec<_> = replays.iter().flat_map(|replay| &replay.steps).map(|step| step.at.0).collect();
    moments.sort_unstable();
    moments.dedup();
    moments.windows(2).map(|pair| axis.x(pair[1]) - axis.x(pair[0])).fold(f64::INFINITY, f64::min)
}

fn gather(replay: &Replay, axis: &Axis, bar_per_timestamp: bool) -> Vec<Bar> {
    let mut bars: BTreeMap<u64, Bar> = BTreeMap::new();
    for step in &replay.steps {
        let (allowed, denied) =
            (step.answer.allowed_tokens().unwrap_or(0), step.answer.denied_tokens().unwrap_or(0));
        if allowed == 0 && denied == 0 {
            continue;
        }
        let x = axis.x(step.at.0);
        let middle = if bar_per_timestamp { x } else { ((x / SLICE).floor() + 0.5) * SLICE };
        // Coordinates of one drawing are positive, and positive floats order as their bits do.
        let bar = bars.entry(middle.to_bits()).or_default();
        if bar.label.is_empty() {
            bar.label = axis.label(step.at.0);
            bar.x = middle;
        }
        bar.allowed = bar.allowed.saturating_add(allowed);
        bar.denied = bar.denied.saturating_add(denied);
    }
    bars.into_values().collect()
}
