//! The process clock. All other code takes a [`Stamp`] or a [`BootTime`] as an argument.
//!
//! Time comes from the boot-time clock, which counts suspend and never steps, and is slewed towards wall time. That state is
//! the caller's [`SlewingClock`], kept under the lock that orders the timestamps.

use leasehold_cluster::{Clock, SystemClock};
use leasehold_model::{BootTime, Stamp, WallTime};
use leasehold_shard::SlewingClock;

/// The boot-time clock now.
#[must_use]
pub fn boot() -> BootTime {
    SystemClock.boot()
}

/// The wall clock now.
#[must_use]
pub fn wall() -> WallTime {
    SystemClock.wall()
}

/// Starts a shard clock at the current wall time.
#[must_use]
pub fn start_shard_clock() -> SlewingClock {
    SlewingClock::new(boot(), wall())
}

/// Reads a shard clock.
pub fn stamp(clock: &mut SlewingClock) -> Stamp {
    clock.stamp(boot(), wall)
}

/// The former name of [`start_shard_clock`].
#[deprecated(note = "use `start_shard_clock`")]
#[must_use]
pub fn start_line() -> SlewingClock {
    start_shard_clock()
}
