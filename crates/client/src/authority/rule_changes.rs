//! Keeps the limits of replaced rules out of the wallet.
//!
//! A key leases under the limit that its last request named, and checks that its cell serves name none. An old limit could
//! therefore stay for good. Invariant: after a request has named one, the key holds no tokens, so the next check misses.
//! A key that a change cannot affect keeps its tokens, and its limit moves to the new version.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_decide::{Proposal, Region};
use leasehold_limit::Operation;
use leasehold_limit::rules::RuleBook;
use leasehold_model::{Key, RulesVersion, TenantId};
use leasehold_shard::LimitSpec;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::{LeaseAuthority, demands_of};
use crate::Upstream;
use crate::holder::LeasePolicy;

#[derive(Debug, Default)]
pub(super) struct RulesSeen {
    /// Also counts changes that keep or lower the version: of a sidecar's own rules, or by a restore.
    changes: AtomicU64,
    version: AtomicU64,
    /// Locked for the whole of a change. Checks never wait for it.
    active: Mutex<Option<(Arc<RuleBook>, Option<Region>)>>,
    /// `None` if it may have affected any key. It is locked while `changes` is raised.
    last_change: Mutex<Option<Arc<Change>>>,
}

/// A change that has affected only some keys.
#[derive(Debug)]
struct Change {
    from: RulesVersion,
    to: RulesVersion,
    tenants: BTreeSet<TenantId>,
    /// The high halves of keys, which a counter shares with its copies in other regions.
    counters: BTreeSet<u64>,
}

impl Change {
    fn between(previous: &RuleBook, book: &RuleBook, region: Option<&Region>) -> Self {
        let changed = book.changed_counters(previous);
        // A key does not tell whether its rule has `scope: region`.
        let in_any_scope = |key: Key| [key.high, region.map_or(key, |region| region.key(key)).high];
        let counters = changed.keys.into_iter().flat_map(in_any_scope).collect();
        Self { from: previous.version, to: book.version, tenants: changed.tenants, counters }
    }

    /// Whether a limit is known to be still right. One of a version in between may have been changed back.
    fn spares(&self, key: Key, tenant: TenantId, version: RulesVersion) -> bool {
        (version == self.from || version >= self.to)
            && !self.tenants.contains(&tenant)
            && !self.counters.contains(&key.high)
    }

    /// Returns whether the policy is still right, and then moves it to the new version. A broker leases nothing under an old one.
    fn renew(&self, key: Key, LeasePolicy { spec, .. }: &mut LeasePolicy) -> bool {
        let is_spared = self.spares(key, spec.tenant, spec.version);
        if is_spared && spec.version < self.to {
            Arc::make_mut(spec).version = self.to;
        }
        is_spared
    }
}

impl<U: Upstream> LeaseAuthority<U> {
    /// Clears all cached denials and returns all leases after a rule change.
    pub fn rules_changed(&self) {
        self.review_limits(None, None);
    }

    /// As [`Self::rules_changed`], but keeps the leases whose limits are the same in `book`. Also empties the shares of a fallback reserve
    /// that has grown, because its owner may have admitted those tokens already.
    pub fn rules_changed_to(&self, book: &Arc<RuleBook>, region: Option<&Region>) {
        self.holder.reserves().record_rules(book, self.holder.now());
        let mut active = self.rules.active.lock();
        let previous = active.replace((Arc::clone(book), region.cloned()));
        let change = previous
            .filter(|(previous, was_in)| previous.version < book.version && was_in.as_ref() == region)
            .map(|(previous, _)| Arc::new(Change::between(&previous, book, region)));
        self.review_limits(change.as_ref(), Some(book.version));
    }

    fn review_limits(&self, change: Option<&Arc<Change>>, version: Option<RulesVersion>) {
        let mut last_change = self.rules.last_change.lock();
        version.inspect(|version| self.rules.version.store(version.0, Ordering::SeqCst));
        let is_first = self.rules.changes.fetch_add(1, Ordering::SeqCst) == 0;
        let replaced = std::mem::replace(&mut *last_change, change.cloned());
        drop((last_change, replaced));
        // The first rules replace none, so they need not shorten cached denials.
        if !is_first || self.counts().keys > 0 {
            self.holder.review_limits(|key, policy| change.is_some_and(|change| change.renew(key, policy)));
        }
    }

    /// For a check of this process, which must drop the result when it ends.
    pub(super) fn outdate_limits_if_rules_change(&self, proposal: &Proposal) -> impl Drop + use<'_, U> {
        // Read before the version, which a change stores first.
        let changes_before = self.rules.changes.load(Ordering::SeqCst);
        let limits = &proposal.batch.limits;
        let keys: SmallVec<[Key; 3]> = demands_of(&proposal.batch).iter().map(|demand| demand.key).collect();
        // A ratelimit file's hits are tried as checks. All limits of a request are of one domain.
        let may_lease =
            |spec: &&LimitSpec| spec.limit.is_leasable() || spec.limit.operation() == Operation::Count;
        let named = limits.iter().filter(may_lease).min_by_key(|spec| spec.version);
        // It may have waited since it was planned.
        let is_outdated = named.is_some_and(|spec| self.is_of_replaced_rules(spec));
        let named = named.map(|spec| (spec.tenant, spec.version));
        scopeguard::guard((), move |()| {
            let changes = || self.rules.changes.load(Ordering::SeqCst) - changes_before;
            let Some((tenant, version)) = named.filter(|_| is_outdated || changes() > 0) else { return };
            let only_change = {
                let last_change = self.rules.last_change.lock();
                last_change.clone().filter(|_| changes() <= 1)
            };
            for key in keys {
                let change = only_change.as_ref().filter(|change| change.spares(key, tenant, version));
                self.holder
                    .review_limit(key, |policy| change.is_some_and(|change| change.renew(key, policy)));
            }
        })
    }

    /// Also true of a child's request for a while: a child gets new rules after its broker, and returns its leases under the old ones.
    pub(super) fn is_of_replaced_rules(&self, spec: &LimitSpec) -> bool {
        spec.version.0 < self.rules.version.load(Ordering::SeqCst)
    }
}
