//! A check's deadline, and calls to an authority under that deadline.

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::overloaded;
use crate::{CheckError, ProposeError};

/// The smallest margin between our deadline and the caller's. The caller's timer may fire 4 ms
/// early: Envoy's reads a clock that advances once per kernel tick. Ours fires up to 2 ms late,
/// because the runtime rounds both the deadline and its sleep up to milliseconds. The last 3 ms are
/// for the request and the answer, on a connection that may have to be opened first.
const MARGIN_MIN: Duration = Duration::from_millis(9);
/// Enough for a round trip within a region and a pause of the scheduler.
const MARGIN_MAX: Duration = Duration::from_millis(100);

/// The part of a caller's timeout that a decision may take. The rest is for the round trip: a
/// quarter, from 9 to 100 ms, and never more than half.
#[must_use]
pub fn decision_budget(timeout: Duration) -> Duration {
    timeout - (timeout / 4).clamp(MARGIN_MIN, MARGIN_MAX).min(timeout / 2)
}

/// `None` means no deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(pub(crate) Option<Instant>);

/// The result of a call to an authority.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallResult<T> {
    Answered(T),
    /// It could not be reached.
    Unreachable,
    /// The call was skipped, because the deadline had passed.
    DeadlinePassed,
}

impl Deadline {
    pub(crate) fn within(now: Instant, budget: Option<Duration>) -> Self {
        // A deadline that overflows the clock counts as none.
        Self(budget.and_then(|budget| now.checked_add(budget)))
    }

    pub(crate) fn left(self, now: Instant) -> Duration {
        self.0.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(now))
    }

    /// Calls the authority unless the deadline has passed. Overload is an error, because failing open would let a caller
    /// bypass limits by flooding.
    pub(crate) async fn call<T, A: Future<Output = Result<T, ProposeError>>>(
        self,
        send: impl FnOnce() -> A,
    ) -> Result<CallResult<T>, CheckError> {
        if self.0.is_some_and(|deadline| deadline <= Instant::now()) {
            return Ok(CallResult::DeadlinePassed);
        }
        match send().await {
            Ok(answer) => Ok(CallResult::Answered(answer)),
            Err(error @ ProposeError::Unreachable) => {
                tracing::debug!(%error, "not decided");
                Ok(CallResult::Unreachable)
            }
            Err(error @ ProposeError::Overloaded(_)) => Err(overloaded(error)),
        }
    }
}
