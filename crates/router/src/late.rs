//! Applies [`WhenLate`] to batches. An *urgent* check has a short timeout and fails open, so its refusal must not wait for a commit.
//!
//! Invariant: only the limits of an urgent check are queued at a leader with [`WhenLate::Charge`].

use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_limit::late::{WhenLate, grace, is_short_for, lockout_grace};
use leasehold_limit::{Operation, RetryAfter};
use leasehold_model::Stamp;
use leasehold_shard::{Acquire, Acquired, Batch, Command, LimitSpec, Reply, limit_index};

use crate::Time;

/// Checks whose deadlines are this close always share a message. A very fast limit would otherwise need one for each.
const DEADLINE_SLACK_MIN: Duration = Duration::from_millis(10);

/// A leader's reply to an urgent check that needs a commit, in a message whose other replies must not wait for that. The
/// router sends the check again, which charges it no second time.
pub(crate) const SEND_AGAIN: Reply =
    Reply::Acquired(Acquired { admitted: false, at: Stamp::ZERO, decisions: Vec::new() });

/// Whether a check that got [`SEND_AGAIN`] can also have been queued, ahead of a lockout.
pub(crate) fn may_stay_queued(limits: &[LimitSpec]) -> bool {
    limits.iter().any(|spec| spec.limit.block_for().is_some())
}

/// Returns what holds for the batch as a whole, and marks all its limits with that unless it is [mixed](is_mixed).
pub(crate) fn classify(batch: &mut Batch, timeout: Duration, level: u32) -> WhenLate {
    let when_late = match &batch.commands[..] {
        [Command::Acquire(acquire)]
            if !acquire.demands.is_empty() && level >= FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES =>
        {
            WhenLate::of(batch.limits.iter().map(|spec| &spec.limit), timeout)
        }
        _ => WhenLate::Unspecified,
    };
    let keeps_marks = when_late == WhenLate::RollBack
        && matches!(&batch.commands[..], [Command::Acquire(acquire)] if is_mixed(&batch.limits, acquire));
    if !keeps_marks {
        mark(&mut batch.limits, when_late);
    }
    when_late
}

/// Sets what happens to these limits if their owners are late.
pub fn mark(limits: &mut [LimitSpec], when_late: WhenLate) {
    for LimitSpec { limit, .. } in limits.iter_mut().filter(|spec| spec.limit.when_late() != when_late) {
        *limit = limit.clone().with_when_late(when_late);
    }
}

/// Whether a check's router waits out a deferred denial, and [says](as_last_attempt) when it can wait no longer.
pub(crate) fn can_wait(limits: &[LimitSpec], acquire: &Acquire, level: u32) -> bool {
    let mut specs = acquire.demands.iter().filter_map(|demand| demand.spec(limits));
    level >= FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES
        && specs.all(|spec| spec.limit.when_late() == WhenLate::Unspecified)
}

/// Marks a check that [can wait](can_wait) as one with a short timeout, so that its leader decides it.
pub(crate) fn as_last_attempt(batch: &Batch, level: u32) -> Option<Batch> {
    let [Command::Acquire(acquire)] = &batch.commands[..] else { return None };
    let mut last = can_wait(&batch.limits, acquire, level).then(|| batch.clone())?;
    mark(&mut last.limits, WhenLate::RollBack);
    Some(last)
}

/// Whether a check under these limits can be late although its owners are healthy.
pub(crate) fn may_be_late(limits: &[LimitSpec], timeout: Duration) -> bool {
    is_short_for(limits.iter().map(|spec| &spec.limit), timeout)
}

/// Until when a check under these limits is followed up if it misses its `deadline`.
pub(crate) fn grace_end(limits: &[LimitSpec], deadline: Time) -> Time {
    deadline + grace(limits.iter().map(|spec| &spec.limit))
}

/// Until when a leader may keep an urgent check whose follow-up ends at `deadline`, if it could start a lockout. The slack lets
/// it share a message with the checks of other callers.
pub(crate) fn kept_until_max(limits: &[LimitSpec], deadline: Time) -> Option<Time> {
    let grace = lockout_grace(limits.iter().map(|spec| &spec.limit))?;
    Some(deadline + DEADLINE_SLACK_MIN.max(grace / 4))
}

/// Whether a batch of urgent checks has these limits. Such checks are batched only with each other.
pub(crate) fn is_urgent(limits: &[LimitSpec]) -> bool {
    limits.iter().any(|spec| spec.limit.when_late() == WhenLate::Charge)
}

/// Whether a batch of reports that may wait for a round has these limits. They too are batched only with each other.
pub(crate) fn is_unhurried(limits: &[LimitSpec]) -> bool {
    limits.iter().any(|spec| spec.limit.when_late() == WhenLate::Unhurried)
}

/// Whether a check has a short timeout and fails closed.
pub(crate) fn rolls_back(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire.demands.iter().any(|demand| demand.when_late(limits) == WhenLate::RollBack)
}

/// Whether some limits of a check fail closed and others open. Each of its parts is then marked by its own limits.
pub(crate) fn is_mixed(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    rolls_back(limits, acquire)
        && acquire.demands.iter().any(|demand| demand.when_late(limits) == WhenLate::Charge)
}

/// Whether it has only hits of a ratelimit file, which count even if they are refused, and no caller's id.
pub(crate) fn only_counts_hits(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    !acquire.remember_denial
        && acquire.demands.iter().all(|demand| demand.operation(limits) == Operation::Count)
}

/// The batch that stores `reply`, if that is the deferred refusal of an urgent check. Sending the check itself again could
/// charge it, because its counters refill meanwhile.
pub(crate) fn refusal_to_store(batch: &Batch, reply: &Reply) -> Option<Batch> {
    let ([Command::Acquire(acquire)], Reply::Acquired(refusal)) = (&batch.commands[..], reply) else {
        return None;
    };
    if !reply.is_deferred() || !is_urgent(&batch.limits) {
        return None;
    }
    let (mut limits, mut demands) = (Vec::new(), acquire.demands.clone());
    for (index, demand) in demands.iter_mut().enumerate() {
        let spec = demand.spec(&batch.limits)?;
        let operation = match refusal.decisions.get(index).and_then(|decision| decision.retry_after) {
            Some(RetryAfter::In(wait)) if spec.limit.operation() != Operation::Count => {
                Operation::Refuse(wait)
            }
            Some(_) | None => spec.limit.operation(),
        };
        let limit = spec.limit.clone().with_operation(operation).with_when_late(WhenLate::Unspecified);
        demand.limit = limit_index(&mut limits, &LimitSpec { limit, ..*spec });
    }
    let acquire = Acquire { id: acquire.id.filter(|_| acquire.remember_denial), demands, ..*acquire };
    Some(Batch::of(limits, Command::Acquire(acquire)))
}
