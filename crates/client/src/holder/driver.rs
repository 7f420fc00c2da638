//! The background task that feeds upstream responses and notices to the wallets, and fires their timers.
//!
//! The holder divides its keys among *stripes*: wallets that each have their own lock.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_lease::edge_lifetime;
use leasehold_model::BootTime;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::Holder;
use super::stripe::{Effects, FallbackSlot};
use crate::{LeaseError, Upstream, UpstreamAnswer};

/// Responses handled before timers are checked again.
const ANSWERS_MAX: usize = 1_024;
/// Keys of each stripe whose timers run before other tasks get their turn.
const TIMERS_MAX: usize = 8;
/// Bounds the delay after a suspend, during which the boot-time clock advances but tokio's timers may not.
const SLEEP_MAX: Duration = Duration::from_secs(1);

pub(super) async fn run<U: Upstream>(
    holder: Arc<Holder<U>>,
    mut answered: mpsc::UnboundedReceiver<UpstreamAnswer>,
) {
    let mut answers = Vec::with_capacity(ANSWERS_MAX);
    let mut notices = holder.upstream.notices();
    loop {
        let sleep_for = holder.schedule_wake();
        tokio::select! {
            biased;
            Some(notice) = async { Some(notices.as_mut()?.recv().await) } => match notice {
                Ok(notice) => drop(holder.notify(notice)),
                Err(RecvError::Lagged(lost)) => tracing::debug!(lost, "notices from owners were dropped"),
                Err(RecvError::Closed) => notices = None,
            },
            _ = answered.recv_many(&mut answers, ANSWERS_MAX) => {}
            () = holder.wake_driver.notified() => {}
            () = sleep(sleep_for) => {}
        }
        for answer in answers.drain(..) {
            holder.handle_response(&answer);
        }
        while holder.fire_timers() {
            tokio::task::yield_now().await;
            if !answered.is_empty() || notices.as_ref().is_some_and(|notices| !notices.is_empty()) {
                break;
            }
        }
    }
}

impl<U: Upstream> Holder<U> {
    /// Publishes the next wake-up time and returns the time until then.
    fn schedule_wake(&self) -> Duration {
        // A thread that sets a timer concurrently either sees this value and wakes the task, or is seen by the scan
        // below.
        self.asleep_until.store(u64::MAX, Ordering::SeqCst);
        let due = self.stripes.iter().map(|stripe| stripe.due().0).min().unwrap_or(u64::MAX);
        self.asleep_until.store(due, Ordering::SeqCst);
        Duration::from_nanos(due.saturating_sub(self.clock.boot().0)).min(SLEEP_MAX)
    }

    /// Returns whether further timers are due.
    fn fire_timers(&self) -> bool {
        let (now, mut has_more) = (self.clock.boot(), false);
        for (number, stripe) in self.stripes.iter().enumerate() {
            if stripe.due() <= now {
                self.with_stripe(number, now, |state| state.wallet.handle_first_timeouts(now, TIMERS_MAX));
                has_more |= stripe.due() <= now;
            }
        }
        has_more
    }

    fn handle_response(&self, answer: &UpstreamAnswer) {
        // The response to a request for only a fallback slot concerns no wallet.
        if self.handle_slot_response(answer) {
            return;
        }
        let UpstreamAnswer { id, outcome } = answer;
        // A stripe's session is the holder's, with the stripe's number in the low bits.
        let number = id.session ^ self.session;
        let Some(number) = usize::try_from(number).ok().filter(|&number| number < self.stripes.len()) else {
            return;
        };
        let now = self.clock.boot();
        let mut state = self.stripes[number].lock();
        match outcome {
            Ok(grant) => {
                state.wallet.handle_leased(*id, &grant.leased, now);
            }
            // The grant of an earlier copy is then wasted. But checks that waited for it through an overload could fail open.
            Err(LeaseError::Overloaded | LeaseError::Refused(_)) => state.wallet.handle_refused(*id, now),
            // The wallet retries on its own timer.
            Err(LeaseError::Unreachable) => {}
        }
        self.unlock_and_run_effects(number, state, now, Some(outcome));
    }

    /// Sends the requests and replies that a wallet has produced. Call this after unlocking its stripe.
    pub(super) fn run_effects(&self, effects: Effects) {
        let Effects { replies, sub_lease_replies, mut asks, settled, fallback_slots, has_returned_all, due } =
            effects;
        for FallbackSlot { key, number, share_divisor, sent_at } in fallback_slots {
            self.reserves.record_slot(
                self.upstream.shard(key),
                number,
                share_divisor,
                sent_at,
                self.clock.boot(),
            );
        }
        for ask in &mut asks {
            self.add_slot_request(ask);
            self.ensure_all_slots(ask.ask.key, &ask.spec, ask.terms);
        }
        if let Some(settled) = settled {
            let lifetime = asks.iter().map(|ask| edge_lifetime(ask.ask.lifetime)).max().unwrap_or_default();
            let deadline = Instant::now() + Duration::from_nanos(lifetime.0);
            self.upstream.lease(asks, settled, deadline, &self.answers);
        }
        for (waiting, wait_result) in replies {
            // The waiter may have been dropped.
            let _ = waiting.send(wait_result);
        }
        for (waiting, leased) in sub_lease_replies {
            let _ = waiting.send(leased);
        }
        if has_returned_all {
            self.drained_stripes.send_modify(|stripes| *stripes += 1);
        }
        if due.is_some_and(|due| due < BootTime(self.asleep_until.load(Ordering::SeqCst))) {
            self.wake_driver.notify_one();
        }
    }
}
