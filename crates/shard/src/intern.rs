//! Interns the limits of stored counters by reference count, and counts each tenant's counters.
//!
//! Invariant: a limit is stored exactly as long as a counter refers to it. Ids are local to the
//! process; snapshots and the state hash use a limit's rank in sorted order.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_limit::Algorithm;
use leasehold_model::{Stamp, TenantId};

use crate::LimitSpec;

/// The limit that a counter was last written under.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredLimit {
    /// The limit, with its tenant and version.
    pub spec: LimitSpec,
    /// From when the counter was last carried over from a different limit; [`Stamp::ZERO`] if never. Charges up to then
    /// can't be refunded.
    pub carried: Stamp,
}

impl StoredLimit {
    /// A lockout is a sliding log of one unit. So are holds, and the counters of a few rules.
    fn may_be_lockout(&self) -> bool {
        self.spec.limit.n() == 1 && *self.spec.limit.algorithm() == Algorithm::SlidingLog
    }
}

/// Limits by local id.
#[derive(Debug, Default)]
pub(crate) struct InternedLimits {
    slots: Vec<Option<Slot>>,
    ids: BTreeMap<Arc<StoredLimit>, u32>,
    free: Vec<u32>,
    keys: BTreeMap<TenantId, u32>,
    /// How many of the limits may be those of lockouts.
    lockout_limits: usize,
}

#[derive(Debug)]
struct Slot {
    stored_limit: Arc<StoredLimit>,
    counters: u32,
}

impl InternedLimits {
    /// Distinct limits, each with the number of counters that refer to it. A limit's id is its position.
    pub(crate) fn with_counts(limits: impl Iterator<Item = (StoredLimit, u32)>) -> Self {
        let mut interned = Self::default();
        for (stored_limit, counters) in limits {
            let id = interned.add(&stored_limit);
            interned.count(id, counters);
        }
        interned
    }

    /// The limit of a counter that is stored.
    pub(crate) fn get(&self, id: u32) -> &StoredLimit {
        let slot = self.slot(id).expect("a stored counter refers to an interned limit");
        &slot.stored_limit
    }

    /// How many counters the tenant holds.
    pub(crate) fn keys_of(&self, tenant: TenantId) -> u32 {
        self.keys.get(&tenant).copied().unwrap_or(0)
    }

    /// `false` means that the shard stores no lockout.
    pub(crate) const fn may_have_lockouts(&self) -> bool {
        self.lockout_limits > 0
    }

    /// One more counter refers to `stored_limit`; returns its id.
    pub(crate) fn intern(&mut self, stored_limit: &StoredLimit) -> u32 {
        let id = match self.ids.get(stored_limit) {
            Some(&id) => id,
            None => self.add(stored_limit),
        };
        self.count(id, 1);
        id
    }

    fn count(&mut self, id: u32, counters: u32) {
        let slot =
            self.slots.get_mut(index_of(id)).and_then(Option::as_mut).expect("an id in `ids` has its slot");
        slot.counters = slot.counters.saturating_add(counters);
        let keys = self.keys.entry(slot.stored_limit.spec.tenant).or_default();
        *keys = keys.saturating_add(counters);
    }

    /// One counter less refers to `id`.
    pub(crate) fn release(&mut self, id: u32) {
        let place = self.slots.get_mut(index_of(id)).expect("a stored counter refers to an interned limit");
        let slot = place.as_mut().expect("a stored counter refers to an interned limit");
        let tenant = slot.stored_limit.spec.tenant;
        slot.counters = slot.counters.saturating_sub(1);
        if slot.counters == 0 {
            let stored_limit = Arc::clone(&slot.stored_limit);
            *place = None;
            self.ids.remove(&stored_limit);
            self.free.push(id);
            self.lockout_limits -= usize::from(stored_limit.may_be_lockout());
        }
        if let Some(keys) = self.keys.get_mut(&tenant) {
            *keys = keys.saturating_sub(1);
            if *keys == 0 {
                self.keys.remove(&tenant);
            }
        }
    }

    /// Replaces every limit and keeps its id. Distinct limits must stay distinct, and keep their tenants, algorithms and sizes.
    pub(crate) fn change_all(&mut self, change: impl Fn(&LimitSpec) -> LimitSpec) {
        self.ids.clear();
        for (id, slot) in (0..).zip(&mut self.slots) {
            if let Some(slot) = slot {
                slot.stored_limit = Arc::new(StoredLimit {
                    spec: change(&slot.stored_limit.spec),
                    carried: slot.stored_limit.carried,
                });
                self.ids.insert(Arc::clone(&slot.stored_limit), id);
            }
        }
    }

    /// The live limits for which `is_selected` holds.
    pub(crate) fn select(&self, is_selected: impl Fn(&LimitSpec) -> bool) -> LimitIdSet {
        self.slots
            .iter()
            .map(|slot| slot.as_ref().is_some_and(|slot| is_selected(&slot.stored_limit.spec)))
            .collect()
    }

    /// Every live limit, ascending.
    pub(crate) fn sorted(&self) -> impl Iterator<Item = &StoredLimit> {
        self.ids.keys().map(|stored_limit| &**stored_limit)
    }

    /// The position of each live limit in that order, which is the same on every replica; ids needn't be.
    pub(crate) fn ranks(&self) -> Ranks {
        let mut ranks = vec![0; self.slots.len()];
        for (rank, &id) in (0u32..).zip(self.ids.values()) {
            ranks[index_of(id)] = rank;
        }
        Ranks(ranks)
    }

    fn slot(&self, id: u32) -> Option<&Slot> {
        self.slots.get(index_of(id))?.as_ref()
    }

    fn add(&mut self, stored_limit: &StoredLimit) -> u32 {
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1)
                .expect("no more limits than counters, which are fewer than 2^32")
        });
        self.lockout_limits += usize::from(stored_limit.may_be_lockout());
        let stored_limit = Arc::new(stored_limit.clone());
        self.slots[index_of(id)] = Some(Slot { stored_limit: Arc::clone(&stored_limit), counters: 0 });
        self.ids.insert(stored_limit, id);
        id
    }
}

/// Positions of the live limits in their order, by id.
#[derive(Debug)]
pub(crate) struct Ranks(Vec<u32>);

impl Ranks {
    pub(crate) fn of(&self, id: u32) -> u32 {
        self.0[index_of(id)]
    }
}

/// A set of limits, by id.
#[derive(Debug)]
pub(crate) struct LimitIdSet(Vec<bool>);

impl LimitIdSet {
    pub(crate) fn contains(&self, id: u32) -> bool {
        self.0[index_of(id)]
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.0.contains(&true)
    }
}

impl FromIterator<bool> for LimitIdSet {
    fn from_iter<I: IntoIterator<Item = bool>>(by_id: I) -> Self {
        Self(by_id.into_iter().collect())
    }
}

fn index_of(id: u32) -> usize {
    usize::try_from(id).expect("a slot with that id was allocated")
}

#[cfg(test)]
mod tests {
    use leasehold_limit::{Algorithm, Limit};
    use leasehold_model::{Nanos, RulesVersion};

    use super::*;

    fn stored_limit(tenant: u64, n: u64) -> StoredLimit {
        let limit = Limit::new(Algorithm::SlidingLog, n, Nanos(1)).expect("valid");
        let spec =
            LimitSpec { tenant: TenantId(tenant), version: RulesVersion(1), since: Stamp::ZERO, limit };
        StoredLimit { spec, carried: Stamp::ZERO }
    }

    #[test]
    fn a_limit_lives_as_long_as_a_counter_refers_to_it() {
        let mut interned = InternedLimits::default();
        let (a, b) = (stored_limit(1, 1), stored_limit(2, 2));
        assert_eq!((interned.intern(&a), interned.intern(&b), interned.intern(&a)), (0, 1, 0));
        assert_eq!((interned.keys_of(TenantId(1)), interned.keys_of(TenantId(2))), (2, 1));
        interned.release(0);
        assert_eq!(interned.get(0), &a);
        interned.release(0);
        assert!(interned.sorted().eq([&b]));
        assert_eq!(interned.keys_of(TenantId(1)), 0);
    }

    #[test]
    fn ids_of_limits_that_are_gone_are_used_again() {
        let mut interned = InternedLimits::default();
        for n in 0..4 {
            interned.intern(&stored_limit(1, n));
        }
        interned.release(2);
        interned.release(1);
        for n in 9..11 {
            interned.intern(&stored_limit(1, n));
        }
        assert_eq!(interned.slots.len(), 4);
        assert_eq!(interned.intern(&stored_limit(1, 11)), 4);
    }

    #[test]
    fn ranks_do_not_depend_on_the_order_of_arrival() {
        let (mut up, mut down) = (InternedLimits::default(), InternedLimits::default());
        for n in 0..5 {
            up.intern(&stored_limit(1, n));
            down.intern(&stored_limit(1, 4 - n));
        }
        assert!(up.sorted().eq(down.sorted()));
        assert!((0..5).all(|id| up.ranks().of(id) == down.ranks().of(4 - id)));
    }

    #[test]
    fn lockouts_are_ruled_out_once_their_last_counter_is_gone() {
        let mut limits = InternedLimits::with_counts([(stored_limit(1, 5), 1)].into_iter());
        assert!(!limits.may_have_lockouts());
        for id in [1, 1, 2].map(|tenant| limits.intern(&stored_limit(tenant, 1))) {
            assert!(limits.may_have_lockouts());
            limits.release(id);
        }
        assert!(!limits.may_have_lockouts());
    }
}
