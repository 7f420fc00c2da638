//! The boot-time clock, behind a trait so that tests can replace it.

use std::fmt;

use leasehold_model::BootTime;
use leasehold_router::{Time, Timer};
use tokio::time::{Instant, sleep_until};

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

/// The runtime's time since an instant.
pub(crate) struct TimeSince(pub(crate) Instant);

impl Timer for TimeSince {
    fn now(&self) -> Time {
        Time(0) + self.0.elapsed()
    }

    fn sleep_until(&self, at: Time) -> impl Future<Output = ()> + Send {
        sleep_until(self.0 + at.since(Time(0)))
    }
}
