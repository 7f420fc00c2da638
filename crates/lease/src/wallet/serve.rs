//! Handles an owner's response: stores the new lease, then serves queued requests in order.
//!
//! Invariant: tokens that the owner charged immediately (`sync`) go only to waiters that the lease request included.
//! Leased tokens may serve any waiter.

use leasehold_limit::{Decision, RetryAfter};
use leasehold_model::planted::{self, Bug};
use leasehold_model::{BootTime, Key, Nanos};

use super::answer::{Answer, Event, Paid};
use super::entry::{Entry, Heard, Shared};
use super::flight::Flight;
use super::waiters::{Waiter, Who};
use crate::recall::PROVISIONAL;
use crate::{LIFETIME_MAX, Leased, edge_lifetime};

/// The longest that a denial is cached. An exhausted daily quota is rechecked once a minute, so that changes are
/// noticed and a flood of such keys does not fill the wallet for a day.
const DENIED_MAX: Nanos = Nanos::from_secs(60);
/// The retry time if the owner gave none.
const RETRY_UNKNOWN: Nanos = Nanos::from_millis(100);

impl<L> Entry<L> {
    pub(super) fn answered(
        &mut self,
        key: Key,
        flight: &Flight,
        leased: &Leased,
        shared: &mut Shared,
        now: BootTime,
    ) {
        self.look(shared, now);
        self.leases.known(&flight.ask.usage);
        let when = self.measure(flight, shared, now);
        self.heard = Heard {
            remaining: leased.remaining,
            reset_at: after(when, leased.reset_after),
            at: leased.at,
            when,
        };
        if let Some(slot) = leased.slot {
            shared.events.push_back(Event::Slot { key, slot, sent: flight.sent });
        }
        self.take_lease(flight, leased, shared, now);
        self.learn(flight, leased, shared, when, now);
        self.serve(leased, shared, now);
    }

    /// Updates the round-trip time, and estimates when the owner decided: half a round trip ago. After a retry it uses
    /// the first send time, because an early estimate is safe.
    fn measure(&mut self, flight: &Flight, shared: &mut Shared, now: BootTime) -> BootTime {
        if !flight.was_sent_once() {
            return flight.sent;
        }
        let trip = now.since(flight.sent);
        self.round_trip = Some(smoothed(self.round_trip, trip));
        shared.round_trip = Some(smoothed(shared.round_trip, trip));
        BootTime(now.0 - trip.0 / 2)
    }

    fn take_lease(&mut self, flight: &Flight, leased: &Leased, shared: &mut Shared, now: BootTime) {
        let Some(id) = leased.lease.filter(|_| leased.granted > 0) else { return };
        let lifetime = edge_lifetime(leased.lifetime.min(LIFETIME_MAX));
        let from = if planted::is(Bug::TtlFromReply) { now } else { flight.sent };
        self.leases.add(id, leased.granted, after(from, lifetime));
        shared.totals.leases += 1;
        shared.totals.granted += leased.granted;
        // The lease may have expired in transit.
        self.look(shared, now);
    }

    /// Updates the cached denial, the gate and the prefetch backoff from a response.
    fn learn(&mut self, flight: &Flight, leased: &Leased, shared: &Shared, when: BootTime, now: BootTime) {
        let wanted = flight.ask.want.max(flight.ask.need);
        let got = leased.granted.saturating_add(leased.sync);
        if wanted == 0 {
            return;
        }
        let refused = got < wanted;
        self.short = refused || leased.remaining < wanted;
        if leased.retry_after == Some(PROVISIONAL) {
            self.forget_denial();
            self.expect_scarcity(now);
            return;
        }
        if leased.gate.is_some() {
            // The owner divides the rate itself now.
            self.scarce_until = BootTime(0);
        }
        if leased.lease.is_some() {
            self.lends = true;
        } else if wanted > flight.ask.need && leased.gate.is_none() && leased.remaining > 0 {
            // The owner had tokens but granted no lease, so this limit cannot be leased.
            self.lends = false;
        }
        let empty_for = match leased.retry_after {
            Some(RetryAfter::In(wait)) if leased.remaining == 0 => Some(wait),
            Some(RetryAfter::In(_) | RetryAfter::Never) | None => None,
        };
        self.retry_at = empty_for.map_or(BootTime(0), |wait| after(when, wait));
        let wait = leased.gate.or(empty_for).filter(|_| refused).map(|wait| wait.min(DENIED_MAX));
        self.denied_until = wait.map_or(BootTime(0), |wait| after(when, wait));
        self.share_at = leased.gate.and(wait).map(|wait| after(when, wait));
        if self.share_at.is_some() && self.asks_from(shared) <= now {
            // The round trip is so long that the next request must be sent now.
            self.refuse_until_answered(shared, now);
        }
        self.quiet_until = match refused {
            // The gate sets the time of the next request.
            true if self.share_at.is_some() => BootTime(0),
            true => after(now, shared.settings.quiet(self.round_trip(shared))),
            false => BootTime(0),
        };
    }

    /// The earliest time for a prefetch. Under a gate, the request is timed to reach the owner as the gate ends.
    pub(super) fn asks_from(&self, shared: &Shared) -> BootTime {
        let way = self.round_trip(shared).0 / 2;
        self.share_at.map_or(self.denied_until, |share| BootTime(share.0.saturating_sub(way)))
    }

    /// Keeps denying while the request for this holder's share is in flight. New checks would otherwise wait for tokens
    /// that are already promised.
    pub(super) fn refuse_until_answered(&mut self, shared: &Shared, now: BootTime) {
        let answered = now.0.saturating_add(self.round_trip(shared).0.saturating_mul(9) / 8);
        self.denied_until = BootTime(self.denied_until.0.max(answered));
    }

    fn serve(&mut self, leased: &Leased, shared: &mut Shared, now: BootTime) {
        let mut sync = leased.sync;
        let mut blocked = false;
        self.withdraw(now);
        for mut waiter in self.waiters.take_all() {
            let served = match waiter.who {
                Who::Request(ticket) => {
                    let answer = self.answer(&waiter, leased, &mut sync, blocked, now);
                    let gives_up = waiter.asked && !waiter.exact && !shared.charges_in_part;
                    let answer = answer.or_else(|| gives_up.then(|| self.denied(leased, now)));
                    // Each attempt of a larger request could waste a part of it.
                    let retries = waiter.need <= 1
                        && leased.retry_after == Some(PROVISIONAL)
                        && matches!(answer, Some(Answer::Denied { .. }))
                        && waiter.await_recall(self.round_trip(shared), now);
                    let answer = answer.filter(|_| !retries);
                    answer.map(|answer| shared.events.push_back(Event::Answered { ticket, answer }))
                }
                Who::Child { id, .. } => {
                    self.serve_child(&waiter, leased, &mut sync, shared, now).map(|leased| {
                        shared.answered.push((id, leased));
                        shared.events.push_back(Event::Lent { id, leased: Some(leased) });
                    })
                }
            };
            if served.is_none() {
                blocked = true;
                waiter.exact |= waiter.asked;
                waiter.asked = false;
                self.waiters.push(waiter);
            }
        }
        shared.totals.sync_lost += sync;
    }

    /// Decides a queued request. On `None` it waits for the next lease request.
    fn answer(
        &mut self,
        waiter: &Waiter,
        leased: &Leased,
        sync: &mut u64,
        blocked: bool,
        now: BootTime,
    ) -> Option<Answer> {
        if waiter.asked && waiter.need == 0 {
            let any = leased.remaining > 0 || self.leases.held(now) > 0;
            return Some(if any { self.taken(Paid::Owner, now) } else { self.denied(leased, now) });
        }
        if waiter.asked && !waiter.exact {
            if self.leases.spend(waiter.need, now) {
                return Some(self.taken(Paid::Lease, now));
            }
            // If the owner has enough tokens but did not lease them, the next request has them charged directly.
            let enough = leased.remaining.saturating_add(self.leases.held(now)) >= waiter.need;
            return (!enough || leased.gate.is_some()).then(|| self.denied(leased, now));
        }
        if waiter.asked {
            let part = waiter.need.min(*sync);
            if part == waiter.need || self.leases.spend(waiter.need - part, now) {
                *sync -= part;
                return Some(self.taken(if part > 0 { Paid::Owner } else { Paid::Lease }, now));
            }
            return Some(self.denied(leased, now));
        }
        if !blocked && self.spend(waiter.need, now) {
            return Some(self.taken(Paid::Lease, now));
        }
        (self.is_denied(now) && self.leases.held(now) == 0).then(|| self.denied_before(now))
    }

    pub(super) fn taken(&self, paid: Paid, now: BootTime) -> Answer {
        let remaining = self.heard.remaining.saturating_add(self.leases.held(now));
        Answer::Taken { paid, remaining, reset_after: self.heard.reset_at.since(now) }
    }

    fn denied(&self, leased: &Leased, now: BootTime) -> Answer {
        let wait = RetryAfter::In(leased.gate.unwrap_or(RETRY_UNKNOWN));
        // A zero retry time only says that one token is available, not enough for this request.
        let told = leased.retry_after.filter(|&told| told > RetryAfter::In(Nanos::ZERO));
        let retry_after = told.unwrap_or(wait);
        Answer::Denied { retry_after, reset_after: self.heard.reset_at.since(now), asked: true }
    }

    /// The cached denial.
    pub(super) fn denied_before(&self, now: BootTime) -> Answer {
        let retry_after = self.admits_at().since(now);
        let reset_after = self.heard.reset_at.since(now).max(retry_after);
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
        // Such requests spend only from the cell, where a remainder below their cost would block the next lease.
        let remainder = self.leases.cell().tokens();
        if (1..cost).contains(&remainder) && self.leases.held(now) > remainder {
            self.withdraw(now);
            shared.totals.returned += self.leases.give_back(remainder, now);
        }
        // Topping up after every such request would use up `LEASES_MAX` on tiny leases.
        self.wished = decision.allowed && self.to_hold(shared, now) > self.leases.held(now);
        self.demand.add(cost, now);
        self.used_at = now;
        let (remaining, reset_at) = (decision.remaining, after(now, decision.reset_after));
        self.heard = Heard { remaining, reset_at, ..self.heard };
        if decision.retry_after == Some(PROVISIONAL) {
            self.expect_scarcity(now);
        } else if let Some(RetryAfter::In(wait)) = decision.retry_after
            && remaining == 0
        {
            // The cached denial applies to cheaper requests too.
            let wait = if cost > 1 { wait.min(decision.next_unit_after) } else { wait };
            self.retry_at = after(now, wait);
            self.denied_until = after(now, wait.min(DENIED_MAX));
        }
    }

    /// Fails all waiters after the upstream rejected the request in flight.
    pub(super) fn refused(&mut self, shared: &mut Shared, now: BootTime) {
        self.quiet_until = after(now, shared.settings.quiet(self.round_trip(shared)));
        for waiter in self.waiters.take_all() {
            shared.events.push_back(self.unanswered(&waiter, now));
        }
    }
}

pub(super) fn after(at: BootTime, by: Nanos) -> BootTime {
    BootTime(at.0.saturating_add(by.0))
}

/// An exponential moving average with a weight of 1/8.
fn smoothed(old: Option<Nanos>, new: Nanos) -> Nanos {
    old.map_or(new, |old| Nanos(old.0 - old.0 / 8 + new.0 / 8))
}
