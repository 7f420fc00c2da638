//! A broker's sub-leases on one key, and the demand of the holders (children) that lease from it.
//!
//! Invariant: a sub-lease moves tokens out of a parent lease. Each is accounted for once, as spent or returned, and
//! expired ones count as spent. A sub-lease expires before its parent, so they can still be reported.

use std::collections::BTreeMap;

use leasehold_model::{BootTime, Nanos};

use super::demand;
use super::leases::Leases;
use crate::fair::max_min;
use crate::{EdgeId, LeaseId, MilliRate, Usage, owner_lifetime};

/// How long a child's reported demand is valid.
const RATE_TTL: Nanos = Nanos::from_secs(2);
/// Children whose demand is tracked per key. Further ones are ignored until an entry expires.
const RATES_MAX: usize = 256;

#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Copy, Debug)]
struct SubLease {
    edge: EdgeId,
    parent: LeaseId,
    granted: u64,
    spent: u64,
    returned: u64,
    /// When its unreported tokens count as spent.
    expires_at: BootTime,
}

/// The sub-leases of one key.
#[cfg_attr(test, derive(Clone, Hash))]
#[derive(Debug, Default)]
pub(super) struct Children {
    all: BTreeMap<LeaseId, SubLease>,
    rates: BTreeMap<EdgeId, (MilliRate, BootTime)>,
}

/// The tokens newly accounted for by a child's report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Moved {
    pub(super) spent: u64,
    pub(super) returned: u64,
}

impl Children {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn parent(&self, sub_lease: LeaseId) -> Option<LeaseId> {
        self.all.get(&sub_lease).map(|sub| sub.parent)
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = EdgeId> {
        self.all.values().map(|sub| sub.edge)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.rates.is_empty()
    }

    /// The total recent demand of all children.
    pub(super) fn rate(&self, now: BootTime) -> MilliRate {
        let fresh = self.rates.values().filter(|(_, reported_at)| now.since(*reported_at) < RATE_TTL);
        MilliRate(fresh.fold(0, |sum, (rate, _)| sum.saturating_add(rate.0)))
    }

    /// How many of the scarce `held` tokens a child may get: its max-min fair share of those and all sub-leased tokens,
    /// less what it has. Each child wants its demand over `span`. The result is at least 1, so that a new child can
    /// start.
    pub(super) fn fair_share(&self, edge: EdgeId, held: u64, span: Nanos, now: BootTime) -> u64 {
        let fresh = self.rates.iter().filter(|(_, (_, reported_at))| now.since(*reported_at) < RATE_TTL);
        let (mut own, mut others) = (1, Vec::new());
        for (child, (rate, _)) in fresh {
            let wanted = demand::tokens_during(*rate, span);
            if *child == edge { own = wanted.max(1) } else { others.push(wanted) }
        }
        let (mut all, mut has) = (u128::from(held), 0);
        for sub in self.all.values() {
            let out = sub.granted - sub.spent - sub.returned;
            all += u128::from(out);
            has += if sub.edge == edge { out } else { 0 };
        }
        max_min(all, own, others.into_iter()).saturating_sub(has).max(1)
    }

    /// A rate of 0 removes the child's entry.
    pub(super) fn record_demand(&mut self, edge: EdgeId, rate: MilliRate, now: BootTime) {
        if rate == MilliRate(0) {
            self.rates.remove(&edge);
        } else if self.rates.len() < RATES_MAX || self.rates.contains_key(&edge) {
            self.rates.insert(edge, (rate, now));
        }
    }

    /// Records tokens moved out of a parent lease, for a child that may spend them for `lifetime` from now.
    pub(super) fn add(
        &mut self,
        id: LeaseId,
        edge: EdgeId,
        parent: LeaseId,
        granted: u64,
        lifetime: Nanos,
        now: BootTime,
    ) {
        // Like an owner, the broker adds a margin for clock drift.
        let expires_at = BootTime(now.0.saturating_add(owner_lifetime(lifetime).0));
        self.all.insert(id, SubLease { edge, parent, granted, spent: 0, returned: 0, expires_at });
    }

    /// Applies a child's cumulative usage reports. Ignores duplicates, unknown leases and those of other children.
    pub(super) fn apply_usage(&mut self, edge: EdgeId, usage: &[Usage], leases: &mut Leases) -> Moved {
        let mut moved = Moved::default();
        for report in usage {
            let Some(sub) = self.all.get_mut(&report.lease).filter(|sub| sub.edge == edge) else { continue };
            let spent = report.spent_total.min(sub.granted - sub.returned).saturating_sub(sub.spent);
            sub.spent += spent;
            leases.sub_lease_spent(sub.parent, spent);
            let returned = report.returned_total.min(sub.granted - sub.spent).saturating_sub(sub.returned);
            sub.returned += returned;
            leases.sub_lease_returned(sub.parent, returned);
            moved = Moved { spent: moved.spent + spent, returned: moved.returned + returned };
            if sub.spent + sub.returned == sub.granted {
                self.all.remove(&report.lease);
            }
        }
        moved
    }

    /// Counts the rest of expired sub-leases as spent, and returns that amount.
    pub(super) fn expire(&mut self, leases: &mut Leases, now: BootTime) -> u64 {
        let mut unreported = 0;
        self.all.retain(|_, sub| {
            if now < sub.expires_at {
                return true;
            }
            let rest = sub.granted - sub.spent - sub.returned;
            leases.sub_lease_spent(sub.parent, rest);
            unreported += rest;
            false
        });
        self.rates.retain(|_, (_, reported_at)| now.since(*reported_at) < RATE_TTL);
        unreported
    }

    /// The next expiry of a sub-lease or a demand entry.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let expiries = self.all.values().map(|sub| sub.expires_at);
        let demand_expiries =
            self.rates.values().map(|(_, reported_at)| BootTime(reported_at.0.saturating_add(RATE_TTL.0)));
        expiries.chain(demand_expiries).min()
    }
}

/// The lifetime of a sub-lease that must expire `guard` before its parent, which has `left` to run. `None` if too short
/// to use.
pub(super) fn sub_lease_lifetime(asked: Nanos, left: Nanos, guard: Nanos) -> Option<Nanos> {
    /// A shorter sub-lease would spend most of its life in transit.
    const SUB_LIFETIME_MIN: Nanos = Nanos::from_millis(20);
    let whole = left.0.saturating_sub(guard.0);
    // Room for the owner's margin, with a nanosecond or two to spare for rounding.
    let lifetime = Nanos(whole.saturating_sub(owner_lifetime(Nanos(whole)).0 - whole));
    let lifetime = lifetime.min(asked);
    (lifetime >= SUB_LIFETIME_MIN).then_some(lifetime)
}
