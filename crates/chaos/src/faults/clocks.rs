//! Clock faults: steps and drift.

use rand::rngs::SmallRng;

use super::{ReportNote, node_indexes};
use crate::net::Host;
use crate::scenario::FaultSpec;
use crate::testbed::Testbed;

/// Steps each target's wall clock. Its monotonic clock is unaffected.
pub(super) fn step(testbed: &Testbed, targets: &[Host], spec: &FaultSpec, rng: &mut SmallRng) -> ReportNote {
    let Some(clocks) = &testbed.clocks else { return "the run has no fake clocks".to_owned() };
    let mut notes = Vec::new();
    for node in node_indexes(targets) {
        let seconds = spec.seconds.map_or(0.0, |seconds| seconds.sample(rng));
        clocks.set(node, &format!("{seconds:+.0}"));
        notes.push(format!("{seconds:+.0} s"));
    }
    notes.join(", ")
}

pub(super) fn step_back(testbed: &Testbed, targets: &[Host]) -> ReportNote {
    for node in node_indexes(targets) {
        if let Some(clocks) = &testbed.clocks {
            clocks.set(node, "+0");
        }
    }
    "corrected".to_owned()
}

/// Kills each target and restarts it with clocks that run at another rate.
pub(super) fn drift(
    testbed: &mut Testbed,
    targets: &[Host],
    spec: &FaultSpec,
    rng: &mut SmallRng,
) -> ReportNote {
    let mut notes = Vec::new();
    for node in node_indexes(targets) {
        let percent = spec.percent.map_or(0.0, |percent| percent.sample(rng));
        restart_with_clock(testbed, node, &format!("+0 x{:.4}", 1.0 + percent / 100.0));
        notes.push(format!("{percent:+.2} %"));
    }
    notes.join(", ")
}

pub(super) fn stop_drift(testbed: &mut Testbed, targets: &[Host]) -> ReportNote {
    for node in node_indexes(targets) {
        restart_with_clock(testbed, node, "+0");
    }
    "corrected".to_owned()
}

/// libfaketime applies a rate only at the start of a process.
fn restart_with_clock(testbed: &mut Testbed, node: usize, clock: &str) {
    if testbed.cluster.running().contains(&node) {
        testbed.cluster.kill(node);
    }
    if let Some(clocks) = &testbed.clocks {
        clocks.set(node, clock);
    }
    testbed.cluster.restart(node);
}
