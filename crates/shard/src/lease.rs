//! Applies lease requests and expires leases.
//!
//! Invariant: the timing of lease cleanup affects no answer, because every read of a counter first accounts for its
//! expired leases. Cleanup here only frees memory and updates the totals.

use leasehold_lease::LeaseReply;
use leasehold_lease::ledger::{LeaseRecord, LedgerBounds, Totals};
use leasehold_model::{Key, Nanos, Stamp};

use crate::evaluate::{LimitRef, TouchedCounter};
use crate::hash::fingerprint_lease;
use crate::replies::CachedReply;
use crate::table::StateRef;
use crate::{LeaseCommand, LimitSpec, Refusal, Reply, Shard};

/// A holder's demand is kept for at most this much of its gate, which under a slow limit can be days. A holder that still has
/// demand asks again within a minute, and renews its entry with one commit in half of this time.
const DEMAND_GATE_MAX: Nanos = Nanos::from_secs(600);

impl Shard {
    pub(crate) fn lease(&mut self, limits: &[LimitSpec], command: &LeaseCommand, at: Stamp) -> Reply {
        let LeaseCommand { id, ask, .. } = command;
        if let Some(reply) = self.cached_lease_reply(command, at) {
            return reply;
        }
        self.expire_leases_of(ask.key, at);
        let Some((mut touched, limit_index)) = self.load_lease(limits, command, at) else {
            return Reply::Refused(Refusal::Malformed);
        };
        let spec = &limits[limit_index];
        if !touched.stored && ask.want.max(ask.need) > 0 && !self.has_room_for_key(spec.tenant, &[]) {
            return Reply::Refused(Refusal::KeysFull(spec.tenant));
        }
        let Some(state) = &mut touched.state else { return Reply::Refused(Refusal::Malformed) };
        let limit = match touched.limit_ref {
            LimitRef::Stored(id) => &self.limits.get(id).spec.limit,
            LimitRef::InBatch(limit_index) => &limits[limit_index].limit,
        };
        let (spent_before, granted_at) =
            (self.ledger.totals().spent, self.ledger.oldest_reported_grant(ask, at));
        // A strict limit may give less than was requested.
        let restricted = self.restrict_strict_lease(spec, ask, at);
        let mut outcome = self.ledger.ask_within(limit, state, at, &restricted, self.ledger_bounds());
        let is_counter_changed = outcome.counter;
        if is_counter_changed {
            self.store_touched(limits, touched, at);
        } else {
            touched.end_at_expiry(&mut outcome.leased.retry_after, [&mut outcome.leased.reset_after]);
        }
        let spent = u64::try_from(self.ledger.totals().spent - spent_before).unwrap_or(u64::MAX);
        // Other regions learn of the reported usage, and of the tokens that were charged immediately (`sync`).
        self.export_spent(ask.key, spec, spent, granted_at.unwrap_or(at), at);
        self.export_admitted(ask.key, spec, outcome.leased.sync, at);
        self.claim_for_lease(spec, ask, &outcome.leased);
        let reply = Reply::Leased(self.with_strict_retry_time(spec, ask, outcome.leased));
        if let Some(id) = id.filter(|_| has_tokens(&outcome.leased)) {
            let (fingerprint, tenant) = (fingerprint_lease(command), spec.tenant);
            self.replies.remember(CachedReply { id, at, fingerprint, tenant, reply: reply.clone() });
        }
        reply
    }

    /// The reply to a lease request that would change nothing and so needs no log entry: a denial without new usage, or
    /// a cached reply.
    #[must_use]
    pub fn settled_lease(&self, limits: &[LimitSpec], command: &LeaseCommand, at: Stamp) -> Option<Reply> {
        let at = self.time.read(at);
        if let Some(reply) = self.cached_lease_reply(command, at) {
            return Some(reply);
        }
        let Some((touched, limit_index)) = self.load_lease(limits, command, at) else {
            return Some(Reply::Refused(Refusal::Malformed));
        };
        let limit = self.limit_of(touched.limit_ref, limits);
        let (spec, ask, state) = (&limits[limit_index], &command.ask, touched.state.as_ref()?);
        let restricted = self.restrict_strict_lease(spec, ask, at);
        // `None` unless the ledger would deny the request and stay unchanged.
        let mut denial = self.ledger.settled_within(limit, state, at, &restricted, self.ledger_bounds())?;
        touched.end_at_expiry(&mut denial.retry_after, [&mut denial.reset_after]);
        (denial.remaining == 0 || !self.starts_claim(spec, ask, at))
            .then(|| Reply::Leased(self.with_strict_retry_time(spec, ask, denial)))
    }

    /// All leases by key and expiry, including some that have just expired.
    pub fn leases(&self) -> impl Iterator<Item = LeaseRecord> {
        self.ledger.leases()
    }

    /// Cumulative totals of leased tokens.
    #[must_use]
    pub fn lease_totals(&self) -> Totals {
        self.ledger.totals()
    }

    /// The number of leases plus per-holder demand records, which [`crate::Bounds::leases_max`]
    /// bounds.
    #[must_use]
    pub fn leases_held(&self) -> usize {
        self.ledger.held()
    }

    /// Lease accounting errors seen by this process. Anything but 0 is a bug.
    #[must_use]
    pub fn lease_violations(&self) -> u64 {
        self.ledger.violations()
    }

    /// Whether the counter has leases, including expired ones that are not removed yet.
    pub(crate) fn is_leased(&self, key: Key) -> bool {
        self.ledger.holds(key)
    }

    /// Expires the due leases of up to `keys_max` keys.
    pub(crate) fn expire_leases(&mut self, at: Stamp, keys_max: usize) {
        for _ in 0..keys_max {
            let Some(key) = self.ledger.next_expired(at) else { return };
            self.expire_leases_of(key, at);
        }
    }

    pub(crate) fn expire_leases_of(&mut self, key: Key, at: Stamp) {
        match self.table.get(key).filter(|_| self.is_leased(key)) {
            Some(counter) => {
                let id = counter.limit;
                let state = self.after_lease_expiry(key, &self.limits.get(id).spec.limit, counter.state, at);
                self.store_counter(key, id, state.into_owned(), at);
            }
            None => self.drop_expired_leases(key, at),
        }
    }

    fn cached_lease_reply(&self, command: &LeaseCommand, at: Stamp) -> Option<Reply> {
        self.replies.cached_reply(command.id?, fingerprint_lease(command), at, self.bounds.retry_window)
    }

    /// A copy of the counter, and the index of its limit in the batch. `None` if the index is invalid.
    fn load_lease(
        &self,
        limits: &[LimitSpec],
        command: &LeaseCommand,
        at: Stamp,
    ) -> Option<(TouchedCounter, usize)> {
        let limit_index = usize::try_from(command.limit).ok()?;
        let key = command.ask.key;
        let mut touched = self.load(key, limit_index, limits.get(limit_index)?, at);
        if touched.state.is_none() {
            touched.state = self.table.get(key).map(|counter| StateRef::into_owned(counter.state));
        }
        Some((touched, limit_index))
    }

    fn ledger_bounds(&self) -> LedgerBounds {
        LedgerBounds {
            entries_max: usize::try_from(self.bounds.leases_max).unwrap_or(usize::MAX),
            // Older replicas keep it for the whole gate, and must reach the same state.
            gate_max: if self.replication.has_feature_level_10() { DEMAND_GATE_MAX } else { Nanos::MAX },
        }
    }
}

const fn has_tokens(leased: &LeaseReply) -> bool {
    leased.granted > 0 || leased.sync > 0
}
