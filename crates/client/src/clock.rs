//! The boot-time clock, behind a trait so that tests can replace it.

use std::fmt;

use leasehold_model::BootTime;

/// The clock for lease expiry. Use one per process: readings of different clocks are not comparable.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Monotonic time that includes time spent suspended.
    fn boot(&self) -> BootTime;
}

/// The operating system's boot-time clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn boot(&self) -> BootTime {
        leasehold_platform::boot_time()
    }
}
