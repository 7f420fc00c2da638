//! The retry time under a *restriction*: an override that blocks or lowers a limit until it expires.

use std::sync::Arc;

use leasehold_model::Nanos;

use crate::rules::limit_fields::is_blocked;
use crate::{Algorithm, Decision, Limit, RetryAfter};

/// An override that blocks or lowers a limit until it expires or is removed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Restriction {
    pub(super) limit: Arc<Limit>,
    /// The limit that applies afterwards.
    pub(in crate::rules) next: Limit,
    end_ms: Option<u64>,
}

impl Restriction {
    /// `None` unless it is a block, or its end shortens a wait. A lockout and a shaper's queue outlast a change of the limit.
    pub(super) fn new(limit: &Limit, next: &Limit, end_ms: Option<u64>) -> Option<Self> {
        let is_lower = end_ms.is_some()
            && (limit.cap() < next.cap() || limit.refill_time(1) > next.refill_time(1))
            && limit.cap() <= next.cap()
            && limit.block_for().is_none()
            && !matches!(limit.algorithm(), Algorithm::Shaper { .. });
        (is_lower || (is_blocked(limit) && !is_blocked(next))).then(|| Self {
            limit: Arc::new(limit.clone()),
            next: next.clone(),
            end_ms,
        })
    }

    /// The restriction of an override above this one that is no stricter than it. It lasts until both have ended.
    pub(super) fn under(&self, limit: &Limit, end_ms: Option<u64>) -> Option<Self> {
        let end_ms = self.end_ms.zip(end_ms).map(|(own, other)| own.max(other));
        Self::new(limit, &self.next, end_ms)
    }

    /// The Unix time in milliseconds at which it expires, if it does.
    #[must_use]
    pub const fn end_ms(&self) -> Option<u64> {
        self.end_ms
    }

    /// Corrects the waits of the refusal of `cost`, given the time `left` until the next limit applies.
    pub fn shorten_waits(&self, decision: &mut Decision, cost: impl FnOnce() -> u64, left: Nanos) {
        match decision.retry_after {
            Some(RetryAfter::Never) if self.limit.cap() == 0 => {
                decision.retry_after = Some(RetryAfter::In(left));
                (decision.reset_after, decision.next_unit_after) = (left, left);
            }
            Some(RetryAfter::Never) => {
                let cost = cost();
                if !(self.limit.cap()..=self.next.cap()).contains(&cost) {
                    return;
                }
                let used = self.limit.cap().saturating_sub(decision.remaining);
                let wait = if used <= self.next.cap() - cost { left } else { left.max(decision.reset_after) };
                decision.retry_after = Some(RetryAfter::In(wait));
            }
            Some(RetryAfter::In(wait)) => {
                decision.retry_after = Some(RetryAfter::In(self.shorten(wait, left)));
                decision.next_unit_after = self.shorten(decision.next_unit_after, left);
            }
            None => {}
        }
    }

    /// A window's refusal does not tell its usage, so the retry is due at the end, and may be refused again.
    fn shorten(&self, wait: Nanos, left: Nanos) -> Nanos {
        let rest = Nanos(wait.0.saturating_sub(left.0).saturating_sub(1));
        let missing = self.limit.refill_in(rest).map_or(0, |whole| whole.saturating_add(1));
        let refill =
            self.next.refill_time(missing.saturating_sub(self.next.cap().saturating_sub(self.limit.cap())));
        wait.min(Nanos(left.0.saturating_add(refill.0)))
    }
}
