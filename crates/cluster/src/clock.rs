//! The process's clocks, behind a trait so that tests can replace them.

use std::fmt;

use leasehold_model::{BootTime, WallTime};

/// The time source for shard timestamps.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Monotonic time, which includes time spent in suspend.
    fn boot(&self) -> BootTime;
    /// Wall time. Shard clocks are slewed towards it; it does not measure durations.
    fn wall(&self) -> WallTime;
}

/// The operating system's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn boot(&self) -> BootTime {
        leasehold_platform::boot_time()
    }

    fn wall(&self) -> WallTime {
        leasehold_platform::wall_time()
    }
}
