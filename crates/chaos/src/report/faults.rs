//! The report's table of faults, which shows whether each had an effect.

use super::panel::duration;
use crate::check::seconds;
use crate::history::{Fault, FaultPhase, History};

/// Further faults are only in the history.
const ROWS_MAX: usize = 40;

/// One fault, on one or several targets.
#[derive(Debug)]
struct Row<'a> {
    fault: &'a Fault,
    targets: Vec<&'a str>,
    /// The note recorded at its end.
    ended: &'a str,
}

/// One row for each fault: its time, kind, targets, length and effect.
pub(super) fn rows(history: &History) -> Vec<Vec<String>> {
    let all = grouped(history);
    let cells = |Row { fault, targets, ended }: &Row<'_>| {
        let lasted = match history.fault_end(fault).saturating_sub(fault.at) {
            0 => "–".to_owned(),
            lasted => duration(lasted),
        };
        let notes: Vec<&str> =
            [fault.note.as_str(), ended].into_iter().filter(|note| !note.is_empty()).collect();
        vec![seconds(fault.at), fault.name.clone(), targets.join(", "), lasted, notes.join("; then ")]
    };
    let more = (all.len() > ROWS_MAX).then(|| vec![format!("{} more", all.len() - ROWS_MAX)]);
    all.iter().take(ROWS_MAX).map(cells).chain(more).collect()
}

fn grouped(history: &History) -> Vec<Row<'_>> {
    let mut faults: Vec<&Fault> =
        history.faults.iter().filter(|fault| fault.phase != FaultPhase::End).collect();
    faults.sort_by_key(|fault| fault.at);
    let mut rows: Vec<Row<'_>> = Vec::new();
    for fault in faults {
        match rows.last_mut().filter(|row| (row.fault.at, &row.fault.name) == (fault.at, &fault.name)) {
            Some(row) => row.targets.push(&fault.target),
            None => {
                let ended = history.faults.iter().filter(|end| {
                    end.phase == FaultPhase::End
                        && (&end.name, &end.target) == (&fault.name, &fault.target)
                        && end.at >= fault.at
                });
                let ended = ended.min_by_key(|end| end.at).filter(|_| fault.phase == FaultPhase::Begin);
                let ended = ended.map_or("", |end| &end.note);
                rows.push(Row { fault, targets: vec![&fault.target], ended });
            }
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Event;
    use crate::history::fixtures::{SECOND, history_10_per_second};

    #[test]
    fn a_fault_on_several_targets_is_one_row_with_its_end_note() {
        let cut_event = |at, target: &str, phase, note: &str| {
            let (name, target, note) = ("cut".to_owned(), target.to_owned(), note.to_owned());
            Event::Fault(Fault { at, name, target, phase, note, ..Fault::default() })
        };
        let mut cut = history_10_per_second();
        for target in ["node-0", "node-1"] {
            cut = cut.with(cut_event(SECOND, target, FaultPhase::Begin, "both ways"));
            cut = cut.with(cut_event(3 * SECOND, target, FaultPhase::End, "5 packets were lost"));
        }
        let row = ["1.000 s", "cut", "node-0, node-1", "2.00 s", "both ways; then 5 packets were lost"];
        assert_eq!(rows(&cut), [row]);
    }
}
