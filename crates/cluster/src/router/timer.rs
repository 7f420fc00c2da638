//! Implements the router's [`Timer`] with tokio's clock.

use std::time::Duration;

use leasehold_router::{Time, Timer};
use tokio::time::{Instant, sleep_until};

/// Measures time from its creation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokioTimer(Instant);

impl TokioTimer {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn time(self, instant: Instant) -> Time {
        Time(0) + instant.saturating_duration_since(self.0)
    }

    pub(crate) fn instant(self, time: Time) -> Instant {
        self.0 + Duration::from_nanos(time.0)
    }
}

impl Timer for TokioTimer {
    fn now(&self) -> Time {
        self.time(Instant::now())
    }

    fn sleep_until(&self, at: Time) -> impl Future<Output = ()> + Send {
        sleep_until(self.instant(at))
    }
}
