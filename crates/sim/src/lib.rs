//! Deterministic simulation of whole clusters in one thread. A *world* is one run from one seed: virtual time, boot, monotonic
//! and wall clocks per machine, a network that drops, duplicates, reorders and partitions, disks that lose unsynced
//! writes, and a model of Raft.
//!
//! Invariant: the seed determines everything, because a world has one RNG, ordered maps and no threads. Decisions, leases,
//! routing and rollback run the product's code. Raft and the listeners do not; the chaos harness tests those.

mod caller_without_ids;
mod client;
mod clocks;
pub mod coverage;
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
mod renamed;
mod rng;
pub mod shares;
pub mod standing_model;
pub mod sweep;
mod traffic;
mod world;

pub use invariants::Finding;
pub use traffic::Traffic;
pub use world::Outcome;

pub use renamed::*;

use plan::Plan;
use world::World;

/// Runs the world of a seed for `seconds` of simulated time. A panic becomes a finding.
#[must_use]
pub fn run(seed: u64, seconds: u64) -> Outcome {
    World::new(Plan::new(seed, seconds), false).run().0
}

/// Like [`run`], and records a trace.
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
