//! Until when a caller waits, and what an authority answers by then.

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::overloaded;
use crate::{CheckError, ProposeError};

/// What is lost whatever the timeout. The caller's timer may fire 4 ms early: Envoy's reads a clock that advances once per
/// kernel tick. Ours fires up to 2 ms late, because the runtime rounds both the deadline and its sleep up to milliseconds.
/// The last 3 ms are for the request and the answer, on a connection that may have to be opened first.
const MARGIN_MIN: Duration = Duration::from_millis(9);
/// Enough for a round trip within a region and a pause of the scheduler.
const MARGIN_MAX: Duration = Duration::from_millis(100);

/// The part of a caller's timeout that a decision may take. The rest is for the way here and back: a quarter, from 9 to
/// 100 ms, and never more than half.
#[must_use]
pub fn less_margin(timeout: Duration) -> Duration {
    timeout - (timeout / 4).clamp(MARGIN_MIN, MARGIN_MAX).min(timeout / 2)
}

/// Until when the caller waits. `None`: as long as it takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(pub(crate) Option<Instant>);

/// What came of asking an authority.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Asked<T> {
    Answered(T),
    /// It could not be reached.
    Unreached,
    /// It was not asked, as nobody waits for the answer any more.
    Late,
}

impl Deadline {
    pub(crate) fn within(now: Instant, budget: Option<Duration>) -> Self {
        // Beyond what the clock can tell is no deadline.
        Self(budget.and_then(|budget| now.checked_add(budget)))
    }

    pub(crate) fn left(self, now: Instant) -> Duration {
        self.0.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(now))
    }

    /// What an authority answers in time. Overload is an error: to let pass by it would be to let everybody pass who sends
    /// enough.
    pub(crate) async fn keep<T, A: Future<Output = Result<T, ProposeError>>>(
        self,
        ask: impl FnOnce() -> A,
    ) -> Result<Asked<T>, CheckError> {
        // Not worth a counter's time. An answer that nobody waits for must not be charged, so it isn't even begun.
        if self.0.is_some_and(|deadline| deadline <= Instant::now()) {
            return Ok(Asked::Late);
        }
        match ask().await {
            Ok(answer) => Ok(Asked::Answered(answer)),
            Err(error @ ProposeError::Unreachable) => {
                tracing::debug!(%error, "not decided");
                Ok(Asked::Unreached)
            }
            Err(error @ ProposeError::Overloaded(_)) => Err(overloaded(error)),
        }
    }
}
