//! The boot-time clock of this process, as an argument: tests bring their own.

use std::fmt;

use leasehold_model::BootTime;

/// What leases are counted by. One a process: readings of two don't compare.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Goes on in suspend and never steps.
    fn boot(&self) -> BootTime;
}

/// The machine's own.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn boot(&self) -> BootTime {
        leasehold_platform::boot_time()
    }
}
