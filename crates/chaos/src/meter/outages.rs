//! Outages as callers see them: periods in which requests wait, fail or get a failure mode's answer.

use std::ops::RangeInclusive;

use crate::history::{BusyPeriods, Call, FaultPhase, History, Mode};

/// Affected requests that are closer than this belong to one outage. Keys on other shards are served in between.
const GAP_NS: u64 = 500_000_000;

/// From one moment of a run to another, in ns.
pub(super) type Period = RangeInclusive<u64>;

pub(super) fn overlap(one: &Period, other: &Period) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

/// When faults had an effect, in order: until the leases from before their end have expired. Faults that another tool
/// injects are inferred from the outages.
pub(super) fn faults(history: &History) -> Vec<Period> {
    let mut faults: Vec<Period> = if history.run.mode == Mode::MeasureOnly {
        outages(history, history.calls.iter())
    } else {
        let begun = history.faults.iter().filter(|fault| fault.phase != FaultPhase::End);
        begun.map(|fault| fault.at..=history.fault_end(fault)).collect()
    };
    faults.sort_by_key(|fault| *fault.start());
    faults.dedup_by_key(|fault| *fault.start());
    faults
        .iter()
        .map(|fault| *fault.start()..=fault.end().saturating_add(history.run.lease_lifetime_ns))
        .collect()
}

/// The longest outage of these calls after each fault that caused one. An outage counts for the last fault that overlaps it.
/// The `excused` periods, in which the machine was overloaded, are deducted.
pub(super) fn failovers_ms(
    history: &History,
    calls: &[&Call],
    faults: &[Period],
    excused: &BusyPeriods,
) -> Vec<u64> {
    let mut longest = vec![None; faults.len()];
    for outage in outages(history, calls.iter().copied()) {
        if let Some(fault) = faults.iter().rposition(|fault| overlap(fault, &outage)) {
            let length_ns = excused.deduct(*outage.start(), outage.end() - outage.start());
            longest[fault] = longest[fault].max(Some(length_ns.div_ceil(1_000_000)));
        }
    }
    longest.into_iter().flatten().collect()
}

fn outages<'a>(history: &History, calls: impl Iterator<Item = &'a Call>) -> Vec<Period> {
    // A call that its caller abandoned on purpose says nothing about the server.
    let affected = calls.filter(|call| !call.gave_up_early).filter_map(|call| {
        let end = call.returned.unwrap_or(call.invoked);
        (call.is_degraded_or_unanswered() || end - call.invoked > history.run.healthy_latency_ns_max)
            .then_some((call.invoked, end))
    });
    let mut affected: Vec<(u64, u64)> = affected.collect();
    affected.sort_unstable();
    let mut outages: Vec<Period> = Vec::new();
    for (from, to) in affected {
        match outages.last_mut().filter(|last| from <= last.end().saturating_add(GAP_NS)) {
            Some(last) => *last = *last.start()..=to.max(*last.end()),
            None => outages.push(from..=to),
        }
    }
    outages
}
