//! Known lease bugs, which the model injects around the real code.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// The owner credits the unreported tokens of an expired lease, although they may have been spent.
    CreditAtExpiry,
    /// The holder keeps spending tokens that it returned.
    KeepAfterReturn,
    /// The owner treats cumulative totals as increments, even in duplicate messages.
    TotalsAsIncrements,
    /// The owner refills a bucket even for its outstanding tokens.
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
