//! Deliberate bugs in regional shares and fallback shares, planted in the same way as the other
//! [bugs](super::Bug). In a *transfer*, one region's share is charged so that another's can be credited.

/// A bug that can be enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum Bug {
    /// A transfer credits the whole amount, although part of the usage that it moves has refilled meanwhile.
    CreditInFull = 1,
    /// A share is credited what it requested, not what the other was charged.
    CreditRequested,
    /// A share is credited for a charge in another window.
    CreditAcrossWindows,
    /// A transfer without a reply is credited.
    CreditUnanswered,
    /// A shard keeps its refill rate after the lease for it has expired.
    RefillLeaseOverrun,
    /// An unreachable region's refill rate is given to the others before its refill lease has expired.
    ReassignedEarly,
    /// A region that returns gets its refill back while the others may still use it.
    RestoredEarly,
    /// A share's *surplus* never expires. A share of one or two tokens is often full, so it saves the refill that
    /// does not fit, to spend later. That surplus must drain whenever a single bucket for the whole limit would
    /// be full, because such a bucket would discard the refill too.
    SurplusKept,
    /// A fallback share starts full, although the previous holder of its slot may have just spent it.
    FallbackStartsFull,
    /// A sidecar counts the lifetime of its fallback slot from the reply, and not from its request.
    SlotTtlFromReply,
}

impl Bug {
    /// Every variant.
    pub const ALL: &[Self] = &[
        Self::CreditInFull,
        Self::CreditRequested,
        Self::CreditAcrossWindows,
        Self::CreditUnanswered,
        Self::RefillLeaseOverrun,
        Self::ReassignedEarly,
        Self::RestoredEarly,
        Self::SurplusKept,
        Self::FallbackStartsFull,
        Self::SlotTtlFromReply,
    ];

    /// Its name on command lines and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CreditInFull => "credit-in-full",
            Self::CreditRequested => "credit-requested",
            Self::CreditAcrossWindows => "credit-across-windows",
            Self::CreditUnanswered => "credit-unanswered",
            Self::RefillLeaseOverrun => "refill-lease-overrun",
            Self::ReassignedEarly => "reassigned-early",
            Self::RestoredEarly => "restored-early",
            Self::SurplusKept => "surplus-kept",
            Self::FallbackStartsFull => "fallback-starts-full",
            Self::SlotTtlFromReply => "slot-ttl-from-reply",
        }
    }
}

super::switch::switch!();
