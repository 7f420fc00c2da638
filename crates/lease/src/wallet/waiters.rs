//! The queue of local checks and children's lease requests that wait for an upstream response.
//!
//! Invariant: it is in arrival order. Tokens that the owner charged immediately (`sync`) go only to waiters that were
//! queued when the request was sent, because later ones may have arrived after the charge.

use std::collections::VecDeque;

use leasehold_model::{BootTime, Nanos, RequestId};

use super::serve::after;
use crate::{EdgeId, recall};

/// Identifies a queued request within its wallet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requester {
    Request(Ticket),
    Child { id: RequestId, edge: EdgeId, lifetime: Nanos },
}

#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    pub(super) requester: Requester,
    /// Tokens needed immediately.
    pub(super) need: u64,
    /// Further tokens that a child wants as a sub-lease.
    pub(super) tokens_to_lease: u64,
    /// Whether its tokens are to be charged immediately. Multi-token requests prefer leases: a partial charge is
    /// wasted, while a partial lease is kept.
    pub(super) charges_directly: bool,
    pub(super) deadline: BootTime,
    /// Whether the request in flight includes it.
    pub(super) is_in_sent_request: bool,
    /// Set by its first provisional denial.
    pub(super) recall: Option<RecallWait>,
}

/// A request's wait for tokens that the owner is recalling.
#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Copy, Debug)]
pub(super) struct RecallWait {
    since: BootTime,
    retry_at: BootTime,
}

#[cfg_attr(test, derive(Clone, Hash))]
#[derive(Debug, Default)]
pub(super) struct Waiters {
    queue: VecDeque<Waiter>,
}

impl Waiter {
    /// Schedules another attempt after a provisional denial, and returns whether there is time for it.
    pub(super) fn await_recall(&mut self, round_trip: Nanos, now: BootTime) -> bool {
        if self.recall.is_none() {
            // The denial has to reach the caller before its timeout, which might fail open.
            self.deadline = after(now, Nanos(self.deadline.since(now).0 / 4 * 3).min(recall::WAIT_MAX));
        }
        let since = self.recall.map_or(now, |wait| wait.since);
        let retry_at = after(now, recall::backoff(now.since(since)));
        self.recall = Some(RecallWait { since, retry_at });
        after(retry_at, round_trip) < self.deadline
    }

    fn is_child(&self) -> bool {
        matches!(self.requester, Requester::Child { .. })
    }
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn push(&mut self, waiter: Waiter) {
        self.queue.push_back(waiter);
    }

    pub(super) fn front(&self) -> Option<&Waiter> {
        self.queue.front()
    }

    /// The tokens to charge immediately and the tokens to lease for all waiters, given that `held` are available
    /// locally.
    pub(super) fn wanted(&self, held: u64) -> (u64, u64) {
        let sum = |units: &dyn Fn(&Waiter) -> u64| {
            self.queue.iter().fold(0_u64, |sum, waiter| sum.saturating_add(units(waiter)))
        };
        let charged_in_full =
            sum(&|waiter| if waiter.need <= 1 || waiter.is_child() { waiter.need } else { 0 });
        let payable_from_lease = sum(&|waiter| if waiter.charges_directly { waiter.need } else { 0 })
            .saturating_sub(charged_in_full);
        let need = charged_in_full.saturating_add(payable_from_lease.saturating_sub(held));
        let to_lease =
            sum(&|waiter| if waiter.charges_directly { waiter.tokens_to_lease } else { waiter.need });
        (need, to_lease.saturating_sub(held))
    }

    /// When the owner is to be asked next, if every waiter is backing off at `now`.
    pub(super) fn paused_until(&self, now: BootTime) -> Option<BootTime> {
        let mut pauses = self.queue.iter().map(|waiter| waiter.recall.map(|wait| wait.retry_at));
        let first = pauses.next()??;
        pauses.try_fold(first, |first, pause| Some(first.min(pause?))).filter(|&until| until > now)
    }

    /// Marks all waiters as included in the request being sent.
    pub(super) fn mark_in_request(&mut self) {
        for waiter in &mut self.queue {
            waiter.is_in_sent_request = true;
        }
    }

    pub(super) fn take_all(&mut self) -> VecDeque<Waiter> {
        std::mem::take(&mut self.queue)
    }

    pub(super) fn has_child(&self, id: RequestId) -> bool {
        self.queue
            .iter()
            .any(|waiter| matches!(waiter.requester, Requester::Child { id: other, .. } if other == id))
    }

    /// Removes a cancelled request, and returns whether it was queued.
    pub(super) fn give_up(&mut self, ticket: Ticket) -> bool {
        let before = self.queue.len();
        self.queue.retain(|waiter| waiter.requester != Requester::Request(ticket));
        self.queue.len() < before
    }

    /// Removes and returns the waiters whose deadline has passed.
    pub(super) fn overdue(&mut self, now: BootTime) -> Vec<Waiter> {
        let (over, waiting) = self.queue.drain(..).partition(|waiter| waiter.deadline <= now);
        self.queue = waiting;
        let over: VecDeque<Waiter> = over;
        over.into()
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.queue.iter().map(|waiter| waiter.deadline).min()
    }
}
