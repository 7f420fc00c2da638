//! Keeps the limits of replaced rules out of the wallet.
//!
//! A key leases under the limit that its last request named, and checks that its cell serves name none. An old limit could
//! therefore stay for good. Invariant: after a request has named one, the key holds no tokens, so the next check misses.

use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_decide::Proposal;
use leasehold_limit::rules::RuleBook;
use leasehold_model::Key;
use leasehold_shard::LimitSpec;
use smallvec::SmallVec;

use super::{LeaseAuthority, demands_of};
use crate::Upstream;

#[derive(Debug, Default)]
pub(super) struct RulesSeen {
    /// Also counts changes that keep or lower the version: of a sidecar's own rules, or by a restore.
    changes: AtomicU64,
    version: AtomicU64,
}

impl<U: Upstream> LeaseAuthority<U> {
    /// Clears cached denials and returns leases after a rule change.
    pub fn rules_changed(&self) {
        let is_first = self.rules.changes.fetch_add(1, Ordering::SeqCst) == 0;
        // The first rules replace none, so they need not shorten cached denials.
        if !is_first || self.counts().keys > 0 {
            self.holder.rules_changed();
        }
    }

    /// As [`Self::rules_changed`]. Also empties the shares of a fallback reserve that has grown in `book`, because its owner may
    /// have admitted those tokens already.
    pub fn rules_changed_to(&self, book: &RuleBook) {
        self.holder.reserves().record_rules(book, self.holder.now());
        self.rules.version.store(book.version.0, Ordering::SeqCst);
        self.rules_changed();
    }

    /// For a check of this process, which must drop the result when it ends.
    pub(super) fn outdate_limits_if_rules_change(&self, proposal: &Proposal) -> impl Drop + use<'_, U> {
        let keys: SmallVec<[Key; 3]> = demands_of(&proposal.batch).iter().map(|demand| demand.key).collect();
        // It may have waited since it was planned.
        let is_outdated = proposal
            .batch
            .limits
            .iter()
            .any(|spec| self.is_of_replaced_rules(spec) && spec.limit.is_leasable());
        scopeguard::guard(self.rules.changes.load(Ordering::SeqCst), move |changes_before| {
            if is_outdated || self.rules.changes.load(Ordering::SeqCst) != changes_before {
                keys.into_iter().for_each(|key| self.holder.limit_outdated(key));
            }
        })
    }

    /// Also true of a child's request for a while: a child gets new rules after its broker, and returns its leases under the old ones.
    pub(super) fn is_of_replaced_rules(&self, spec: &LimitSpec) -> bool {
        spec.version.0 < self.rules.version.load(Ordering::SeqCst)
    }
}
