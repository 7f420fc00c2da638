//! Repeats a settlement that no caller waits for, so that a short outage leaves no slot taken and no estimate charged.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use crate::CheckError;

/// As long as the Python, Node and Go clients retry.
const RETRY_FOR: Duration = Duration::from_secs(30);
/// The backoff doubles from the first of these to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Beside this many others a settlement is retried only briefly. In an outage, each request that fails open adds one.
const RUNNING_MAX: usize = 1_024;
const RETRY_BRIEFLY_FOR: Duration = Duration::from_millis(1_500);

/// Starts one attempt to settle a reservation.
pub type SettlementAttempt =
    Box<dyn FnMut() -> Pin<Box<dyn Future<Output = Result<bool, CheckError>> + Send>> + Send>;

/// Repeats `attempt` while its owners are unavailable. `running` has the settlements of this process.
pub(crate) async fn retry<T, F: Future<Output = Result<T, CheckError>>>(
    running: &TaskTracker,
    mut attempt: impl FnMut() -> F,
) -> Option<T> {
    let retry_for = if running.len() > RUNNING_MAX { RETRY_BRIEFLY_FOR } else { RETRY_FOR };
    let (until, mut pause) = (Instant::now() + retry_for, PAUSE_MIN);
    loop {
        match attempt().await {
            Ok(result) => return Some(result),
            Err(CheckError::Overloaded { .. }) if Instant::now() < until => sleep(pause).await,
            Err(error) => {
                tracing::debug!(%error, "settlement dropped: the estimate stays charged, and the slots expire");
                return None;
            }
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Runs [`retry`] as a task of `running`.
pub(crate) fn spawn(running: &TaskTracker, attempt: SettlementAttempt) {
    let others = running.clone();
    running.spawn(async move { retry(&others, attempt).await });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use leasehold_model::Nanos;

    use super::*;

    /// Counts the attempts of `settlements` tasks that all fail with `error`.
    async fn attempts(settlements: usize, error: CheckError) -> usize {
        let (running, attempts) = (TaskTracker::new(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..settlements {
            let (attempts, error) = (Arc::clone(&attempts), error.clone());
            spawn(
                &running,
                Box::new(move || {
                    attempts.fetch_add(1, Ordering::Relaxed);
                    Box::pin(std::future::ready(Err(error.clone())))
                }),
            );
            tokio::task::yield_now().await;
        }
        running.close();
        running.wait().await;
        attempts.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn retries_are_bounded_in_time_and_number() {
        let unavailable = CheckError::Overloaded { reason: String::new(), retry_after: Nanos::ZERO };
        assert_eq!(attempts(1, unavailable.clone()).await, 20);
        assert_eq!(attempts(RUNNING_MAX + 5, unavailable).await, RUNNING_MAX * 20 + 5 * 5);
        assert_eq!(attempts(1, CheckError::RequestIdReused).await, 1);
    }
}
