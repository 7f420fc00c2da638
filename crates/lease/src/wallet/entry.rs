//! The wallet's state machine for one key: its leases, queued requests, cached denial and timers.
//!
//! Invariant: every change ends with [`Entry::run_due_work`], which returns the next step.
//! A second call at the same time changes nothing.

use std::collections::VecDeque;

use leasehold_model::{BootTime, Key, Nanos, RequestId, Stamp};

use super::answer::{Answer, Event, Totals};
use super::children::Children;
use super::demand::{self, Demand, TIME_CONSTANT};
use super::in_flight::InFlight;
use super::leases::Leases;
use super::serve::after;
use super::sizing::{HELD_LEASES_MAX, Lag, SCARCITY_DURATION, Settings, Supply};
use super::waiters::{Requester, Waiter, Waiters};
use crate::cells::CellHandle;
use crate::recall::{OVERLOAD, PROVISIONAL};
use crate::{EdgeId, FallbackSlotRequest, LeaseId, LeaseReply, LeaseRequest, MilliRate};

/// How long an empty entry is kept, so that its demand estimate survives between requests. That estimate
/// decays exponentially with `TIME_CONSTANT`.
const KEEP_EMPTY_FOR: Nanos = Nanos(4 * TIME_CONSTANT.0);
/// How long an expired lease is still reported, in case the owner's clock has stalled.
const REPORT_EXPIRED_FOR: Nanos = Nanos::from_secs(1);

/// What all keys of a wallet share.
#[cfg_attr(test, derive(Clone))]
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) edge: EdgeId,
    pub(super) settings: Settings,
    pub(super) totals: Totals,
    pub(super) events: VecDeque<Event>,
    /// Averaged over all keys. A new key starts with this estimate.
    pub(super) round_trip: Option<Nanos>,
    pub(super) draining: bool,
    /// Whether a lease has expired, while draining, before its owner confirmed the return.
    pub(super) has_lost_returns: bool,
    pub(super) rules_changed_at: Option<BootTime>,
    /// Whether the owner may be asked to charge a multi-token request, which wastes tokens if it has only some.
    pub(super) allows_partial_charges: bool,
    pub(super) child_replies_to_cache: Vec<(RequestId, LeaseReply)>,
    pub(super) sub_leases: u64,
    /// The base for sub-lease ids. It comes from the random session, so a restarted process reuses none.
    pub(super) sub_lease_base: u64,
}

impl Shared {
    pub(super) fn next_sub_lease(&mut self) -> LeaseId {
        self.sub_leases += 1;
        LeaseId(self.sub_lease_base.wrapping_add(self.sub_leases))
    }
}

/// The counter's state in the owner's last response.
#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnerState {
    pub(super) remaining: u64,
    pub(super) reset_at: BootTime,
    /// The shard's timestamp for that response. `decided_at` is the corresponding local time.
    pub(super) at: Stamp,
    pub(super) decided_at: BootTime,
}

/// What a key needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextStep {
    /// Whether to send a lease request.
    pub(super) ask: bool,
    pub(super) due: Option<BootTime>,
    pub(super) remove: bool,
}

#[cfg_attr(test, derive(Clone, Hash))]
#[derive(Debug)]
pub(super) struct Entry<L> {
    pub(super) limit: L,
    pub(super) leases: Leases,
    pub(super) demand: Demand,
    pub(super) waiters: Waiters,
    pub(super) children: Children,
    pub(super) in_flight: Option<InFlight>,
    pub(super) owner_state: OwnerState,
    pub(super) round_trip: Option<Nanos>,
    /// When the cached denial expires.
    pub(super) denied_until: BootTime,
    /// When the counter has a token again, which may be long after the cached denial expires.
    pub(super) retry_at: BootTime,
    /// The limit refills slowly, so its tokens are always scarce.
    pub(super) refills_slowly: bool,
    pub(super) lag: Lag,
    /// The rules have changed since `limit` was set. No tokens are held, so the next check misses and brings the new one.
    pub(super) is_limit_outdated: bool,
    /// Until when tokens count as scarce, even if the limit does not refill slowly.
    pub(super) scarce_until: BootTime,
    /// Until when the counter counts as overloaded.
    overloaded_until: BootTime,
    /// Until when the demand estimate includes requests that other limits have refused, which spend nothing.
    pub(super) demand_inflated_until: BootTime,
    /// No new lease until then, so that recalled tokens go to the request that waits for them.
    pub(super) no_lease_until: BootTime,
    /// When the owner's gate ends and this holder's fair share is ready. It is requested then, even with no waiter.
    pub(super) gate_ends_at: Option<BootTime>,
    /// Checks are bypassing the wallet for lack of tokens, so a lease should be prefetched.
    pub(super) wants_prefetch: bool,
    /// The recent cost of such checks. They spend only from the cell, so fewer tokens there are of no use to them.
    pub(super) bypassing_cost: u64,
    /// The cost that all of them have had. It is 1 once two differ, or a request has queued.
    pub(super) uniform_cost: Option<u64>,
    /// The owner refused the last of them.
    pub(super) was_refused: bool,
    /// No prefetch before this time.
    pub(super) prefetch_after: BootTime,
    /// After a rejected request, no report is sent on its own before this time.
    pub(super) report_after: BootTime,
    /// `false` if the owner last had tokens but leased none, as at the end of a window. Only a check then asks for a lease.
    pub(super) is_leasable: bool,
    /// The owner had fewer tokens than were requested.
    pub(super) is_supply_short: bool,
    pub(super) reported_at: BootTime,
    pub(super) used_at: BootTime,
    refreshed_at: BootTime,
    /// The request in flight is due to be resent.
    pub(super) resend: bool,
    pub(super) is_in_send_queue: bool,
    /// This key's entry in the wallet's timers.
    pub(super) timer: Option<BootTime>,
}

impl<L> Entry<L> {
    pub(super) fn new(limit: L, held: CellHandle, now: BootTime) -> Self {
        Self {
            limit,
            leases: Leases::new(held),
            demand: Demand::new(now),
            waiters: Waiters::default(),
            children: Children::default(),
            in_flight: None,
            owner_state: OwnerState { remaining: 0, reset_at: now, at: Stamp::ZERO, decided_at: now },
            round_trip: None,
            denied_until: BootTime(0),
            retry_at: BootTime(0),
            refills_slowly: false,
            lag: Lag::HARMLESS,
            is_limit_outdated: false,
            scarce_until: BootTime(0),
            overloaded_until: BootTime(0),
            demand_inflated_until: BootTime(0),
            no_lease_until: BootTime(0),
            gate_ends_at: None,
            wants_prefetch: false,
            bypassing_cost: 1,
            uniform_cost: None,
            was_refused: false,
            prefetch_after: BootTime(0),
            report_after: BootTime(0),
            is_leasable: true,
            is_supply_short: false,
            reported_at: now,
            used_at: now,
            refreshed_at: now,
            resend: false,
            is_in_send_queue: false,
            timer: None,
        }
    }

    pub(super) fn round_trip(&self, shared: &Shared) -> Nanos {
        self.round_trip.or(shared.round_trip).unwrap_or(shared.settings.round_trip)
    }

    pub(super) fn has_cached_denial(&self, now: BootTime) -> bool {
        now < self.denied_until
    }

    /// The retry time that a cached denial reports.
    pub(super) fn denial_retry_at(&self) -> BootTime {
        self.denied_until.max(self.retry_at)
    }

    pub(super) fn forget_denial(&mut self) {
        self.denied_until = BootTime(0);
        self.retry_at = BootTime(0);
        self.prefetch_after = BootTime(0);
        self.gate_ends_at = None;
        self.is_leasable = true;
    }

    pub(super) fn expect_scarcity(&mut self, now: BootTime) {
        self.scarce_until = after(now, SCARCITY_DURATION);
    }

    pub(super) fn note_overload(&mut self, now: BootTime) {
        self.overloaded_until = after(now, OVERLOAD);
    }

    pub(super) fn note_refusal_by_other_limit(&mut self, now: BootTime) {
        if now >= self.demand_inflated_until {
            self.empty_cell(now);
            self.leases.end_early();
        }
        self.demand_inflated_until = after(now, KEEP_EMPTY_FOR);
    }

    /// Demand of this process's requests and of all children.
    pub(super) fn rate(&self, now: BootTime) -> MilliRate {
        MilliRate(self.demand.rate(now).0.saturating_add(self.children.rate(now).0))
    }

    fn count(&mut self, units: u64, now: BootTime) {
        if units > 0 {
            self.demand.add(units, now);
            self.used_at = now;
        }
    }

    /// Whether a request in flight may bring a lease.
    pub(super) fn awaits_lease(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|in_flight| in_flight.ask.want > in_flight.ask.need)
    }

    /// Adds the cell's lock-free spends and denials to the demand estimate, and expires leases and sub-leases.
    pub(super) fn count_demand_and_expire(&mut self, shared: &mut Shared, now: BootTime) {
        let new_demand = self.leases.new_spends().saturating_add(self.leases.cell().take_denied_tokens());
        self.count(new_demand, now);
        self.refreshed_at = now;
        shared.totals.stranded += self.children.expire(&mut self.leases, now);
        if self.leases.first_deadline().is_some_and(|deadline| deadline <= now) {
            self.empty_cell(now);
            shared.totals.returned += self.leases.expire(now);
            let report_cutoff = BootTime(now.0.saturating_sub(REPORT_EXPIRED_FOR.0));
            shared.has_lost_returns |= self.leases.drop_expired_before(report_cutoff) && shared.draining;
        }
    }

    /// Empties the cell into the leases, so that their totals are exact.
    pub(super) fn empty_cell(&mut self, now: BootTime) {
        let new_demand = self.leases.empty_cell();
        self.count(new_demand, now);
    }

    /// Spends leased tokens for one request.
    pub(super) fn spend(&mut self, units: u64, now: BootTime) -> bool {
        self.empty_cell(now);
        if units == 0 {
            return self.leases.held(now) > 0;
        }
        self.leases.spend(units, now)
    }

    /// Runs the key's due work, and returns its next step.
    pub(super) fn run_due_work(&mut self, shared: &mut Shared, now: BootTime) -> NextStep {
        self.count_demand_and_expire(shared, now);
        if !self.waiters.is_empty() || !self.children.is_empty() {
            self.uniform_cost = Some(1);
        }
        self.end_waits(shared, now);
        if self.in_flight.as_ref().is_some_and(|in_flight| in_flight.is_stale(now)) {
            self.in_flight = None;
            self.resend = false;
        }
        self.return_unused(shared, now);
        if self.bypassing_cost > 1 && self.waiters.is_empty() {
            self.update_cell(shared, now);
            self.return_remainder(self.remainder_max(shared, now), shared, now);
        }
        let again = self.in_flight.as_ref().is_some_and(|in_flight| in_flight.is_due(now));
        self.resend |= again;
        let ask = self.resend || self.plan_request(shared, now).is_some();
        self.update_cell(shared, now);
        let remove = self.is_idle(now) && !ask;
        let due = self.next_due(shared, now).map(|due| BootTime(due.0.max(now.0.saturating_add(1))));
        NextStep { ask, due, remove }
    }

    fn end_waits(&mut self, shared: &mut Shared, now: BootTime) {
        for waiter in self.waiters.overdue(now) {
            shared.events.push_back(self.event_without_response(&waiter, now));
        }
    }

    /// The event for a waiter that got no response. A provisional denial stands, so that it cannot fail open.
    pub(super) fn event_without_response(&self, waiter: &Waiter, now: BootTime) -> Event {
        match waiter.requester {
            Requester::Request(ticket) if waiter.recall.is_some() => {
                let reset_after = self.owner_state.reset_at.since(now);
                let answer = Answer::Denied { retry_after: PROVISIONAL, reset_after, asked: true };
                Event::Answered { ticket, answer }
            }
            Requester::Request(ticket) => Event::Answered { ticket, answer: Answer::Undecided },
            Requester::Child { id, .. } => Event::Lent { id, leased: None },
        }
    }

    /// Returns unused tokens: all of them when recalled, idle or draining, and otherwise any large excess over the
    /// target.
    fn return_unused(&mut self, shared: &mut Shared, now: BootTime) {
        if self.waiters.is_empty() && self.leases.holds_recalled() {
            self.empty_cell(now);
            shared.totals.returned += self.leases.return_recalled();
        }
        let held = self.leases.held(now);
        if held == 0 || !self.waiters.is_empty() {
            return;
        }
        let target = self.target(self.rate(now), shared, now);
        let idle = now.since(self.used_at) >= shared.settings.idle && self.children.rate(now) == MilliRate(0);
        let step = self.lease_step(now);
        let keep = if shared.draining || idle || self.is_limit_outdated {
            0
        } else if held / step > shared.settings.excess_mark(target / step) {
            target
        } else {
            return;
        };
        self.empty_cell(now);
        let held = self.leases.held(now);
        shared.totals.returned += self.leases.return_to_owner(held.saturating_sub(keep), now);
    }

    /// The `(need, want)` of the lease request to send now, if any: the tokens that waiters need immediately, and those
    /// plus the tokens to lease.
    fn plan_request(&self, shared: &Shared, now: BootTime) -> Option<(u64, u64)> {
        // Waiters pause after a provisional denial, to give the recall time.
        if self.in_flight.is_some() || self.waiters.paused_until(now).is_some() {
            return None;
        }
        let shortfall = self.shortfall(shared, now);
        if !self.waiters.is_empty() {
            let (need, to_lease) = self.waiters.wanted(self.leases.held(now));
            let room = !shared.draining && !self.is_limit_outdated && self.leases.len() < HELD_LEASES_MAX;
            return Some((need, need.saturating_add(if room { shortfall.max(to_lease) } else { 0 })));
        }
        if shortfall > 0 && self.may_prefetch(shared, now) {
            return Some((0, shortfall));
        }
        // Spent tokens refill only once they are reported, so the end of a burst does not wait for the next interval.
        let ended = self.used_at > self.reported_at && now.since(self.used_at) >= shared.settings.idle;
        // A used-up lease counts towards `HELD_LEASES_MAX` until it is reported.
        let needs_room = self.leases.len() >= HELD_LEASES_MAX && self.leases.has_used_up();
        let report = ended || needs_room || now.since(self.reported_at) >= self.report_interval(shared);
        // Returned tokens and the usage of a recalled lease are urgent, and skip the interval.
        let must_report =
            self.leases.has_urgent_report() || (report && self.leases.has_unacknowledged_usage());
        // Only one request can be in flight, so a report also requests the tokens that are wanted.
        let may_piggyback = self.may_lease(shared, now) && self.in_use(shared, now);
        (must_report && now >= self.report_after).then_some((0, if may_piggyback { shortfall } else { 0 }))
    }

    fn report_interval(&self, shared: &Shared) -> Nanos {
        shared.settings.report_interval(self.is_supply_short, self.round_trip(shared))
    }

    /// How many tokens to hold at this demand.
    fn target(&self, rate: MilliRate, shared: &Shared, now: BootTime) -> u64 {
        if now < self.no_lease_until {
            return 0;
        }
        let target = shared.settings.target(rate, self.round_trip(shared), !self.children.is_empty());
        let is_unknown =
            self.round_trip.is_none() && self.owner_state.remaining == 0 && !self.waiters.is_empty();
        let supply = if self.refills_slowly || now < self.scarce_until {
            Supply::Scarce
        } else if is_unknown || now < self.overloaded_until {
            Supply::UpToOwner
        } else {
            Supply::Enough
        };
        let target =
            target.min(self.lag.held_max(rate, self.owner_state.remaining, self.round_trip(shared), supply));
        target - target % self.lease_step(now)
    }

    /// Leases are sized in multiples of this many tokens, because returning a remainder takes a commit. Under overload, a holder
    /// asks for its share however small that is, and during a pause it keeps no whole request.
    fn lease_step(&self, now: BootTime) -> u64 {
        self.uniform_cost
            .filter(|_| now >= self.overloaded_until.max(self.no_lease_until))
            .unwrap_or(1)
            .max(1)
    }

    /// Tokens needed to reach the target, not counting those that expire before a response could arrive. The first
    /// waiter's demand is excluded, so that a key with a single request gets no lease.
    pub(super) fn shortfall(&self, shared: &Shared, now: BootTime) -> u64 {
        let first = self.waiters.front().map_or(MilliRate(0), |waiter| match waiter.requester {
            Requester::Request(_) => demand::rate_increase(waiter.need),
            Requester::Child { .. } => MilliRate(0),
        });
        let rate = MilliRate(self.rate(now).0.saturating_sub(first.0));
        let target = self.target(rate, shared, now);
        target.saturating_sub(self.lasting_tokens(shared, now))
    }

    /// The tokens that will not expire within two round trips.
    fn lasting_tokens(&self, shared: &Shared, now: BootTime) -> u64 {
        let answer_comes = now.0.saturating_add(self.round_trip(shared).0.saturating_mul(2));
        self.leases.held_at(now, BootTime(answer_comes))
    }

    /// Whether to request tokens with no waiter: they are running low while in use, or the gate has ended.
    fn may_prefetch(&self, shared: &Shared, now: BootTime) -> bool {
        if !self.may_lease(shared, now) || now < self.prefetch_after {
            return false;
        }
        let low = self.low_water(shared, now);
        let runs_low = self.in_use(shared, now) && self.lasting_tokens(shared, now) <= low;
        self.gate_ends_at.is_some() || self.wants_prefetch || runs_low
    }

    fn low_water(&self, shared: &Shared, now: BootTime) -> u64 {
        let during_request = shared.settings.low_water(self.rate(now), self.round_trip(shared));
        during_request.saturating_add(self.remainder_max(shared, now))
    }

    /// The most tokens that are too few for the next check. One large cost must not make every lease look too small.
    fn remainder_max(&self, shared: &Shared, now: BootTime) -> u64 {
        self.bypassing_cost.saturating_sub(1).min(self.target(self.rate(now), shared, now) / 2)
    }

    /// Returns what is left in the cell if that is at most `most`, and keeps the next lease out of it.
    pub(super) fn return_remainder(&mut self, most: u64, shared: &mut Shared, now: BootTime) {
        let remainder = self.leases.cell().tokens();
        if (1..=most).contains(&remainder) && self.leases.held(now) > remainder {
            self.empty_cell(now);
            shared.totals.returned += self.leases.return_to_owner(remainder, now);
        }
    }

    /// Whether a new lease may be requested at all.
    fn may_lease(&self, shared: &Shared, now: BootTime) -> bool {
        !shared.draining
            && !self.is_limit_outdated
            && (self.is_leasable || self.wants_prefetch)
            && self.leases.len() < HELD_LEASES_MAX
            && now >= self.earliest_prefetch(shared)
    }

    fn in_use(&self, shared: &Shared, now: BootTime) -> bool {
        !self.leases.is_empty() && now.since(self.used_at) < shared.settings.idle_check_interval()
    }

    /// Refills the cell, and updates its low-water mark, counter state and cached denial.
    fn update_cell(&mut self, shared: &Shared, now: BootTime) {
        let low_water = self.low_water(shared, now);
        let remainder_max = self.remainder_max(shared, now);
        let notifies =
            self.in_flight.is_none() && !shared.draining && self.is_leasable && now >= self.prefetch_after;
        let low = |outside_cell: u64, inside: u64| match notifies {
            true => {
                low_water.saturating_sub(outside_cell).max(inside / 2).max(remainder_max).saturating_add(1)
            }
            // An emptied cell must still notify the wallet, to be filled from the next lease.
            false => u64::from(outside_cell > 0) * (remainder_max + 1),
        };
        if self.leases.cell().tokens() == 0 {
            self.empty_cell(now);
        }
        self.leases.load_cell(now, low);
        let inside = self.leases.cell().tokens();
        let held = self.leases.held(now);
        self.leases.cell().set_low_water(low(held.saturating_sub(inside), inside));
        let outside_cell = self.owner_state.remaining.saturating_add(held.saturating_sub(inside));
        self.leases.cell().set_estimate(outside_cell, self.owner_state.reset_at);
        // The cell stores only one time. It gets the retry time to report, and a timer clears it at
        // `denied_until`.
        self.leases.cell().cache_denial(if held == 0 && self.has_cached_denial(now) {
            self.denial_retry_at()
        } else {
            BootTime(0)
        });
    }

    /// Builds the next lease request and marks it as in flight.
    pub(super) fn start_request(
        &mut self,
        key: Key,
        id: RequestId,
        shared: &mut Shared,
        now: BootTime,
    ) -> Option<LeaseRequest> {
        self.count_demand_and_expire(shared, now);
        let (need, want) = self.plan_request(shared, now)?;
        self.empty_cell(now);
        let ask = LeaseRequest {
            edge: shared.edge,
            key,
            need,
            want,
            rate: self.rate(now),
            lifetime: shared.settings.lifetime,
            usage: self.leases.report_usage(),
            // The wallet's caller manages fallback slots, and sets this if it needs one.
            slot: FallbackSlotRequest::NONE,
        };
        // A usage report alone does not replace the request for this holder's share.
        if want > 0 || now >= self.earliest_prefetch(shared) {
            if self.gate_ends_at.take().is_some() && need == 0 {
                self.deny_until_answered(shared, now);
            }
            self.wants_prefetch = false;
        }
        self.waiters.mark_in_request();

        self.reported_at = now;
        self.in_flight = Some(InFlight::new(id, ask.clone(), now, self.round_trip(shared)));
        shared.totals.asks += 1;
        Some(ask)
    }

    /// The request in flight, if it is due to be resent.
    pub(super) fn retry_request(
        &mut self,
        shared: &mut Shared,
        now: BootTime,
    ) -> Option<(RequestId, LeaseRequest)> {
        let round_trip = self.round_trip(shared);
        if !std::mem::take(&mut self.resend) {
            return None;
        }
        let in_flight = self.in_flight.as_mut()?;
        in_flight.resent(now, round_trip);
        shared.totals.resends += 1;
        Some((in_flight.id, in_flight.ask.clone()))
    }

    fn is_empty(&self) -> bool {
        self.in_flight.is_none()
            && self.waiters.is_empty()
            && self.leases.is_empty()
            && self.children.is_empty()
    }

    fn is_idle(&self, now: BootTime) -> bool {
        self.is_empty() && !self.has_cached_denial(now) && now.since(self.used_at) >= KEEP_EMPTY_FOR
    }

    /// When work is next due.
    fn next_due(&self, shared: &Shared, now: BootTime) -> Option<BootTime> {
        let later = |at: BootTime, by: Nanos| BootTime(at.0.saturating_add(by.0));
        // A gate that has already ended sets no timer, which would spin. The next request handles it.
        let opens = (self.gate_ends_at.is_some() || self.wants_prefetch)
            .then(|| self.earliest_prefetch(shared))
            .filter(|&opens| opens > now);
        let expires = Some(self.denied_until).filter(|&until| now < until && until < self.retry_at);
        if self.is_empty() {
            let kept = later(self.used_at, KEEP_EMPTY_FOR);
            return opens.into_iter().chain(expires).chain([BootTime(kept.0.max(self.denied_until.0))]).min();
        }
        let held = !self.leases.is_empty();
        let ahead = self.round_trip(shared).0.saturating_mul(2);
        let end = self.leases.next_end(now);
        let before_end = end.map(|end| BootTime(end.0.saturating_sub(ahead))).filter(|&then| then > now);
        let backoff_ends = (self.prefetch_after > now && held).then_some(self.prefetch_after);
        [
            self.in_flight.as_ref().map(InFlight::next_deadline),
            self.waiters.next_deadline(),
            self.children.next_deadline(),
            end,
            before_end,
            backoff_ends,
            (self.report_after > now && held).then_some(self.report_after),
            opens,
            expires,
            self.waiters.paused_until(now),
            held.then(|| {
                later(
                    self.refreshed_at,
                    shared.settings.idle_check_interval().min(self.report_interval(shared)),
                )
            }),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}
