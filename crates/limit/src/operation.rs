//! What a request does to a counter: check it, record usage on it, or refund usage.
//!
//! An operation travels with the limit of one request ([`Limit::with_operation`](crate::Limit::with_operation)). Counters
//! never store it.

use leasehold_model::{Nanos, Stamp};

/// How a cost is applied to a counter. A cost of 0 changes nothing under any operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Operation {
    /// Allowed if the cost fits. Charged if the whole request is admitted.
    #[default]
    Check,
    /// As [`Self::Check`], but a shaper refuses a request that would wait longer than this.
    CheckWithin(Nanos),
    /// Allowed while one unit is left. Charged in full, into debt if necessary, if the whole request is admitted.
    Overdraw,
    /// Always recorded, into debt if necessary. Allowed if one unit was left before.
    Report,
    /// Always recorded. Allowed if the counter is within its limit afterwards, as in envoyproxy/ratelimit.
    Count,
    /// Always credited, down to zero usage, and always allowed. Leased tokens and a shaper's turns are not credited.
    Refund,
    /// Marks one shard's part of a larger request. The key is the digest of the whole request, not a counter, so the
    /// request id is bound to all parts. It gets no decision.
    Bind,
    /// As [`Self::Bind`], for a request that another shard has refused: this part is not admitted either.
    BindRefused,
    /// Takes over usage from another region's share: charges as much of the cost as leaves this counter `keep` units.
    TransferIn {
        /// Units that stay available here.
        keep: u64,
    },
    /// Credits usage that another region's share has taken over, less what a bucket refills in this time. Always allowed.
    TransferOut(Nanos),
    /// Copies usage from another counter: always recorded as of this timestamp, and not sent to other regions.
    Import(Stamp),
    /// As [`Self::Check`], on the *hold* of a reservation: a one-token sliding log that says when it was made.
    Hold,
    /// Closes a reservation. The demand's minimum is the reserved cost, and its maximum the counter's usage just after the
    /// reservation. Always allowed; grants one token if the reservation was open.
    Settle {
        /// Derives the hold's key from the counter's.
        hold: u64,
        /// The true cost.
        cost: u64,
    },
    /// Restarts the expiry of a concurrency slot. Always allowed; grants one token if the slot was still held.
    Renew {
        /// Derives the hold's key from the counter's.
        hold: u64,
    },
    /// Only reads. Always allowed; `remaining` is the usage, and `next_unit_after` what is left of a lockout.
    Inspect,
    /// Always refused, with this retry time. It stores a refusal that a leader has given ahead of the log.
    Refuse(Nanos),
}

impl Operation {
    /// Whether it changes the counter even if the request is refused. Such a change is never rolled back.
    #[must_use]
    pub const fn is_unconditional(self) -> bool {
        matches!(self, Self::Report | Self::Count | Self::Refund | Self::TransferOut(_) | Self::Import(_))
            || self.hold().is_some()
    }

    /// Whether it records or credits usage that the caller knows of.
    #[must_use]
    pub const fn is_report_or_refund(self) -> bool {
        matches!(self, Self::Report | Self::Refund)
    }

    /// The hold that it settles or renews.
    #[must_use]
    pub const fn hold(self) -> Option<u64> {
        if let Self::Settle { hold, .. } | Self::Renew { hold } = self { Some(hold) } else { None }
    }

    /// Whether it exists only from feature level 10.
    #[must_use]
    pub const fn is_quota_operation(self) -> bool {
        matches!(self, Self::Hold | Self::Inspect | Self::Refuse(_)) || self.hold().is_some()
    }
}
