//! The clocks of one process, as an argument: tests bring their own.

mod catch_up;
mod majority;

use std::fmt;

use leasehold_model::{BootTime, WallTime};

pub(crate) use catch_up::{CatchUp, READING_MAX};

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
