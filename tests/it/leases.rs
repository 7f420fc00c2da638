//! Limits leased to real sidecars are never exceeded under crashes, pauses and partitions, and are fully usable after
//! recovery.
//!
//! Admissions are checked on the test's own clock. `LEASEHOLD_LEASES_MINUTES` sets the length of the fault phase.

mod failover;
mod fallback;
mod faults;
mod fleet;
mod paused;
mod reports;
mod sharing;
mod traffic;

use std::time::Duration;

/// When an owner expires a lease: the sidecars' five-second lifetime, plus a margin for clock drift.
const LEASE_EXPIRY: Duration = Duration::from_millis(5_500);
