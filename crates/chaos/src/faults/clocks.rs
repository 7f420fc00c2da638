//! Clock faults: steps and drift.

use rand::rngs::SmallRng;

use super::nodes;
use crate::net::Host;
use crate::scenario::FaultSpec;
use crate::world::World;

/// Steps each target's wall clock. Its monotonic clock is unaffected.
pub(super) fn step(world: &World, targets: &[Host], spec: &FaultSpec, rng: &mut SmallRng) -> String {
    let Some(clocks) = &world.clocks else { return "the run has no fake clocks".to_owned() };
    let mut notes = Vec::new();
    for node in nodes(targets) {
        let seconds = spec.seconds.map_or(0.0, |seconds| seconds.sample(rng));
        clocks.set(node, &format!("{seconds:+.0}"));
        notes.push(format!("{seconds:+.0} s"));
    }
    notes.join(", ")
}

pub(super) fn step_back(world: &World, targets: &[Host]) -> String {
    for node in nodes(targets) {
        if let Some(clocks) = &world.clocks {
            clocks.set(node, "+0");
        }
    }
    "corrected".to_owned()
}

/// Kills each target and restarts it with clocks that run at another rate.
pub(super) fn drift(world: &mut World, targets: &[Host], spec: &FaultSpec, rng: &mut SmallRng) -> String {
    let mut notes = Vec::new();
    for node in nodes(targets) {
        let percent = spec.percent.map_or(0.0, |percent| percent.sample(rng));
        restart_with_clock(world, node, &format!("+0 x{:.4}", 1.0 + percent / 100.0));
        notes.push(format!("{percent:+.2} %"));
    }
    notes.join(", ")
}

pub(super) fn stop_drift(world: &mut World, targets: &[Host]) -> String {
    for node in nodes(targets) {
        restart_with_clock(world, node, "+0");
    }
    "corrected".to_owned()
}

/// libfaketime applies a rate only at the start of a process.
fn restart_with_clock(world: &mut World, node: usize, clock: &str) {
    if world.cluster.running().contains(&node) {
        world.cluster.kill(node);
    }
    if let Some(clocks) = &world.clocks {
        clocks.set(node, clock);
    }
    world.cluster.restart(node);
}
