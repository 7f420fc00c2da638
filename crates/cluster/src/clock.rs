//! The clocks of one process, as an argument: tests bring their own.

use std::fmt;

use leasehold_model::{BootTime, WallTime};

/// What shards are stamped by.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Goes on in suspend and never steps.
    fn boot(&self) -> BootTime;
    /// Is steered by, never counted by.
    fn wall(&self) -> WallTime;
}

/// The machine's own.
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
