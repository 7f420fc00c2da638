//! Delays the answer to a proxy until the request's *turn*, the time for which a shaper scheduled
//! it. Proxies cannot wait by themselves.
//!
//! A turn beyond the caller's deadline is refused by the owner, without a charge.

use std::time::Duration;

use leasehold_limit::Limit;
use leasehold_limit::check::{Answer, RuleAnswer, Verdict};
use leasehold_model::Nanos;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// Answers delayed at once: half of the requests that Envoy lets a cluster have by default, so that queues cannot crowd out
/// other checks. Beyond, a request that would have to wait is refused.
const DELAYED_MAX: usize = 512;

/// How long a shaper may make one request wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitBound {
    timeout: Nanos,
    /// The most requests ahead of it, if there is little room for further answers.
    ahead_max: Option<u64>,
}

impl WaitBound {
    pub(crate) fn wait_max(self, shaper: &Limit, cost: u64) -> Nanos {
        let until_turn = |ahead: u64| shaper.refill_time(ahead.saturating_mul(cost));
        self.ahead_max.map(until_turn).map_or(self.timeout, |wait| wait.min(self.timeout))
    }
}

/// The answers that wait for their turn.
#[derive(Debug)]
pub(crate) struct DelayedAnswers(Semaphore);

impl DelayedAnswers {
    pub(crate) const fn new() -> Self {
        Self(Semaphore::const_new(DELAYED_MAX))
    }

    /// The bound for a request whose answer is due in `timeout`. The last quarter of the room is only for queues that are
    /// shorter than what is left of it, so that one key's flood cannot get the others refused.
    pub(crate) fn wait_bound(&self, timeout: Duration, delayed_answers_max: Option<usize>) -> WaitBound {
        let room = delayed_answers_max.unwrap_or(DELAYED_MAX).min(DELAYED_MAX);
        let left = room.saturating_sub(DELAYED_MAX - self.0.available_permits());
        WaitBound { timeout: timeout.into(), ahead_max: (left <= room / 4).then_some(left as u64) }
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
