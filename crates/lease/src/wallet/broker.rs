//! Brokering: answers the lease requests of other holders (children) from this wallet's leases, as an owner would.
//!
//! Invariant: a child's tokens are moved out of a lease here, or were charged at the owner for that request. A retry
//! gets the cached response. If that was evicted, the retry gets new tokens and the first ones count as spent when they
//! expire.

use leasehold_limit::RetryAfter;
use leasehold_model::{BootTime, Nanos};

use super::children::sub_lease_lifetime;
use super::entry::{Entry, Shared};
use super::waiters::{Requester, Waiter};
use crate::{EdgeId, LIFETIME_MAX, LeaseId, LeaseReply, LeaseRequest};

impl<L> Entry<L> {
    /// Applies a child's usage reports and records its demand.
    pub(super) fn apply_child_report(&mut self, ask: &LeaseRequest, shared: &mut Shared, now: BootTime) {
        self.count_demand_and_expire(shared, now);
        self.empty_cell(now);
        let _newly_reported = self.children.apply_usage(ask.edge, &ask.usage, &mut self.leases);
        shared.totals.returned += self.leases.return_recalled();
        self.children.record_demand(ask.edge, ask.rate, now);
        if ask.want > 0 || ask.need > 0 {
            self.used_at = now;
        }
    }

    /// The answer to a child, if there is one without asking the owner.
    pub(super) fn answer_child(
        &mut self,
        ask: &LeaseRequest,
        shared: &mut Shared,
        now: BootTime,
    ) -> Option<LeaseReply> {
        let want = ask.want.max(ask.need);
        if want == 0 {
            return Some(self.empty_response(now));
        }
        let held = self.leases.held(now);
        if held == 0 && self.has_cached_denial(now) {
            let gate = (!self.refills_slowly).then(|| self.denied_until.since(now));
            let retry_after = Some(RetryAfter::In(self.denial_retry_at().since(now)));
            return Some(LeaseReply { gate, retry_after, ..self.empty_response(now) });
        }
        if held < ask.need || held == 0 {
            return None;
        }
        let child = Child { edge: ask.edge, lifetime: ask.lifetime, tokens_to_lease: want - ask.need };
        self.leases.spend(ask.need, now);
        let (lease, granted, lifetime) = self.sub_lease(&child, shared, now);
        if ask.need == 0 && lease.is_none() {
            return None;
        }
        Some(LeaseReply { lease, granted, lifetime, sync: ask.need, ..self.empty_response(now) })
    }

    /// Serves a queued child from the owner's response. On `None` it keeps waiting.
    pub(super) fn serve_child(
        &mut self,
        waiter: &Waiter,
        from_owner: &LeaseReply,
        sync: &mut u64,
        shared: &mut Shared,
        now: BootTime,
    ) -> Option<LeaseReply> {
        let Requester::Child { edge, lifetime, .. } = waiter.requester else { return None };
        if !waiter.is_in_sent_request && self.leases.held(now) < waiter.need.max(1) {
            return None;
        }
        let consumed = if waiter.is_in_sent_request { waiter.need.min(*sync) } else { 0 };
        *sync -= consumed;
        let more = (waiter.need - consumed).min(self.leases.held(now));
        self.leases.spend(more, now);
        let child = Child { edge, lifetime, tokens_to_lease: waiter.tokens_to_lease };
        let (lease, granted, lifetime) = self.sub_lease(&child, shared, now);
        let given = consumed + more;
        let gate = from_owner.gate.filter(|_| lease.is_none());
        let retry_after = from_owner.retry_after.filter(|_| given < waiter.need);
        let base = self.empty_response(now);
        Some(LeaseReply { lease, granted, lifetime, sync: given, gate, retry_after, ..base })
    }

    fn sub_lease(
        &mut self,
        child: &Child,
        shared: &mut Shared,
        now: BootTime,
    ) -> (Option<LeaseId>, u64, Nanos) {
        let nothing = (None, 0, Nanos::ZERO);
        if child.tokens_to_lease == 0 || self.children.len() >= shared.settings.sub_leases_max {
            return nothing;
        }
        let Some((parent, units, ends)) = self.leases.sub_lease(self.sub_lease_size(child, shared, now), now)
        else {
            return nothing;
        };
        let asked = child.lifetime.min(LIFETIME_MAX);
        let margin_before_parent = shared.settings.guard;
        let Some(lifetime) = sub_lease_lifetime(asked, ends.since(now), margin_before_parent) else {
            self.leases.sub_lease_returned(parent, units);
            return nothing;
        };
        let id = shared.next_sub_lease();
        self.children.add(id, child.edge, parent, units, lifetime, now);
        shared.totals.sub_leases += 1;
        shared.totals.lent += units;
        (Some(id), units, lifetime)
    }

    /// The size of a child's sub-lease: what it requested, capped at its fair share while tokens are scarce.
    fn sub_lease_size(&self, child: &Child, shared: &Shared, now: BootTime) -> u64 {
        if !self.is_supply_short {
            return child.tokens_to_lease;
        }
        let demand_period = shared.settings.horizon;
        let share = self.children.fair_share(child.edge, self.leases.held(now), demand_period, now);
        child.tokens_to_lease.min(share)
    }

    /// A response that grants no tokens.
    fn empty_response(&self, now: BootTime) -> LeaseReply {
        LeaseReply {
            lease: None,
            granted: 0,
            sync: 0,
            lifetime: Nanos::ZERO,
            gate: None,
            retry_after: None,
            remaining: self.owner_state.remaining.saturating_add(self.leases.held(now)),
            reset_after: self.owner_state.reset_at.since(now),
            slot: None,
            at: self.owner_state.at.after(now.since(self.owner_state.decided_at)),
        }
    }
}

struct Child {
    edge: EdgeId,
    lifetime: Nanos,
    tokens_to_lease: u64,
}

#[cfg(test)]
mod tests;
