//! The owner's record of leases: which holder has how many tokens of which counter, and until when.
//!
//! Invariant: every leased token is spent, returned, expired or live, per key and in total. A counter's remaining and
//! outstanding tokens together never exceed its capacity. The caller stores the counters, and must keep those with
//! leases.
//!
//! Leases expire lazily. Each is charged at its own expiry time, in order and before any other change, so the time of
//! processing does not affect the result.

mod entry;
mod record;
mod sizing;
mod slots;
#[cfg(test)]
mod tests;

pub use entry::{HOLDERS_PER_KEY_MAX, LEASES_PER_KEY_MAX, USAGE_MAX};
// The ledger's snapshot. Restoring a backup *voids* it: leases lose their holders, and a range of ids is skipped.
pub use record::{HolderRecord, LeaseRecord, LedgerError, LedgerRecord, Totals, VOIDED_LEASE_IDS};
pub use slots::{SLOTS_MAX, SlotRecord};

pub use crate::renamed::in_ledger::*;

use std::collections::{BTreeMap, BTreeSet};

use leasehold_limit::{Limit, Outstanding, State};
use leasehold_model::{Key, Nanos, Stamp};

use self::entry::{Counter, GrantResources, KeyEntry, Outcome};
use self::slots::{Slot, Slots};
use crate::{LeaseId, LeaseReply, LeaseRequest};

/// All leases of one shard.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    keys: BTreeMap<Key, KeyEntry>,
    /// The next expiry of each key.
    expiries: BTreeSet<(Stamp, Key)>,
    /// The holders' fallback slots.
    slots: Slots,
    /// The next lease id.
    next: u64,
    totals: Totals,
    /// Leases plus holder entries, which record one holder's demand for a key, over all keys.
    entries: usize,
    /// How many of those entries are leases.
    leases: usize,
    /// This and `excess_max` are metrics only.
    violations: u64,
    excess_max: u64,
}

/// The result of [`Ledger::ask`]: the response, and what the caller must store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LedgerOutcome {
    /// The response.
    pub leased: LeaseReply,
    /// Whether the counter's state changed and must be stored.
    pub counter: bool,
    /// Whether the counter or the ledger changed.
    pub changed: bool,
}

/// How much a ledger may record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LedgerBounds {
    /// Leases plus holder entries, over all keys.
    pub entries_max: usize,
    /// A holder's entry lasts for a lease's lifetime and its gate, but for at most this much of the gate.
    pub gate_max: Nanos,
}

impl Ledger {
    /// Charges leases that have expired by `at` to `state`, and returns the tokens still outstanding.
    ///
    /// The ledger is not changed. A caller that stores `state` must next call [`Ledger::drop_expired`] with the same
    /// timestamp.
    pub fn charge_expired(&self, key: Key, limit: &Limit, state: &mut State, at: Stamp) -> Outstanding<'_> {
        match self.keys.get(&key) {
            Some(entry) => entry.charge_expired(&mut Counter { limit, state, at }),
            None => Outstanding::NONE,
        }
    }

    /// The counter's outstanding tokens, for a state that [`Ledger::charge_expired`] has already advanced to `at`.
    #[must_use]
    pub fn outstanding(&self, key: Key, at: Stamp) -> Outstanding<'_> {
        self.keys.get(&key).map_or(Outstanding::NONE, |entry| entry.outstanding_at(at))
    }

    /// Removes the key's leases that have expired by `at`. They must already be charged to its state.
    pub fn drop_expired(&mut self, key: Key, at: Stamp) {
        if self.keys.contains_key(&key) {
            self.change(key, |entry, totals| entry.drop_expired(at, totals));
        }
    }

    /// Charges and removes the counter's leases that have expired by `at`.
    pub fn settle(&mut self, key: Key, limit: &Limit, state: &mut State, at: Stamp) {
        self.charge_expired(key, limit, state, at);
        self.drop_expired(key, at);
    }

    /// Handles a lease request: applies its usage reports, charges what is available of `need`, and leases what it may
    /// of `want`. `entries_max` bounds the entries of the whole ledger.
    ///
    /// The caller must store `state` if it changed.
    pub fn ask(
        &mut self,
        limit: &Limit,
        state: &mut State,
        at: Stamp,
        ask: &LeaseRequest,
        entries_max: usize,
    ) -> LedgerOutcome {
        self.ask_within(limit, state, at, ask, LedgerBounds { entries_max, gate_max: Nanos::MAX })
    }

    /// As [`Ledger::ask`], with all bounds.
    pub fn ask_within(
        &mut self,
        limit: &Limit,
        state: &mut State,
        at: Stamp,
        ask: &LeaseRequest,
        LedgerBounds { entries_max, gate_max }: LedgerBounds,
    ) -> LedgerOutcome {
        self.settle(ask.key, limit, state, at);
        let slot_due = self.slots.peek(ask.edge, ask.slot, at) == Slot::NeedsWrite;
        let resources = GrantResources {
            id: LeaseId(self.next),
            slot: self.slots.update(ask.edge, ask.slot, at),
            room: entries_max.saturating_sub(self.entries),
            gate_max,
        };
        let mut counter = Counter { limit, state, at };
        let Outcome { leased, counter, changed } =
            self.change(ask.key, |entry, totals| entry.ask(&mut counter, ask, resources, totals));
        self.next += u64::from(leased.lease.is_some());
        self.check_invariants(ask.key, limit, &leased);
        LedgerOutcome { leased, counter, changed: changed || slot_due }
    }

    /// The response to `ask` if it would change nothing, because no tokens are available and it reports no new usage.
    /// [`Ledger::charge_expired`] must have advanced `state` to `at`.
    #[must_use]
    pub fn settled(
        &self,
        limit: &Limit,
        state: &State,
        at: Stamp,
        ask: &LeaseRequest,
        entries_max: usize,
    ) -> Option<LeaseReply> {
        self.settled_within(limit, state, at, ask, LedgerBounds { entries_max, gate_max: Nanos::MAX })
    }

    /// As [`Ledger::settled`], with all bounds.
    #[must_use]
    pub fn settled_within(
        &self,
        limit: &Limit,
        state: &State,
        at: Stamp,
        ask: &LeaseRequest,
        LedgerBounds { entries_max, gate_max }: LedgerBounds,
    ) -> Option<LeaseReply> {
        let slot = match self.slots.peek(ask.edge, ask.slot, at) {
            Slot::Unchanged(slot) => Some(slot),
            Slot::None => None,
            Slot::NeedsWrite => return None,
        };
        let left = limit
            .decide_with_leases(state, at, leasehold_limit::TokenRequest::PEEK, self.outstanding(ask.key, at))
            .allowed;
        if left && ask.need > 0 {
            return None;
        }
        let mut entry = self.keys.get(&ask.key).cloned().unwrap_or_default();
        if entry.has_new_usage(ask.edge, &ask.usage) {
            return None;
        }
        let mut totals = self.totals;
        entry.drop_expired(at, &mut totals);
        let dropped = self.keys.get(&ask.key).map_or(0, KeyEntry::len) - entry.len();
        let room = entries_max.saturating_sub(self.entries - dropped);
        let resources = GrantResources { id: LeaseId(self.next), slot, room, gate_max };
        let mut state = state.clone();
        let outcome = entry.ask(&mut Counter { limit, state: &mut state, at }, ask, resources, &mut totals);
        (!outcome.changed).then_some(outcome.leased)
    }

    /// A key with an entry that has expired by `at`. Call [`Ledger::settle`] on it and repeat.
    #[must_use]
    pub fn next_expired(&self, at: Stamp) -> Option<Key> {
        self.expiries.first().filter(|(expiry, _)| *expiry <= at).map(|&(_, key)| key)
    }

    /// Whether the key has leases, including expired ones not yet removed. If so, its counter must be kept.
    #[must_use]
    pub fn holds(&self, key: Key) -> bool {
        self.keys.get(&key).is_some_and(KeyEntry::has_leases)
    }

    /// The number of leases plus holder entries, over all keys.
    #[must_use]
    pub fn held(&self) -> usize {
        self.entries
    }

    /// Leases held under all keys.
    #[must_use]
    pub fn lease_count(&self) -> usize {
        self.leases
    }

    /// Leases that were ever granted.
    #[must_use]
    pub fn grants(&self) -> u64 {
        self.next
    }

    /// Cumulative token accounting.
    #[must_use]
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Violations of the module's invariant seen in this process. Anything but 0 is a bug.
    #[must_use]
    pub fn violations(&self) -> u64 {
        self.violations
    }

    /// The most by which a counter's remaining plus outstanding tokens exceeded its capacity in this process. Anything
    /// but 0 is a bug.
    #[must_use]
    pub fn excess_max(&self) -> u64 {
        self.excess_max
    }

    /// Every lease, by key and then soonest end first. Some may have ended since.
    pub fn leases(&self) -> impl Iterator<Item = LeaseRecord> {
        self.keys.iter().flat_map(|(&key, entry)| entry.leases(key))
    }

    /// When the oldest lease that a request reports on was granted, of those that last beyond `at`.
    #[must_use]
    pub fn oldest_reported_grant(&self, request: &LeaseRequest, at: Stamp) -> Option<Stamp> {
        self.live_leases(request.key, at)
            .filter(|lease| request.usage.iter().any(|usage| usage.lease == lease.id))
            .map(|lease| lease.granted_at)
            .min()
    }

    /// A copy with the leases of these keys only, for trying out requests.
    #[must_use]
    pub fn excerpt(&self, keys: impl Iterator<Item = Key>) -> Self {
        let keys: BTreeMap<_, _> = keys.filter_map(|key| Some((key, self.keys.get(&key)?.clone()))).collect();
        let expiries = keys.iter().filter_map(|(&key, entry)| Some((entry.next_expiry()?, key))).collect();
        Self { keys, expiries, slots: Slots::default(), ..*self }
    }

    /// The leases of one key that last beyond `at`.
    pub(crate) fn live_leases(&self, key: Key, at: Stamp) -> impl Iterator<Item = LeaseRecord> {
        let leases = self.keys.get(&key).into_iter().flat_map(move |entry| entry.leases(key));
        leases.filter(move |lease| lease.expires > at)
    }

    /// Whether the holders of a key together have reported a demand of at least the limit's rate.
    pub(crate) fn demand_reaches_rate(&self, key: Key, limit: &Limit) -> bool {
        let holders = self.keys.get(&key).into_iter().flat_map(|entry| entry.holders(key));
        holders.map(|holder| u128::from(holder.rate.0)).sum::<u128>() >= sizing::rate(limit)
    }

    /// Changes one key's entry, and updates the counts and the expiry index.
    fn change<R>(&mut self, key: Key, change: impl FnOnce(&mut KeyEntry, &mut Totals) -> R) -> R {
        let entry = self.keys.entry(key).or_default();
        let (old_expiry, len, leases) = (entry.next_expiry(), entry.len(), entry.lease_count());
        let result = change(entry, &mut self.totals);
        let new_expiry = entry.next_expiry();
        self.entries = self.entries - len + entry.len();
        self.leases = self.leases - leases + entry.lease_count();
        if entry.is_empty() {
            self.keys.remove(&key);
        }
        if old_expiry != new_expiry {
            old_expiry.map(|expiry| self.expiries.remove(&(expiry, key)));
            new_expiry.map(|expiry| self.expiries.insert((expiry, key)));
        }
        result
    }

    /// Checks the module's invariant, in release builds too.
    fn check_invariants(&mut self, key: Key, limit: &Limit, leased: &LeaseReply) {
        let entry = self.keys.get(&key);
        let out = entry.map_or(0, |entry| entry.outstanding().units());
        let excess = excess_over_capacity(limit, leased.remaining, out);
        self.excess_max = self.excess_max.max(excess);
        let is_within_capacity = excess == 0;
        let conserved = self.totals.conserved() && entry.is_none_or(KeyEntry::conserves_tokens);
        debug_assert!(conserved, "granted = spent + returned + lapsed + live: {:?}", self.totals);
        debug_assert!(is_within_capacity, "{} left and {out} out of {}", leased.remaining, limit.cap());
        self.violations += u64::from(!(is_within_capacity && conserved));
    }
}

/// The amount by which remaining plus outstanding tokens exceed the capacity.
///
/// Two cases are exempt: a lowered capacity, which leaves nothing remaining, and a limit without leases that replaced
/// one with them.
fn excess_over_capacity(limit: &Limit, left: u64, out: u64) -> u64 {
    if left == 0 || !limit.is_leasable() { 0 } else { left.saturating_add(out).saturating_sub(limit.cap()) }
}
