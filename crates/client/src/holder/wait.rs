//! A request queued in a wallet until tokens arrive.
//!
//! The holder divides its keys among *stripes*: wallets that each have their own lock.

use std::fmt;

use leasehold_lease::Ticket;
use leasehold_model::Key;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Holder, WaitResult};
use crate::{LeaseError, Upstream};

/// An entry in a key's queue. Dropping it cancels the request.
pub(crate) struct Wait<'a, U: Upstream> {
    holder: &'a Holder<U>,
    key: Key,
    /// `None` once answered or detached.
    ticket: Option<Ticket>,
    answer: oneshot::Receiver<WaitResult>,
}

impl<U: Upstream> fmt::Debug for Wait<'_, U> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wait").field("ticket", &self.ticket).finish_non_exhaustive()
    }
}

impl<'a, U: Upstream> Wait<'a, U> {
    pub(super) const fn new(
        holder: &'a Holder<U>,
        key: Key,
        ticket: Ticket,
        answer: oneshot::Receiver<WaitResult>,
    ) -> Self {
        Self { holder, key, ticket: Some(ticket), answer }
    }

    /// Waits for the result. At the deadline, the owner counts as unreachable.
    pub(crate) async fn until(mut self, deadline: Instant) -> WaitResult {
        if let Ok(Ok(result)) = timeout_at(deadline, &mut self.answer).await {
            self.ticket = None;
            return result;
        }
        self.give_up();
        // An answer that raced with the cancellation has been charged, so use it.
        self.answer.try_recv().unwrap_or(Err(LeaseError::Unreachable))
    }

    /// Detaches the request. It stays queued, and is charged when tokens arrive.
    pub(crate) fn detach(mut self) {
        self.ticket = None;
    }

    fn give_up(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            let now = self.holder.clock.boot();
            self.holder.with_stripe_of(self.key, now, |state| state.cancel_wait(self.key, ticket, now));
        }
    }
}

impl<U: Upstream> Drop for Wait<'_, U> {
    fn drop(&mut self) {
        self.give_up();
    }
}
