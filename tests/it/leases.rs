//! Limits whose tokens are leased to sidecars, over real processes: never exceeded, whoever dies, stops or is cut off, and
//! reached again when it is calm.
//!
//! What was admitted is judged from outside, on this process's clock. `LEASEHOLD_LEASES_MINUTES` has the trouble go on for
//! so long.

mod away;
mod fleet;
mod moving;
mod sharing;
mod stopped;
mod traffic;
mod trouble;

use std::time::Duration;

/// How long an owner takes to be sure that a lease is over: the five seconds that edges ask for, and what clocks may differ.
const LEASE_IS_OVER: Duration = Duration::from_millis(5_500);
