//! The listener's request timeout, as an upper bound on callers' deadlines.
//!
//! At that timeout the listener answers with an error, on which a proxy fails open. A check has to end before it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use leasehold_decide::decision_budget;
use leasehold_limit::check::RETRY_UNDECIDED;

use crate::{CheckError, Decider, ResetTarget, ServerLimits};

tokio::task_local! {
    /// Set by the listener around each request. A request extension would cost every gRPC call allocations.
    pub(crate) static LISTENER_LIMITS: ListenerLimits;
}

/// The limits of the listener that a request came through.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListenerLimits {
    pub(crate) request_timeout: Duration,
    pub(crate) in_flight_max: usize,
}

/// The caller's timeout, cut to the listener's.
pub(crate) fn capped(timeout: Duration) -> Duration {
    LISTENER_LIMITS.try_with(|listener| timeout.min(listener.request_timeout)).unwrap_or(timeout)
}

/// The options of a check from a proxy that waits for `timeout`, or for as long as the listener lets it.
pub(crate) fn for_proxy<'a>(timeout: Option<Duration>) -> leasehold_decide::CheckOptions<'a> {
    let shaper_delay_max = capped(timeout.unwrap_or_else(|| ServerLimits::default().request_timeout));
    let options = leasehold_decide::CheckOptions::within(timeout.map(capped)).for_proxy(shaper_delay_max);
    // Answers that are held back for a shaper count as in flight, and must leave room for other checks.
    LISTENER_LIMITS
        .try_with(|listener| options.holding_at_most(listener.in_flight_max / 2))
        .unwrap_or(options)
}

/// Resets counters, and answers before the caller's `timeout`.
pub(crate) async fn reset_within(
    decider: &impl Decider,
    target: ResetTarget<'_>,
    timeout: Option<Duration>,
) -> Result<u32, CheckError> {
    let Some(timeout) = timeout else { return decider.reset(target).await };
    within(pin!(decider.reset(target)), decision_budget(timeout)).await.unwrap_or_else(|| {
        let reason = "the counters' owners did not answer in time; the reset may still apply".to_owned();
        Err(CheckError::Overloaded { reason, retry_after: RETRY_UNDECIDED })
    })
}

/// Awaits the future for at most `limit`. A future that is ready at once costs no timer.
pub(crate) async fn within<F: Future>(mut future: Pin<&mut F>, limit: Duration) -> Option<F::Output> {
    let mut timer = pin!(None);
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        if timer.is_none() {
            timer.set(Some(tokio::time::sleep(limit)));
        }
        timer.as_mut().as_pin_mut().expect("it was just set").poll(cx).map(|()| None)
    })
    .await
}
