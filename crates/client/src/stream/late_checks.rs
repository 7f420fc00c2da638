//! Checks that have failed open, and that a node may still charge. A refund that overtook one would find nothing to credit.

use std::collections::BTreeMap;

use leasehold_limit::Decision;
use leasehold_limit::late::{FOLLOW_UP_MAX, GRACE};
use leasehold_model::Key;
use leasehold_wire::lease::{Answer, Outcome, UndecidedReason};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::pack::Operation;

/// Beyond, the oldest are forgotten.
const CHECKS_MAX: usize = 2 << 10;

/// By tag: when a check is no longer followed up, and its counters.
#[derive(Debug, Default)]
pub(super) struct LateChecks(BTreeMap<u64, (Instant, SmallVec<[Key; 2]>)>);

impl LateChecks {
    /// Notes a request whose caller gets no decision on some of its counters.
    pub(super) fn record(&mut self, tag: u64, operation: &Operation, now: Instant) {
        let keys: SmallVec<_> = operation.keys_charged_if_late().collect();
        if !keys.is_empty() {
            if self.0.len() >= CHECKS_MAX {
                self.0.pop_first();
            }
            self.0.insert(tag, (now + FOLLOW_UP_MAX, keys));
        }
    }

    /// Takes a node's answer to any request. Returns whether that ends a late check.
    pub(super) fn answered(&mut self, answer: &Answer, now: Instant) -> bool {
        while let Some(oldest) = self.0.first_entry().filter(|oldest| oldest.get().0 <= now) {
            oldest.remove();
        }
        if !is_followed_up(&answer.outcome) {
            return self.0.remove(&answer.tag).is_some();
        }
        self.0.entry(answer.tag).and_modify(|(until, _)| *until = now + GRACE);
        false
    }

    /// Whether a check of `key` from before the request `tag` may still be charged.
    pub(super) fn has_earlier(&self, tag: u64, key: Key, now: Instant) -> bool {
        self.0.range(..tag).any(|(_, (until, keys))| now < *until && keys.contains(&key))
    }
}

/// Whether the check passes without one of its owners, which the node may go on asking.
pub(super) fn is_followed_up(outcome: &Outcome) -> bool {
    *outcome == Outcome::Unanswered(UndecidedReason::Unreachable)
        || matches!(outcome, Outcome::Acquired(acquired)
            if acquired.admitted && acquired.decisions.contains(&Decision::NOT_EVALUATED))
}
