//! The monotonic time that deadlines and retries are measured in.

use std::ops::Add;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_model::Nanos;

/// Nanoseconds since an origin that the host chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub u64);

impl Time {
    /// Zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(Nanos::from(duration).0))
    }
}

/// A clock that can be waited for.
pub trait Timer: Sync {
    /// The current time.
    fn now(&self) -> Time;

    /// Completes at `at` or soon after.
    fn sleep_until(&self, at: Time) -> impl Future<Output = ()> + Send;
}

/// The output of `future`, unless `deadline` comes first.
pub(crate) async fn timeout_at<F: Future>(
    timer: &impl Timer,
    deadline: Time,
    future: F,
) -> Option<F::Output> {
    match select(pin!(future), pin!(timer.sleep_until(deadline))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}
