//! The ledger's entry for one key: its leases and its holders' demand.
//!
//! Invariant: `due` and `leases` are parallel vectors sorted by expiry, and every lease has outstanding tokens. The
//! counter's state is always advanced before the outstanding amount changes.
//!
//! To allow for clock drift, the owner counts a lease for slightly longer than its lifetime
//! ([`owner_lifetime`]), and the holder spends it for slightly less ([`edge_lifetime`]).

use leasehold_limit::{Decision, Limit, Outstanding, OutstandingLease, RetryAfter, State, TokenRequest};
use leasehold_model::planted::{self, Bug};
use leasehold_model::{Key, Nanos, Stamp};

use super::sizing::{self, Demand, GrantSize, Supply};
use super::{HolderRecord, LeaseRecord, Totals};
use crate::{EdgeId, LIFETIME_MAX, LIFETIME_MIN, LeaseId, LeaseReply, LeaseRequest, MilliRate, Usage};
use crate::{edge_lifetime, owner_lifetime};

/// At this many leases on a key, requests get only the tokens that they need immediately.
pub const LEASES_PER_KEY_MAX: usize = 1_024;
/// Holders whose demand is tracked per key. Further holders get no lease, only the tokens that they need immediately.
pub const HOLDERS_PER_KEY_MAX: usize = 256;
/// Usage reports processed per request. The rest are ignored; reports are cumulative, so the next request repeats them.
pub const USAGE_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct KeyEntry {
    due: Vec<OutstandingLease>,
    leases: Vec<Lease>,
    holders: Vec<Holder>,
}

/// A lease. Its outstanding tokens and expiry are in the matching [`OutstandingLease`].
#[derive(Clone, Copy, Debug)]
struct Lease {
    id: LeaseId,
    edge: EdgeId,
    granted: u64,
    spent: u64,
    returned: u64,
    granted_at: Stamp,
}

/// A holder's reported demand.
#[derive(Clone, Copy, Debug)]
struct Holder {
    edge: EdgeId,
    rate: MilliRate,
    until: Stamp,
}

/// One counter at one moment.
pub(super) struct Counter<'a> {
    pub(super) limit: &'a Limit,
    pub(super) state: &'a mut State,
    pub(super) at: Stamp,
}

/// The lease id, fallback slot and ledger space available to a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct GrantResources {
    pub(super) id: LeaseId,
    pub(super) slot: Option<u16>,
    /// Leases and holders that there is room for.
    pub(super) room: usize,
    /// See [`LedgerBounds::gate_max`](super::LedgerBounds::gate_max).
    pub(super) gate_max: Nanos,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub(super) leased: LeaseReply,
    /// Whether the counter changed.
    pub(super) counter: bool,
    /// Whether the counter or the holder's entry changed.
    pub(super) changed: bool,
}

impl KeyEntry {
    /// Charges expired leases to the counter, each at its expiry time, and returns the tokens still outstanding.
    ///
    /// The state advances only to the last expiry, so the result does not depend on when this runs.
    pub(super) fn charge_expired(&self, counter: &mut Counter<'_>) -> Outstanding<'_> {
        let mut out = Outstanding::new(&self.due);
        while let Some((ended, rest)) = out.due().split_first()
            && ended.at <= counter.at
        {
            if planted::is(Bug::CreditAtExpiry) {
                counter.limit.returned(counter.state, ended.at, ended.units, ended.at, out.units());
            } else {
                counter.limit.spent(counter.state, ended.at, ended.units, out.units());
            }
            out = Outstanding::new(rest);
        }
        out
    }

    /// Removes expired leases and holder entries.
    pub(super) fn drop_expired(&mut self, at: Stamp, totals: &mut Totals) {
        let ended = self.due.partition_point(|due| due.at <= at);
        self.leases.drain(..ended);
        for due in self.due.drain(..ended) {
            totals.lapsed += u128::from(due.units);
            totals.live = totals.live.saturating_sub(u128::from(due.units));
        }
        self.holders.retain(|holder| holder.until > at);
    }

    pub(super) fn outstanding(&self) -> Outstanding<'_> {
        Outstanding::new(&self.due)
    }

    /// Outstanding tokens at `at`, ignoring expired leases that are still stored.
    pub(super) fn outstanding_at(&self, at: Stamp) -> Outstanding<'_> {
        Outstanding::new(&self.due[self.due.partition_point(|due| due.at <= at)..])
    }

    pub(super) fn is_empty(&self) -> bool {
        self.leases.is_empty() && self.holders.is_empty()
    }

    pub(super) fn has_leases(&self) -> bool {
        !self.leases.is_empty()
    }

    pub(super) fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// Entries that count to the ledger's bound.
    pub(super) fn len(&self) -> usize {
        self.leases.len() + self.holders.len()
    }

    /// The next expiry to process.
    pub(super) fn next_expiry(&self) -> Option<Stamp> {
        let ended = self.due.first().map(|due| due.at);
        ended.or_else(|| self.holders.iter().map(|holder| holder.until).max())
    }

    /// Whether any report exceeds the recorded totals.
    pub(super) fn has_new_usage(&self, edge: EdgeId, usage: &[Usage]) -> bool {
        usage.iter().take(USAGE_MAX).any(|usage| {
            self.find_lease(edge, usage.lease).is_some_and(|index| {
                let lease = &self.leases[index];
                usage.spent_total > lease.spent || usage.returned_total > lease.returned
            })
        })
    }

    /// Applies the usage reports, then grants what is available. Expired entries must have been removed.
    pub(super) fn ask(
        &mut self,
        counter: &mut Counter<'_>,
        ask: &LeaseRequest,
        resources: GrantResources,
        totals: &mut Totals,
    ) -> Outcome {
        let mut counter_changed = false;
        for usage in ask.usage.iter().take(USAGE_MAX) {
            counter_changed |= self.apply_usage(counter, ask.edge, *usage, totals);
        }
        let demand = Wanted::of(ask);
        let wants_lease = demand.want > demand.need;
        let index = self.holders.iter().position(|holder| holder.edge == ask.edge);
        let is_tracked = index.is_some() || (self.holders.len() < HOLDERS_PER_KEY_MAX && resources.room > 0);
        let lifetime = lifetime(counter.limit, counter.at, ask.lifetime);
        let edges = self.holders.len() + usize::from(index.is_none());
        let is_worth_leasing = sizing::is_worth_leasing(counter.limit, edges);
        let may_lease = wants_lease
            && is_tracked
            && is_worth_leasing
            && lifetime.is_some()
            && counter.limit.is_leasable()
            && self.fits(resources.room);
        let fair_share = self.fair_rate(counter.limit, ask);
        let size = self.grant_size(counter, demand, fair_share, may_lease);
        let lifetime = lifetime.unwrap_or(LIFETIME_MIN);
        let lease = self.grant(counter, ask.edge, size, lifetime, resources.id, totals);
        let after = counter.limit.decide_with_leases(
            counter.state,
            counter.at,
            TokenRequest::PEEK,
            self.outstanding(),
        );
        let gate = gate(counter.limit, demand, size, fair_share, (wants_lease && !is_worth_leasing, &after));
        let taken = size.sync > 0 || size.granted > 0;
        counter_changed |= taken;
        let mut changed = counter_changed;
        if wants_lease && is_tracked {
            let wait = gate.unwrap_or(Nanos::ZERO).min(resources.gate_max);
            let until = counter.at.after(owner_lifetime(lifetime)).after(wait);
            changed |= self.record_demand(
                index,
                Holder { edge: ask.edge, rate: ask.rate, until },
                counter.at,
                taken,
            );
        }
        totals.gates += u64::from(gate.is_some() && changed);
        let retry_after = (size.sync < demand.need).then(|| match after.retry_after {
            Some(wait) => wait,
            None => RetryAfter::In(gate.unwrap_or(Nanos::ZERO)),
        });
        let leased = LeaseReply {
            lease,
            granted: size.granted,
            sync: size.sync,
            lifetime,
            gate,
            retry_after,
            remaining: after.remaining,
            reset_after: after.reset_after,
            slot: resources.slot,
            at: counter.at,
        };
        Outcome { leased, counter: counter_changed, changed }
    }

    /// Applies the new part of a cumulative report, capped at the grant. Ignores reports on another holder's lease.
    fn apply_usage(
        &mut self,
        counter: &mut Counter<'_>,
        edge: EdgeId,
        usage: Usage,
        totals: &mut Totals,
    ) -> bool {
        let Some(index) = self.find_lease(edge, usage.lease) else { return false };
        let (lease, out) = (self.leases[index], self.outstanding().units());
        let spent = usage.spent_total.saturating_sub(lease.spent).min(self.due[index].units);
        let rest = self.due[index].units - spent;
        let returned = usage.returned_total.saturating_sub(lease.returned).min(rest);
        if spent == 0 && returned == 0 {
            return false;
        }
        let Counter { limit, state, at } = counter;
        limit.spent(state, *at, spent, out);
        limit.returned(state, *at, returned, lease.granted_at, out - spent);
        self.leases[index].spent += spent;
        self.leases[index].returned += returned;
        self.due[index].units = rest - returned;
        if rest == returned {
            self.leases.remove(index);
            self.due.remove(index);
        }
        totals.spent += u128::from(spent);
        totals.returned += u128::from(returned);
        totals.live = totals.live.saturating_sub(u128::from(spent) + u128::from(returned));
        true
    }

    fn grant_size(
        &self,
        counter: &Counter<'_>,
        wanted: Wanted,
        fair_share: MilliRate,
        may_lease: bool,
    ) -> GrantSize {
        let out = self.outstanding();
        let decision = counter.limit.decide_with_leases(counter.state, counter.at, TokenRequest::PEEK, out);
        let supply = Supply { left: decision.remaining, out: out.units() };
        let others = self.holders.iter().filter(|holder| holder.edge != wanted.edge);
        let total_demand =
            others.map(|holder| u128::from(holder.rate.0)).sum::<u128>() + u128::from(wanted.rate.0);
        let demand = Demand { need: wanted.need, want: wanted.want, fair_share, total_demand };
        sizing::grant_size(counter.limit, supply, demand, may_lease)
    }

    /// The holder's max-min fair share of the limit's rate.
    fn fair_rate(&self, limit: &Limit, ask: &LeaseRequest) -> MilliRate {
        let others = self.holders.iter().filter(|holder| holder.edge != ask.edge).map(|holder| holder.rate);
        sizing::fair_rate(limit, ask.rate, others)
    }

    /// Charges the tokens needed immediately, and leases the rest.
    fn grant(
        &mut self,
        counter: &mut Counter<'_>,
        edge: EdgeId,
        size: GrantSize,
        lifetime: Nanos,
        id: LeaseId,
        totals: &mut Totals,
    ) -> Option<LeaseId> {
        let Counter { limit, state, at } = counter;
        let (at, out, granted) = (*at, self.outstanding().units(), size.granted);
        if size.sync > 0 {
            limit.charge_with_leases(state, at, size.sync, out);
        }
        if granted == 0 {
            return None;
        }
        limit.lease(state, at, granted, out);
        let due = OutstandingLease { at: at.after(owner_lifetime(lifetime)), units: granted };
        let index = self.due.partition_point(|other| other.at <= due.at);
        self.due.insert(index, due);
        self.leases.insert(index, Lease { id, edge, granted, spent: 0, returned: 0, granted_at: at });
        totals.granted += u128::from(granted);
        totals.live += u128::from(granted);
        Some(id)
    }

    /// Records a holder's demand, and returns whether the entry changed. Without a grant, an entry within a factor of
    /// two and not close to expiry is left alone, so that repeated denials need no write.
    fn record_demand(&mut self, index: Option<usize>, holder: Holder, at: Stamp, taken: bool) -> bool {
        let Some(recorded) = index.map(|index| &mut self.holders[index]) else {
            self.holders.push(holder);
            return true;
        };
        let (old, new) = (recorded.rate.0, holder.rate.0);
        let is_similar = new / 2 <= old && old / 2 <= new;
        let lasts = recorded.until.since(at).0 >= holder.until.since(at).0 / 2;
        if taken || !is_similar || !lasts {
            *recorded = holder;
            return true;
        }
        false
    }

    /// Whether there is room for one more lease and its holder's entry.
    fn fits(&self, room: usize) -> bool {
        room >= 2 && self.leases.len() < LEASES_PER_KEY_MAX
    }

    fn find_lease(&self, edge: EdgeId, lease: LeaseId) -> Option<usize> {
        self.leases.iter().position(|other| other.id == lease && other.edge == edge)
    }

    /// Whether every leased token is accounted for.
    pub(super) fn conserves_tokens(&self) -> bool {
        let whole = |(lease, due): (&Lease, &OutstandingLease)| {
            due.units > 0
                && u128::from(lease.granted)
                    == u128::from(lease.spent) + u128::from(lease.returned) + u128::from(due.units)
        };
        self.leases.len() == self.due.len() && self.leases.iter().zip(&self.due).all(whole)
    }

    pub(super) fn leases(&self, key: Key) -> impl Iterator<Item = LeaseRecord> {
        self.leases.iter().zip(&self.due).map(move |(lease, due)| LeaseRecord {
            key,
            id: lease.id,
            edge: lease.edge,
            granted: lease.granted,
            spent: lease.spent,
            returned: lease.returned,
            granted_at: lease.granted_at,
            expires: due.at,
        })
    }

    pub(super) fn holders(&self, key: Key) -> impl Iterator<Item = HolderRecord> {
        self.holders.iter().map(move |&Holder { edge, rate, until }| HolderRecord { key, edge, rate, until })
    }

    /// Returns `false` if the record is out of order or has no outstanding tokens.
    pub(super) fn restore_lease(&mut self, record: &LeaseRecord) -> bool {
        let LeaseRecord { id, edge, granted, spent, returned, granted_at, expires, .. } = *record;
        let gone = spent.checked_add(returned);
        let Some(units) = gone.and_then(|gone| granted.checked_sub(gone)).filter(|&units| units > 0) else {
            return false;
        };
        if self.due.last().is_some_and(|last| last.at > expires) {
            return false;
        }
        self.due.push(OutstandingLease { at: expires, units });
        self.leases.push(Lease { id, edge, granted, spent, returned, granted_at });
        true
    }

    pub(super) fn restore_holder(&mut self, HolderRecord { edge, rate, until, .. }: HolderRecord) -> bool {
        let is_tracked = self.holders.iter().any(|holder| holder.edge == edge);
        self.holders.push(Holder { edge, rate, until });
        !is_tracked
    }
}

/// A request normalized so that need ≤ want.
#[derive(Clone, Copy)]
struct Wanted {
    edge: EdgeId,
    need: u64,
    want: u64,
    rate: MilliRate,
}

impl Wanted {
    fn of(ask: &LeaseRequest) -> Self {
        Self { edge: ask.edge, need: ask.need, want: ask.want.max(ask.need), rate: ask.rate }
    }
}

/// How long a lease granted at `at` lasts; `None` when that is too short to be of use.
fn lifetime(limit: &Limit, at: Stamp, asked: Nanos) -> Option<Nanos> {
    let asked = asked.clamp(LIFETIME_MIN, LIFETIME_MAX);
    let rest_of_window = limit.lease_max(at);
    let lasts = rest_of_window.map_or(asked, |rest| asked.min(edge_lifetime(rest)));
    (lasts >= LIFETIME_MIN).then_some(lasts)
}

/// How long the holder should deny locally. If the limit is too small to lease, that is until the next token.
fn gate(
    limit: &Limit,
    wanted: Wanted,
    size: GrantSize,
    fair_share: MilliRate,
    (too_small_to_lease, after): (bool, &Decision),
) -> Option<Nanos> {
    if too_small_to_lease {
        let waits = size.sync < wanted.need && after.next_unit_after < Nanos::MAX;
        return waits.then_some(after.next_unit_after);
    }
    size.is_cut_by_scarcity.then(|| sizing::gate(limit, fair_share, after.next_unit_after))
}
