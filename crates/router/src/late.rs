//! Applies [`WhenLate`] to batches. An *urgent* check has a short timeout and fails open, so its refusal must not wait for a commit.
//!
//! Invariant: only the limits of an urgent check are queued at a leader with [`WhenLate::Charge`].

use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_limit::late::WhenLate;
use leasehold_model::Stamp;
use leasehold_shard::{Acquire, Acquired, Batch, Command, LimitSpec, Reply};

/// A leader's reply to an urgent check that needs a commit, in a message whose other replies must not wait for that. The
/// router sends the check again, which charges it no second time.
pub(crate) const SEND_AGAIN: Reply =
    Reply::Acquired(Acquired { admitted: false, at: Stamp::ZERO, decisions: Vec::new() });

/// Returns what holds for the batch as a whole, and marks all its limits with that.
pub(crate) fn classify(batch: &mut Batch, timeout: Duration, level: u32) -> WhenLate {
    let when_late = match &batch.commands[..] {
        [Command::Acquire(acquire)]
            if !acquire.demands.is_empty() && level >= FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES =>
        {
            WhenLate::of(batch.limits.iter().map(|spec| &spec.limit), timeout)
        }
        _ => WhenLate::Unspecified,
    };
    for LimitSpec { limit, .. } in batch.limits.iter_mut().filter(|spec| spec.limit.when_late() != when_late)
    {
        *limit = limit.clone().with_when_late(when_late);
    }
    when_late
}

/// Whether a batch of urgent checks has these limits. Such checks are batched only with each other.
pub(crate) fn is_urgent(limits: &[LimitSpec]) -> bool {
    limits.iter().any(|spec| spec.limit.when_late() == WhenLate::Charge)
}

/// Whether a check has a short timeout and fails closed.
pub(crate) fn rolls_back(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire
        .demands
        .first()
        .and_then(|demand| demand.spec(limits))
        .is_some_and(|spec| spec.limit.when_late() == WhenLate::RollBack)
}
