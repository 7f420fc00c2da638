//! The refill lease: the control group's permission for a shard's regional shares to refill faster
//! than the *floor*, the rate that needs no permission.
//!
//! Invariant: every stored share of a bucket has the rate of the current lease, and was brought up to the time at which that
//! rate began. The rate drops to the floor at the lease's expiry, however much later the next entry is applied.

use std::borrow::Cow;

use leasehold_limit::Limit;
use leasehold_model::planted::shares::{self as planted, Bug};
use leasehold_model::{RefillRate, Stamp};

use crate::{LimitSpec, Shard};

/// How fast the shares on one shard refill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefillLease {
    /// It applies to limits that are divided among this many regions.
    pub regions: u8,
    /// The refill rate while the lease lasts.
    pub rate: RefillRate,
    /// From then on the rate is [`RefillRate::FLOOR`].
    pub until: Stamp,
}

impl RefillLease {
    const fn floor(regions: u8) -> Self {
        Self { regions, rate: RefillRate::FLOOR, until: Stamp::ZERO }
    }

    /// Whether expiry has changed the rate by `at`.
    #[must_use]
    pub fn has_expired(self, at: Stamp) -> bool {
        self.rate > RefillRate::FLOOR && at > self.until && !planted::is(Bug::RefillLeaseOverrun)
    }

    /// Whether both leases give the same refill rate, ignoring their expiry.
    #[must_use]
    pub fn has_same_rate(one: Option<Self>, other: Option<Self>) -> bool {
        one.map(|lease| (lease.regions, lease.rate)) == other.map(|lease| (lease.regions, lease.rate))
    }
}

/// The rate of a limit on a shard with this lease.
fn rate_of(limit: &Limit, lease: Option<RefillLease>) -> RefillRate {
    let applies = |lease: &RefillLease| {
        limit.is_shared_bucket() && limit.region_share().is_some_and(|share| share.regions() == lease.regions)
    };
    lease.filter(applies).map_or(RefillRate::NORMAL, |lease| lease.rate)
}

fn with_lease_rate(spec: &LimitSpec, lease: Option<RefillLease>) -> LimitSpec {
    LimitSpec { limit: spec.limit.clone().with_refill_rate(rate_of(&spec.limit, lease)), ..*spec }
}

impl Shard {
    /// The limits with this shard's refill rate. [`Self::apply`] and [`Self::preview`] do this themselves; a leader does
    /// it before it answers or reviews.
    #[must_use]
    pub fn with_refill_rate<'a>(&self, limits: &'a [LimitSpec]) -> Cow<'a, [LimitSpec]> {
        let lease = self.leader_permissions.refill;
        if limits.iter().all(|spec| spec.limit.refill_rate() == rate_of(&spec.limit, lease)) {
            Cow::Borrowed(limits)
        } else {
            limits.iter().map(|spec| with_lease_rate(spec, lease)).collect()
        }
    }

    /// Puts the lease of an entry with timestamp `at` in force. Without one, the current lease runs out.
    pub(crate) fn renew_refill(&mut self, lease: Option<RefillLease>, at: Stamp) {
        match (self.leader_permissions.refill, lease) {
            // No lease covered these shares since the last entry, so they refilled at the floor.
            (old, Some(new)) if old.is_none_or(|old| old.regions != new.regions) => {
                let last_entry_at = self.last();
                self.change_refill(RefillLease::floor(new.regions), last_entry_at);
            }
            (Some(old), _) if old.has_expired(at) => {
                self.change_refill(RefillLease::floor(old.regions), old.until)
            }
            _ => {}
        }
        if let Some(new) = lease {
            self.change_refill(if new.has_expired(at) { RefillLease::floor(new.regions) } else { new }, at);
        }
    }

    /// Brings every share up to the last timestamp and gives it the normal rate, so that its counter can be read without
    /// the lease. For copies of a shard; a replica must not do this.
    pub fn end_refill_lease(&mut self) {
        if let Some(lease) = self.leader_permissions.refill {
            self.change_refill(RefillLease { rate: RefillRate::NORMAL, ..lease }, self.last());
        }
    }

    /// Gives the limits of stored counters the rate of the current lease, without changing a counter.
    pub(crate) fn update_stored_refill_rates(&mut self) {
        let lease = self.leader_permissions.refill;
        self.limits.change_all(|spec| with_lease_rate(spec, lease));
    }

    fn change_refill(&mut self, new: RefillLease, at: Stamp) {
        let old = self.leader_permissions.refill.replace(new);
        if RefillLease::has_same_rate(old, Some(new)) {
            return;
        }
        let at = self.time.advance(at);
        self.refill_shares(at);
        self.update_stored_refill_rates();
        if old.is_some_and(|old| new.rate > old.rate) {
            self.leader_permissions.refill_raised = at;
        }
    }

    /// Refills every share of a bucket up to `at`.
    fn refill_shares(&mut self, at: Stamp) {
        let (shares, mut fresh) = (self.limits.select(|spec| spec.limit.is_shared_bucket()), Vec::new());
        self.table.update(&shares, |key, id, state| {
            let limit = &self.limits.get(id).spec.limit;
            let is_leased = self.ledger.holds(key);
            if is_leased {
                self.ledger.charge_expired(key, limit, state, at);
            }
            // Carrying over to the same limit only advances the state to `at`.
            limit.carry_over_with_leases(limit, state, at, self.ledger.outstanding(key, at));
            self.ledger.drop_expired(key, at);
            if limit.fresh_at(state) <= at && self.ledger.outstanding(key, at).units() == 0 {
                fresh.push(key);
            }
        });
        for key in fresh {
            self.drop_counter(key);
        }
    }
}
