//! Known lease bugs, which the model injects around the real code.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// The owner credits what nobody reported of a lease that ended: spent and unspent look the same.
    CreditAtExpiry,
    /// The holder keeps spending tokens that it returned.
    KeepAfterReturn,
    /// The owner treats cumulative totals as increments, even in duplicate messages.
    TotalsAsIncrements,
    /// The owner refills a bucket while units of it are out.
    RefillWhileLeased,
    /// The owner credits, at a report, the refill that was withheld since the grant, as if the units were spent then.
    RefillCreditedFromGrant,
    /// The holder measures a lease's lifetime from the response's arrival.
    DeadlineFromReceipt,
    /// A new leader's clock jumps ahead.
    ClockJumps,
    /// A new leader has lost the old one's last write.
    LastWriteLost,
}
