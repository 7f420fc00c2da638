//! Whole clusters of the pure crates in one thread, from a seed: virtual time, three clocks a machine, a network that loses,
//! repeats, reorders and cuts, disks that forget what wasn't synced, and an ordered log that stands in for Raft.
//!
//! Invariant: a seed decides everything: one generator, ordered maps and no thread inside a world. The code that decides,
//! leases, routes and rolls back is the product's. The log and the listeners are not; the chaos harness breaks those for real.

mod anonymous;
mod chance;
mod client;
mod clocks;
mod ctx;
mod disk;
mod edge;
pub mod fallback;
mod faults;
mod holder;
pub mod invariants;
mod log;
mod machine;
mod net;
mod node;
mod plan;
pub mod reached;
pub mod shares;
pub mod standing_model;
pub mod sweep;
mod traffic;
mod world;

pub use invariants::Finding;
pub use traffic::Traffic;
pub use world::Outcome;

use plan::Plan;
use world::World;

/// Runs the world of a seed for so many simulated seconds. A panic in it is what it found.
#[must_use]
pub fn run(seed: u64, seconds: u64) -> Outcome {
    World::new(Plan::new(seed, seconds), false).run().0
}

/// The same, and tells what happens.
#[must_use]
pub fn replay(seed: u64, seconds: u64) -> Outcome {
    World::new(Plan::new(seed, seconds), true).run().0
}

/// Runs a cluster of this size without faults, and counts its messages. The load on each sidecar is the same at any size.
///
/// # Panics
/// With fewer than three nodes in a region.
#[must_use]
pub fn run_fleet(regions: u8, nodes: usize, sidecars: usize, seconds: u64) -> (Outcome, Traffic) {
    assert!(nodes >= 3 * usize::from(regions), "a region holds three replicas");
    World::new(Plan::fleet(regions, nodes, sidecars, seconds), false).run()
}
