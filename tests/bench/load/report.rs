//! Collects the measurements of all rounds, and formats their medians as a table.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Figure {
    Rate,
    /// Per decision, of all server processes.
    CpuUs,
    Cores,
    P50Ms,
    P99Ms,
    /// Checks that ended with an error or by `on_unavailable`.
    Failed,
    FailedReports,
    FloodRate,
    /// Written during one second of the flood alone.
    LogEntries,
    BytesPerKey,
    StallMs,
    /// Checks that took longer than a proxy waits.
    LatePerMillion,
}

const COLUMNS: [Figure; 5] = [Figure::Rate, Figure::CpuUs, Figure::Cores, Figure::P50Ms, Figure::P99Ms];
const NOTES: [Figure; 7] = [
    Figure::Failed,
    Figure::FailedReports,
    Figure::LatePerMillion,
    Figure::FloodRate,
    Figure::LogEntries,
    Figure::BytesPerKey,
    Figure::StallMs,
];

/// The figures of one round.
pub(crate) type Sample = BTreeMap<Figure, f64>;

#[derive(Debug)]
pub(crate) enum RowResult {
    Measured(Vec<Sample>),
    /// It needs this program or option.
    Skipped(&'static str),
    Failed(String),
}

/// In the order of the rows.
#[derive(Debug, Default)]
pub(crate) struct Results(Vec<(&'static str, RowResult)>);

impl Figure {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Rate => "decisions/s",
            Self::CpuUs => "CPU µs",
            Self::Cores => "cores",
            Self::P50Ms => "p50 ms",
            Self::P99Ms => "p99 ms",
            Self::Failed => "undecided checks",
            Self::FailedReports => "reports among them",
            Self::FloodRate => "denials/s",
            Self::LogEntries => "log entries of denials",
            Self::BytesPerKey => "bytes per key",
            Self::StallMs => "longest stall ms",
            Self::LatePerMillion => "over 20 ms per million",
        }
    }

    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Self::Rate | Self::FloodRate => format!("{:.1} k", value / 1e3),
            Self::CpuUs | Self::Cores | Self::P50Ms | Self::P99Ms | Self::StallMs => format!("{value:.2}"),
            Self::Failed
            | Self::FailedReports
            | Self::LogEntries
            | Self::BytesPerKey
            | Self::LatePerMillion => {
                format!("{value:.0}")
            }
        }
    }
}

impl RowResult {
    /// The median over the rounds, except that undecided checks are summed.
    fn figure(&self, figure: Figure) -> Option<f64> {
        let Self::Measured(samples) = self else { return None };
        let mut values: Vec<f64> = samples.iter().filter_map(|sample| sample.get(&figure).copied()).collect();
        if matches!(figure, Figure::Failed | Figure::FailedReports) {
            return Some(values.iter().sum()).filter(|sum| *sum > 0.0);
        }
        values.sort_by(f64::total_cmp);
        let (low, high) = (values.get(values.len().checked_sub(1)? / 2)?, values[values.len() / 2]);
        Some(low.midpoint(high))
    }
}

impl Results {
    /// Adds a round. One that failed makes the row fail.
    pub(crate) fn add(&mut self, row: &'static str, result: RowResult) {
        match (self.0.iter_mut().find(|(name, _)| *name == row), result) {
            (None, result) => self.0.push((row, result)),
            (Some((_, RowResult::Measured(samples))), RowResult::Measured(more)) => samples.extend(more),
            (Some((_, known)), failed @ RowResult::Failed(_)) => *known = failed,
            (Some(_), RowResult::Measured(_) | RowResult::Skipped(_)) => {}
        }
    }

    pub(crate) fn has(&self, row: &str) -> bool {
        self.0.iter().any(|(name, _)| *name == row)
    }

    pub(crate) fn figure(&self, row: &str, figure: Figure) -> Option<f64> {
        self.0.iter().find(|(name, _)| *name == row)?.1.figure(figure)
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.0.iter().any(|(_, result)| matches!(result, RowResult::Failed(_)))
    }

    pub(crate) fn table(&self) -> String {
        let titles = COLUMNS.map(|figure| format!("{:>11}", figure.name())).join(" | ");
        let lines: String = self.0.iter().map(|(name, result)| line(name, result) + "\n").collect();
        format!("| {:<19} | {titles} | notes |\n|---|{}---|\n{lines}", "row", "--:|".repeat(COLUMNS.len()))
    }
}

/// One row of the table.
pub(crate) fn line(name: &str, result: &RowResult) -> String {
    let shown = |figure: Figure| result.figure(figure).map(|value| figure.show(value));
    let cells = COLUMNS.map(|figure| format!("{:>11}", shown(figure).unwrap_or_default())).join(" | ");
    let notes = match result {
        RowResult::Measured(_) => {
            let note = |figure: &Figure| Some(format!("{}: {}", figure.name(), shown(*figure)?));
            NOTES.iter().filter_map(note).collect::<Vec<_>>().join("; ")
        }
        RowResult::Skipped(needed) => format!("SKIPPED: needs {needed}"),
        RowResult::Failed(error) => format!("FAILED: {error}"),
    };
    format!("| {name:<19} | {cells} | {notes} |")
}
