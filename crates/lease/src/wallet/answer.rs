//! The results, events and statistics that a wallet returns to its caller.

use leasehold_limit::RetryAfter;
use leasehold_model::{Key, Nanos, RequestId};

use super::waiters::Ticket;
use crate::{LeaseReply, LeaseRequest};

/// The answer to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The request is admitted and charged.
    Taken {
        /// Where its tokens came from.
        paid: TokenSource,
        /// The estimated tokens left, in this wallet and at the owner.
        remaining: u64,
        /// Time until the counter equals a fresh one, as far as is known.
        reset_after: Nanos,
    },
    /// The request is denied.
    Denied {
        /// When to retry.
        retry_after: RetryAfter,
        /// Time until the counter equals a fresh one, as far as is known.
        reset_after: Nanos,
        /// Whether the owner denied this very request. Otherwise the denial was cached.
        asked: bool,
    },
    /// The request timed out or the upstream rejected it, so its rule's `on_unavailable` applies. No leased tokens were
    /// spent, but any charge at the owner remains.
    Undecided,
}

/// Where a request's tokens came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// Charged by the owner for requests that waited.
    Owner,
    /// Spent from a lease.
    Lease,
}

/// The result of [`Wallet::handle_check`](super::Wallet::handle_check).
#[derive(Clone, Debug)]
pub enum CheckOutcome {
    /// Decided immediately.
    Answered(Answer),
    /// Queued. An [`Event::Answered`] with this ticket follows.
    Waiting(Ticket),
    /// The caller must make an exact check at the owner: the wallet is full or draining, or a multi-token request on a
    /// limit without leases would risk a partial charge.
    NoRoom,
}

/// The result of a child's lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubLeaseOutcome {
    /// Decided immediately.
    Answered(LeaseReply),
    /// Queued. An [`Event::Lent`] with its id follows.
    Waiting,
    /// The wallet is full or draining. The child should retry later or elsewhere.
    NoRoom,
}

/// An output that the wallet's caller must act on.
#[derive(Clone, Debug)]
pub enum Event {
    /// A request that waited has its answer.
    Answered {
        /// The request's ticket.
        ticket: Ticket,
        /// Its answer.
        answer: Answer,
    },
    /// A child's queued lease request has its response.
    Lent {
        /// The request's id.
        id: RequestId,
        /// `None` if it was not decided. The child then retries under the same id.
        leased: Option<LeaseReply>,
    },
    /// The owner assigned or renewed this holder's fallback slot (see [`crate::Allowances`]).
    Slot {
        /// A key that identifies the slot's shard.
        key: Key,
        /// The slot's index.
        slot: u16,
        /// When the request for it was sent.
        sent: leasehold_model::BootTime,
    },
}

/// A lease request to send upstream.
#[derive(Clone, Debug)]
pub struct Outgoing<L> {
    /// The idempotency key.
    pub id: RequestId,
    /// The request, which is identical on a retry.
    pub ask: LeaseRequest,
    /// The caller's data for the key, such as its limit.
    pub limit: L,
    /// Whether it was sent before.
    pub again: bool,
}

/// A holder's accounting of one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseBalance {
    /// The lease.
    pub id: crate::LeaseId,
    /// When the holder stops spending it.
    pub deadline: leasehold_model::BootTime,
    /// Tokens granted.
    pub granted: u64,
    /// Tokens spent by this process, or reported as spent by its children.
    pub spent: u64,
    /// Tokens returned to the owner.
    pub returned: u64,
    /// Tokens sub-leased to children.
    pub lent: u64,
}

/// Counts since the wallet was made, for metrics. They only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Lease requests sent, excluding retries.
    pub asks: u64,
    /// Retries of lease requests.
    pub resends: u64,
    /// Leases received.
    pub leases: u64,
    /// Tokens leased to this wallet.
    pub granted: u64,
    /// Tokens returned to the owner.
    pub returned: u64,
    /// Tokens that the owner charged for requests that were no longer waiting.
    pub sync_lost: u64,
    /// Tokens that could not be put back, because they were already reported as spent.
    pub put_back_lost: u64,
    /// Requests that waited.
    pub waited: u64,
    /// Sub-leases given.
    pub sub_leases: u64,
    /// Tokens sub-leased to children.
    pub lent: u64,
    /// Tokens of sub-leases that expired without a report.
    pub stranded: u64,
}
