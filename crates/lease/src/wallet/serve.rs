//! Handles an owner's response: stores the new lease, then serves queued requests in order.
//!
//! Invariant: tokens that the owner charged immediately (`sync`) go only to waiters that the lease request included.
//! Leased tokens may serve any waiter.

use leasehold_limit::{Decision, RetryAfter};
use leasehold_model::planted::{self, Bug};
use leasehold_model::{BootTime, Key, Nanos};

use super::answer::{Answer, Event, TokenSource};
use super::entry::{Entry, OwnerState, Shared};
use super::in_flight::InFlight;
use super::leases::LeaseTimes;
use super::sizing::observed_gate;
use super::waiters::{Requester, Waiter};
use crate::recall::PROVISIONAL;
use crate::{LIFETIME_MAX, LeaseReply, edge_lifetime};

/// The longest that a denial is cached. An exhausted daily quota is rechecked once a minute, so that changes are
/// noticed and a flood of such keys does not fill the wallet for a day.
const DENIED_MAX: Nanos = Nanos::from_secs(60);
/// The longest that a denial is cached right after a rule change.
const DENIED_AFTER_CHANGE_MAX: Nanos = Nanos::from_millis(100);
/// A lease that may never be used up leaves this fraction (1/n) of its lifetime for its return.
const RETURN_TIME_DIVISOR: u64 = 4;
/// And at least this many round trips: for pinned tokens, for a request in flight, and for the return.
const RETURN_ROUND_TRIPS: u64 = 3;
/// The retry time if the owner gave none.
const RETRY_UNKNOWN: Nanos = Nanos::from_millis(100);

impl<L> Entry<L> {
    pub(super) fn handle_response(
        &mut self,
        key: Key,
        in_flight: &InFlight,
        leased: &LeaseReply,
        shared: &mut Shared,
        now: BootTime,
    ) {
        self.count_demand_and_expire(shared, now);
        self.leases.acknowledge(&in_flight.ask.usage);
        self.report_after = BootTime(0);
        let decided_at = self.measure(in_flight, shared, now);
        self.owner_state = OwnerState {
            remaining: leased.remaining,
            reset_at: after(decided_at, leased.reset_after),
            at: leased.at,
            decided_at,
        };
        if let Some(fallback_slot) = leased.slot {
            shared.events.push_back(Event::Slot { key, slot: fallback_slot, sent: in_flight.sent });
        }
        self.take_lease(in_flight, leased, shared, now);
        self.update_backoff(in_flight, leased, shared, decided_at, now);
        self.serve(leased, shared, now);
    }

    /// Updates the round-trip time, and estimates when the owner decided: half a round trip ago. After a retry it uses
    /// the first send time, because an early estimate is safe.
    fn measure(&mut self, in_flight: &InFlight, shared: &mut Shared, now: BootTime) -> BootTime {
        if !in_flight.was_sent_once() {
            return in_flight.sent;
        }
        let trip = now.since(in_flight.sent);
        self.round_trip = Some(smoothed(self.round_trip, trip));
        shared.round_trip = Some(smoothed(shared.round_trip, trip));
        BootTime(now.0 - trip.0 / 2)
    }

    fn take_lease(&mut self, in_flight: &InFlight, leased: &LeaseReply, shared: &mut Shared, now: BootTime) {
        let Some(id) = leased.lease.filter(|_| leased.granted > 0) else { return };
        // The holder stops early, by a margin for clock drift.
        let lifetime = edge_lifetime(leased.lifetime.min(LIFETIME_MAX));
        let round_trips = now.since(in_flight.sent).0.saturating_mul(RETURN_ROUND_TRIPS);
        let return_time = round_trips.clamp(lifetime.0 / RETURN_TIME_DIVISOR, lifetime.0);
        let from = if planted::is(Bug::TtlFromReply) { now } else { in_flight.sent };
        let return_by = after(from, Nanos(lifetime.0 - return_time));
        let deadline = if now < self.demand_inflated_until { return_by } else { after(from, lifetime) };
        let expired_by = after(now, lifetime);
        self.leases.add(id, leased.granted, LeaseTimes { deadline, return_by, expired_by });
        if in_flight.is_recalled {
            self.leases.recall();
        }
        shared.totals.leases += 1;
        shared.totals.granted += leased.granted;
        // The lease may have expired in transit.
        self.count_demand_and_expire(shared, now);
    }

    /// Updates the cached denial, the gate and the prefetch backoff from a response.
    fn update_backoff(
        &mut self,
        in_flight: &InFlight,
        leased: &LeaseReply,
        shared: &Shared,
        decided_at: BootTime,
        now: BootTime,
    ) {
        let wanted = in_flight.ask.want.max(in_flight.ask.need);
        let got = leased.granted.saturating_add(leased.sync);
        if wanted == 0 {
            return;
        }
        let refused = got < wanted;
        self.is_supply_short = refused || leased.remaining < wanted;
        if leased.retry_after == Some(PROVISIONAL) {
            self.forget_denial();
            self.expect_scarcity(now);
            return;
        }
        if leased.gate.is_some() || leased.sync < in_flight.ask.need {
            self.note_overload(now);
        }
        if leased.gate.is_some() {
            // The owner divides the rate itself now.
            self.scarce_until = BootTime(0);
        }
        if leased.lease.is_some() {
            self.is_leasable = true;
        } else if wanted > in_flight.ask.need && leased.gate.is_none() && leased.remaining > 0 {
            self.is_leasable = false;
        }
        let empty_for = match leased.retry_after {
            Some(RetryAfter::In(wait)) if leased.remaining == 0 => Some(wait),
            // The response to a prefetch may have no retry time.
            None if got == 0 && leased.remaining == 0 && now < self.retry_at => {
                Some(self.retry_at.since(decided_at))
            }
            Some(RetryAfter::In(_) | RetryAfter::Never) | None => None,
        };
        self.retry_at = empty_for.map_or(BootTime(0), |wait| after(decided_at, wait));
        let gate =
            leased.gate.map(|gate| if got > 0 { observed_gate(gate, in_flight.ask.rate) } else { gate });
        let wait = gate.or(empty_for).filter(|_| refused).map(|wait| wait.min(denied_max(shared, now)));
        self.denied_until = wait.map_or(BootTime(0), |wait| after(decided_at, wait));
        self.gate_ends_at = leased.gate.and(wait).map(|wait| after(decided_at, wait));
        if self.gate_ends_at.is_some() && self.earliest_prefetch(shared) <= now {
            // The round trip is so long that the next request must be sent now.
            self.deny_until_answered(shared, now);
        }
        let backoff_ends = after(now, shared.settings.prefetch_backoff(self.round_trip(shared)));
        self.prefetch_after = match refused {
            // The gate sets the time of the next request.
            true if self.gate_ends_at.is_some() => BootTime(0),
            true if !self.is_leasable => backoff_ends.min(self.owner_state.reset_at),
            true => backoff_ends,
            false => BootTime(0),
        };
    }

    /// The earliest time for a prefetch. Under a gate, the request is timed to reach the owner as the gate ends.
    pub(super) fn earliest_prefetch(&self, shared: &Shared) -> BootTime {
        let one_way = self.round_trip(shared).0 / 2;
        self.gate_ends_at.map_or(self.denied_until, |ends| BootTime(ends.0.saturating_sub(one_way)))
    }

    /// Keeps denying while the request for this holder's share is in flight. New checks would otherwise wait for tokens
    /// that are already promised.
    pub(super) fn deny_until_answered(&mut self, shared: &Shared, now: BootTime) {
        let answered = now.0.saturating_add(self.round_trip(shared).0.saturating_mul(9) / 8);
        self.denied_until = BootTime(self.denied_until.0.max(answered));
    }

    fn serve(&mut self, leased: &LeaseReply, shared: &mut Shared, now: BootTime) {
        let mut sync = leased.sync;
        let (mut earlier_still_waits, mut has_denied) = (false, false);
        self.empty_cell(now);
        for mut waiter in self.waiters.take_all() {
            let served = match waiter.requester {
                Requester::Request(ticket) => {
                    let answer = self.answer(&waiter, leased, &mut sync, earlier_still_waits, now);
                    // A multi-token request first tries for a lease, and only then has the owner charge it directly.
                    // An owner with too few tokens would charge and waste those, so the wallet may forbid
                    // that step.
                    let gives_up = waiter.is_in_sent_request
                        && !waiter.charges_directly
                        && !shared.allows_partial_charges;
                    let answer = answer.or_else(|| gives_up.then(|| self.denied(leased, now)));
                    // Only single-token requests retry, because each attempt of a larger one could waste a
                    // partial charge.
                    let retries = waiter.need <= 1
                        && leased.retry_after == Some(PROVISIONAL)
                        && matches!(answer, Some(Answer::Denied { .. }))
                        && waiter.await_recall(self.round_trip(shared), now);
                    let answer = answer.filter(|_| !retries);
                    has_denied |= matches!(answer, Some(Answer::Denied { .. }));
                    answer.map(|answer| shared.events.push_back(Event::Answered { ticket, answer }))
                }
                Requester::Child { id, .. } => {
                    self.serve_child(&waiter, leased, &mut sync, shared, now).map(|leased| {
                        shared.child_replies_to_cache.push((id, leased));
                        shared.events.push_back(Event::Lent { id, leased: Some(leased) });
                    })
                }
            };
            if served.is_none() {
                earlier_still_waits = true;
                waiter.charges_directly |= waiter.is_in_sent_request;
                waiter.is_in_sent_request = false;
                self.waiters.push(waiter);
            }
        }
        if has_denied {
            // Requests that overlap would otherwise keep tokens that are too few for any of them.
            shared.totals.returned += self.leases.return_recalled();
        }
        // Charged tokens that no waiter took are wasted.
        shared.totals.sync_lost += sync;
    }

    /// Decides a queued request. On `None` it waits for the next lease request.
    fn answer(
        &mut self,
        waiter: &Waiter,
        leased: &LeaseReply,
        sync: &mut u64,
        earlier_still_waits: bool,
        now: BootTime,
    ) -> Option<Answer> {
        if waiter.is_in_sent_request && waiter.need == 0 {
            let any = leased.remaining > 0 || self.leases.held(now) > 0;
            return Some(if any { self.admitted(TokenSource::Owner, now) } else { self.denied(leased, now) });
        }
        if waiter.is_in_sent_request && !waiter.charges_directly {
            if self.leases.spend(waiter.need, now) {
                return Some(self.admitted(TokenSource::Lease, now));
            }
            // If the owner has enough tokens but did not lease them, the next request has them charged directly.
            let enough = leased.remaining.saturating_add(self.leases.held(now)) >= waiter.need;
            return (!enough || leased.gate.is_some()).then(|| self.denied(leased, now));
        }
        if waiter.is_in_sent_request {
            let part = waiter.need.min(*sync);
            if part == waiter.need || self.leases.spend(waiter.need - part, now) {
                *sync -= part;
                return Some(
                    self.admitted(if part > 0 { TokenSource::Owner } else { TokenSource::Lease }, now),
                );
            }
            return Some(self.denied(leased, now));
        }
        if !earlier_still_waits && self.spend(waiter.need, now) {
            return Some(self.admitted(TokenSource::Lease, now));
        }
        (self.has_cached_denial(now) && self.leases.held(now) == 0).then(|| self.cached_denial(now))
    }

    pub(super) fn admitted(&self, paid: TokenSource, now: BootTime) -> Answer {
        let remaining = self.owner_state.remaining.saturating_add(self.leases.held(now));
        Answer::Taken { paid, remaining, reset_after: self.owner_state.reset_at.since(now) }
    }

    fn denied(&self, leased: &LeaseReply, now: BootTime) -> Answer {
        let wait = RetryAfter::In(leased.gate.unwrap_or(RETRY_UNKNOWN));
        // A zero retry time only says that one token is available, not enough for this request.
        let reported = leased.retry_after.filter(|&reported| reported > RetryAfter::In(Nanos::ZERO));
        // An earlier retry would get the cached denial.
        let retry_after = reported.unwrap_or(wait).max(RetryAfter::In(self.denied_until.since(now)));
        Answer::Denied { retry_after, reset_after: self.owner_state.reset_at.since(now), asked: true }
    }

    /// A denial for which the owner was not asked.
    pub(super) fn cached_denial(&self, now: BootTime) -> Answer {
        let retry_after = self.denial_retry_at().since(now);
        let reset_after = self.owner_state.reset_at.since(now).max(retry_after);
        Answer::Denied { retry_after: RetryAfter::In(retry_after), reset_after, asked: false }
    }

    /// Records an owner's decision on a check that bypassed the wallet. As with queued requests, the first one triggers
    /// no lease.
    pub(super) fn decided_elsewhere(
        &mut self,
        cost: u64,
        decision: &Decision,
        shared: &mut Shared,
        now: BootTime,
    ) {
        self.uniform_cost =
            Some(if self.uniform_cost.is_none_or(|earlier| earlier == cost) { cost } else { 1 });
        let is_refused_again =
            std::mem::replace(&mut self.was_refused, !decision.allowed) && !decision.allowed;
        // A lease would split the refill in two parts that are both too small. Only a holder that keeps losing it needs a share.
        if (2..=self.bypassing_cost).contains(&cost)
            && decision.remaining.max(self.leases.held(now)) < cost
            && !is_refused_again
        {
            self.recall(shared, now);
            self.forget_denial();
        }
        self.return_remainder(cost.saturating_sub(1), shared, now);
        if decision.allowed {
            self.bypassing_cost = cost.max(self.bypassing_cost / 2);
        }
        // Only the response to a lease request brings a fair share of an overloaded limit.
        let needs_share =
            !self.refills_slowly && decision.remaining == 0 && decision.retry_after != Some(PROVISIONAL);
        if (needs_share && !decision.allowed) || is_refused_again {
            self.note_overload(now);
        }
        // Topping up after every such request would use up `HELD_LEASES_MAX` on tiny leases.
        self.wants_prefetch =
            (decision.allowed || needs_share) && self.shortfall(shared, now) > self.leases.held(now);
        // One refused large cost must not make the next check lease much of the limit.
        self.demand.add(if decision.allowed { cost } else { 1 }, now);
        if decision.allowed && decision.granted < cost {
            self.note_refusal_by_other_limit(now);
        }
        self.used_at = now;
        let (remaining, reset_at) = (decision.remaining, after(now, decision.reset_after));
        self.owner_state = OwnerState { remaining, reset_at, ..self.owner_state };
        // A recall may bring back too little for this request, but enough for a cheaper one.
        let is_next_unit_leased =
            !decision.allowed && RetryAfter::In(decision.next_unit_after) == PROVISIONAL;
        if decision.retry_after == Some(PROVISIONAL) || is_next_unit_leased {
            self.expect_scarcity(now);
        } else if let Some(RetryAfter::In(wait)) = decision.retry_after
            && remaining == 0
        {
            // The cached denial applies to cheaper requests too.
            let wait = if cost > 1 { wait.min(decision.next_unit_after) } else { wait };
            self.retry_at = after(now, wait);
            self.denied_until =
                after(now, wait.min(denied_max(shared, now))).max(self.gate_ends_at.unwrap_or(now));
        }
    }

    /// Fails all waiters after the upstream rejected the request in flight.
    pub(super) fn handle_rejection(&mut self, shared: &mut Shared, now: BootTime) {
        self.prefetch_after = after(now, shared.settings.prefetch_backoff(self.round_trip(shared)));
        self.report_after = self.prefetch_after;
        for waiter in self.waiters.take_all() {
            shared.events.push_back(self.event_without_response(&waiter, now));
        }
    }
}

/// A denial is cached for no longer than the time since the last rule change. It may have been decided under the old rules,
/// before the change or by a node that lags behind it.
fn denied_max(shared: &Shared, now: BootTime) -> Nanos {
    shared.rules_changed_at.map_or(DENIED_MAX, |at| now.since(at).clamp(DENIED_AFTER_CHANGE_MAX, DENIED_MAX))
}

pub(super) fn after(at: BootTime, by: Nanos) -> BootTime {
    BootTime(at.0.saturating_add(by.0))
}

/// An exponential moving average with a weight of 1/8.
fn smoothed(old: Option<Nanos>, new: Nanos) -> Nanos {
    old.map_or(new, |old| Nanos(old.0 - old.0 / 8 + new.0 / 8))
}
