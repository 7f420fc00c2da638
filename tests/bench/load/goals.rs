//! The speed goals, each judged by the medians of one run. A row with an undecided check meets none.

use crate::report::Figure::{
    self, BytesPerKey, Cores, CpuUs, FloodRate, LogEntries, P50Ms, P99Ms, Rate, StallMs,
};
use crate::report::Results;
use crate::rows::{FLOOD_RATE, name};
use crate::rules::{COMPARED, Kind};

#[derive(Clone, Copy, Debug)]
enum Relation {
    AtLeast,
    AtMost,
    Under,
}

#[derive(Clone, Copy, Debug)]
struct Goal {
    row: &'static str,
    figure: Figure,
    relation: Relation,
    bound: f64,
    /// The bound is a multiple of the same figure of this row.
    of: Option<&'static str>,
}

fn goals() -> Vec<Goal> {
    use Relation::{AtLeast, AtMost, Under};
    let mut goals = Vec::new();
    let mut add = |rows: &[&'static str], bounds: &[(Figure, Relation, f64, Option<&'static str>)]| {
        for &row in rows {
            goals.extend(bounds.iter().map(|&(figure, relation, bound, of)| Goal {
                row,
                figure,
                relation,
                bound,
                of,
            }));
        }
    };
    add(
        &["tail/sidecar", "tail/nodes"],
        &[(Rate, AtLeast, 1.0, Some("tail/redis")), (CpuUs, AtMost, 2.5, Some("tail/tonic"))],
    );
    add(
        &["open/sidecar", "open/nodes"],
        &[(P50Ms, Under, 1.0, None), (P99Ms, Under, 5.0, None), (Cores, AtMost, 0.5, None)],
    );
    for (rows, factor, empty, peer) in [
        (["hot/sidecar", "hot/nodes"], 1.0, "hot/tonic", Some("hot/throttlecrab")),
        (["http/sidecar", "http/nodes"], 1.25, "http/axum", Some("http/throttlecrab")),
    ] {
        add(
            &rows,
            &[(CpuUs, AtMost, factor, Some(empty)), (CpuUs, Under, 1.0, peer), (Rate, AtLeast, 1.0, peer)],
        );
    }
    add(&["exact/nodes"], &[(Rate, AtLeast, 3.0, Some("exact/old"))]);
    add(&["exact/batch"], &[(Rate, AtLeast, 1.0, Some("exact/redis"))]);
    add(
        &["flood/sidecar", "flood/nodes", "flood/exact-sidecar", "flood/exact-nodes"],
        // A server that falls behind the flood has not been tested by it. The last responses end a run a little late.
        &[
            (FloodRate, AtLeast, 0.98 * f64::from(FLOOD_RATE), None),
            (P99Ms, Under, 5.0, None),
            (LogEntries, AtMost, 0.0, None),
        ],
    );
    add(
        &["keys/1m", "keys/10m"],
        &[
            (BytesPerKey, AtMost, 64.0, None),
            (CpuUs, AtMost, 1.3, Some("keys/100k")),
            (StallMs, AtMost, 5.0, None),
        ],
    );
    for rule in COMPARED {
        let factor = if matches!(rule.kind, Kind::Plan(_) | Kind::Given) { 2.0 } else { 1.25 };
        add(&[name("rules", rule)], &[(CpuUs, AtMost, factor, Some("tail/nodes"))]);
        add(&[name("steady", rule), name("via", rule)], &[(P99Ms, Under, 5.0, None)]);
    }
    add(&["hot/ratelimit-file"], &[(CpuUs, AtMost, 1.25, Some("hot/nodes"))]);
    add(&["hot/replica"], &[(CpuUs, AtMost, 1.25, Some("hot/sidecar"))]);
    add(&["rules/ratelimit", "peers/replica"], &[(Rate, AtLeast, 2.0, Some("peers/ratelimit"))]);
    add(&["tail/nodes"], &[(Rate, AtLeast, 1.0, Some("peers/gubernator"))]);
    add(&["rules/plan"], &[(Rate, AtLeast, 1.0, Some("peers/gubernator-plan"))]);
    add(&["commit/nodes"], &[(Cores, AtMost, 0.5, Some("commit/old"))]);
    goals
}

/// The goals of the rows that were selected.
pub(crate) fn table(results: &Results) -> String {
    let selected = goals().into_iter().filter(|goal| results.has(goal.row));
    let lines: String = selected.map(|goal| goal.line(results)).collect();
    format!(
        "| {:<19} | {:<48} | {:>8} | {:>8} | result |\n|---|---|--:|--:|---|\n{lines}",
        "row", "goal", "measured", "bound"
    )
}

impl Goal {
    fn line(self, results: &Results) -> String {
        let Self { row, figure, relation, bound, of } = self;
        let (words, holds): (_, fn(&f64, &f64) -> bool) = match relation {
            Relation::AtLeast => ("at least", f64::ge),
            Relation::AtMost => ("at most", f64::le),
            Relation::Under => ("under", f64::lt),
        };
        let (target, bound) = match of {
            Some(other) => {
                (format!("{bound} x {other}"), results.figure(other, figure).map(|value| bound * value))
            }
            None => (figure.show(bound), Some(bound)),
        };
        let measured = results.figure(row, figure);
        let result = match measured.zip(bound) {
            None => "not measured",
            Some(_) if results.figure(row, Figure::Failed).is_some() => "MISSED: undecided checks",
            Some((measured, bound)) if holds(&measured, &bound) => "met",
            Some(_) => "MISSED",
        };
        let goal = format!("{} {words} {target}", figure.name());
        let [measured, bound] =
            [measured, bound].map(|value| value.map(|value| figure.show(value)).unwrap_or_default());
        format!("| {row:<19} | {goal:<48} | {measured:>8} | {bound:>8} | {result} |\n")
    }
}
