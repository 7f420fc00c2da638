//! What becomes of a check whose commit outlasts a short timeout.
//!
//! One that fails open has passed, so it is still charged: a limit would otherwise never fill on a slow disk. One that fails
//! closed was refused, so it is rolled back.

use std::time::Duration;

use crate::{Limit, Operation};

/// A few commits in turn can take longer than this on a network disk.
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);
/// The same for round trips to owners in other regions. It also holds for reservations, which must reach all their
/// counters to be settled in full.
const SHORT_TIMEOUT_EXTENDED: Duration = Duration::from_millis(400);
/// How long after its deadline a late check is still followed up. A longer delay is an outage.
pub const GRACE: Duration = Duration::from_millis(200);
/// The same for an owner in another region, where each redirect to a new leader takes a round trip.
const GRACE_EXTENDED: Duration = Duration::from_millis(600);
/// The longest that a late check stays in progress.
pub const FOLLOW_UP_MAX: Duration = SHORT_TIMEOUT_EXTENDED.saturating_add(GRACE_EXTENDED);

/// What a request's failure mode means for its charge, if the owner's reply is late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum WhenLate {
    /// It may or may not be charged.
    #[default]
    Unspecified,
    /// A usage report whose caller has time, so that it may wait for others to share its commit.
    Unhurried,
    /// The request is refused.
    RollBack,
    /// The request passes.
    Charge,
}

impl WhenLate {
    /// For a request under all these limits, with `timeout` left. Holds and digests follow their counters.
    #[must_use]
    pub fn of<'a>(limits: impl Iterator<Item = &'a Limit> + Clone, timeout: Duration) -> Self {
        let of_limit = |limit: &Limit| {
            if limit.operation().is_quota_operation() { Self::Unspecified } else { limit.when_late() }
        };
        let counters =
            limits.clone().filter(|limit| !matches!(limit.operation(), Operation::Hold | Operation::Bind));
        counters.map(of_limit).min().filter(|_| is_short_for(limits, timeout)).unwrap_or_default()
    }
}

/// Whether a check that has failed open is still sent. A reservation is not, because its settlement could overtake it. Nor is a
/// check under `block_for`: those of one stall arrive together, and could lock a legal caller out.
pub fn is_sent_overdue<'a>(mut limits: impl Iterator<Item = &'a Limit> + Clone, timeout: Duration) -> bool {
    WhenLate::of(limits.clone(), timeout) == WhenLate::Charge
        && limits.all(|limit| limit.operation() != Operation::Hold && limit.block_for().is_none())
}

/// How long a late check under these limits is followed up. A reservation gets no more than [`GRACE`], after which its
/// settlement is repeated.
pub fn grace<'a>(limits: impl Iterator<Item = &'a Limit> + Clone) -> Duration {
    let is_extended = limits.clone().any(Limit::has_owner_region)
        && limits.clone().all(|limit| limit.operation() != Operation::Hold);
    let grace = if is_extended { GRACE_EXTENDED } else { GRACE };
    lockout_grace(limits).map_or(grace, |shorter| shorter.min(grace))
}

/// The longest follow-up of a late check under `block_for`, even beside a report. Delayed checks arrive together, and more than
/// half a burst of them could lock a legal caller out.
pub fn lockout_grace<'a>(limits: impl Iterator<Item = &'a Limit>) -> Option<Duration> {
    limits
        .filter(|limit| limit.block_for().is_some() && limit.when_late() == WhenLate::Charge)
        .filter(|limit| !limit.operation().is_report_or_refund())
        .map(|limit| Duration::from_nanos(limit.refill_time(limit.cap()).0 / 2))
        .min()
}

/// As [`is_short`], but allows for reservations and for owners in other regions.
pub fn is_short_for<'a>(mut limits: impl Iterator<Item = &'a Limit>, timeout: Duration) -> bool {
    is_short(timeout)
        || (timeout < SHORT_TIMEOUT_EXTENDED
            && limits.any(|limit| limit.has_owner_region() || limit.operation() == Operation::Hold))
}

/// Whether a check with this much time left can be late although its owners are healthy.
#[must_use]
pub fn is_short(timeout: Duration) -> bool {
    timeout < SHORT_TIMEOUT
}

#[cfg(test)]
mod tests {
    use leasehold_model::Nanos;

    use super::*;
    use crate::Algorithm;

    #[test]
    fn no_overdue_check_is_sent_that_fails_closed_reserves_or_could_start_a_lockout() {
        let open = Limit::new(Algorithm::SlidingLog, 5, Nanos::from_secs(1))
            .unwrap()
            .with_when_late(WhenLate::Charge);
        let is_sent_beside = |other: Limit| is_sent_overdue([&open, &other].into_iter(), Duration::ZERO);
        assert!(is_sent_beside(open.clone()));
        assert!(!is_sent_beside(open.clone().with_when_late(WhenLate::RollBack)));
        assert!(!is_sent_beside(open.clone().with_operation(Operation::Hold)));
        assert!(!is_sent_beside(open.clone().with_block_for(Nanos::from_secs(60))));
    }
}
