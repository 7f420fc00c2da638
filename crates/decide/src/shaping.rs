//! Delays the answer to a proxy until the request's *turn*, the time for which a shaper scheduled
//! it. Proxies cannot wait by themselves.
//!
//! A turn beyond the caller's deadline is refused by the owner, without a charge.

use std::time::Duration;

use leasehold_limit::check::{Answer, RuleAnswer, Verdict};
use leasehold_model::Nanos;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// Answers delayed at once: half of the requests that Envoy lets a cluster have by default, so that queues cannot crowd out
/// other checks. Beyond, a request that would have to wait is refused.
const DELAYED_MAX: usize = 512;

/// The answers that wait for their turn.
#[derive(Debug)]
pub(crate) struct DelayedAnswers(Semaphore);

impl DelayedAnswers {
    pub(crate) const fn new() -> Self {
        Self(Semaphore::const_new(DELAYED_MAX))
    }

    /// The longest wait that a request may be given whose answer is due in `timeout`.
    pub(crate) fn wait_max(&self, timeout: Duration, delayed_answers_max: Option<usize>) -> Duration {
        let delayed = DELAYED_MAX - self.0.available_permits();
        if delayed >= delayed_answers_max.unwrap_or(DELAYED_MAX).min(DELAYED_MAX) {
            Duration::ZERO
        } else {
            timeout
        }
    }

    /// Waits for the turn of an admitted request, at most until `timeout` after `started`.
    pub(crate) async fn delay_until_turn(&self, answer: &Answer, started: Instant, timeout: Duration) {
        if let Some(wait) = turn(answer) {
            // The request is charged already, so it waits even if others took the last permit meanwhile.
            let _permit = self.0.try_acquire();
            sleep(Duration::from_nanos(wait.0).min(timeout.saturating_sub(started.elapsed()))).await;
        }
    }
}

/// How long an admitted request has to wait for its turn, if at all.
#[must_use]
pub fn turn(answer: &Answer) -> Option<Nanos> {
    let enforced = answer.matched().filter(|matched| !matched.rule.shadow);
    let charged = enforced.filter_map(RuleAnswer::decision).filter(|decision| decision.granted > 0);
    let wait = charged.filter_map(|decision| decision.wait).max()?;
    (wait > Nanos::ZERO && answer.verdict == Verdict::Allowed).then_some(wait)
}
