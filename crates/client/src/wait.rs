//! Waiting until a request is allowed, for callers that pace themselves instead of rejecting work.

use std::time::Duration;

use leasehold_decide::{CheckError, shaper_turn};
use leasehold_limit::RetryAfter;
use leasehold_limit::check::Answer;
use rand::Rng as _;
use tokio::time::{Instant, sleep};

use crate::{Client, Upstream};

/// The jitter is up to a tenth of the retry time, but its range is at least this, so that short waits do not spin.
const JITTER_RANGE_MIN: Duration = Duration::from_millis(10);
/// The widest range of the jitter.
const JITTER_RANGE_MAX: Duration = Duration::from_secs(1);

impl<U: Upstream> Client<U> {
    /// Repeats [`Client::check`] until it is allowed, sleeping for each denial's retry time plus a random jitter that
    /// keeps callers from returning together. Under a shaper it also sleeps until the request's turn, even beyond `within`.
    ///
    /// Returns the denial, without sleeping, if the next attempt would be more than `within` from the call or could never
    /// succeed: test the result with [`Answer::is_allowed`]. Only the allowed attempt is charged. Callers are not queued.
    ///
    /// # Errors
    /// As [`Client::check`].
    pub async fn wait_until_allowed<V: AsRef<[u8]> + Sync>(
        &self,
        domain: &str,
        attributes: &[(&str, V)],
        cost: u64,
        within: Duration,
    ) -> Result<Answer, CheckError> {
        let started = Instant::now();
        loop {
            let answer = self.check(domain, attributes, cost).await?;
            let retry = match answer.retry_after() {
                Some(RetryAfter::In(retry)) => Duration::from_nanos(retry.0),
                Some(RetryAfter::Never) => return Ok(answer),
                None => {
                    await_turn(&answer).await;
                    return Ok(answer);
                }
            };
            let left = within.saturating_sub(started.elapsed());
            if left.is_zero() || retry > left {
                return Ok(answer);
            }
            let range = (retry / 10).clamp(JITTER_RANGE_MIN, JITTER_RANGE_MAX).min(left - retry);
            let jitter = rand::rng().random_range(Duration::ZERO..=range);
            sleep(retry + jitter).await;
        }
    }
}

/// Sleeps until an admitted request's turn under the slowest shaper, if it has one.
pub(crate) async fn await_turn(answer: &Answer) {
    if let Some(wait) = shaper_turn(answer) {
        sleep(Duration::from_nanos(wait.0)).await;
    }
}
