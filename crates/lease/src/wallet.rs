//! The holder's lease table: tracks each key's tokens, requests more, and returns unused ones.
//!
//! Invariant: it spends only tokens that an owner has charged, never after returning them, and never past a deadline
//! measured from when their request was first sent. A lost message can waste tokens, but never over-admits.
//!
//! A wallet is single-threaded and reads no clock: every call takes the time, and the caller polls for the effects. A
//! multi-threaded caller stripes keys by `key.high` over several locked wallets, each with its own session, and reads
//! their [`Cells`] without the lock. To decide a request:
//!
//! - Call `cells.find(key)`, then `cell.spend(cost, now)`. `Taken` admits it. If the cell is running `low`, try
//!   the wallet's lock and call [`Wallet::handle_low_water`].
//! - Otherwise call `cell.refuse(cost, now)`. `Some` denies it.
//! - Otherwise, or without a cell, lock the wallet and call [`Wallet::handle_check`]. On `Waiting`, unlock and await
//!   the ticket's [`Event::Answered`], or cancel with [`Wallet::give_up`].
//!
//! After any call, and under the same lock, drain [`Wallet::poll_event`] and [`Wallet::poll_request`]. A timer calls
//! [`Wallet::handle_timeout`] at [`Wallet::next_deadline`]. If another limit denies a request, return its tokens with
//! [`KeyCell::put_back`], or with [`Wallet::handle_put_back`] if that fails.

mod answer;
mod broker;
mod children;
mod demand;
mod entry;
#[cfg(test)]
mod fork;
mod in_flight;
mod leases;
mod notice;
mod pin;
mod replies;
mod rule_changes;
mod serve;
mod sizing;
#[cfg(test)]
mod tests;
mod waiters;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use leasehold_limit::{Decision, Limit};
use leasehold_model::{BootTime, Key, RequestId};

pub use self::answer::{
    Answer, CheckOutcome, Event, LeaseBalance, Outgoing, SubLeaseOutcome, TokenSource, Totals,
};
use self::entry::{Entry, NextStep, Shared};
use self::replies::Replies;
use self::sizing::Lag;
pub use self::sizing::Settings;
pub use self::waiters::Ticket;

use self::waiters::{Requester, Waiter};
use crate::cell::{Generation, KeyCell};
use crate::cells::{CellAllocator, Cells};
use crate::recall::RefillSpeed;
pub use crate::renamed::in_wallet::*;
use crate::{EdgeId, LeaseId, LeaseReply, LeaseRequest};

/// A holder's leases, by key. `L` is the caller's data for sending a key's lease requests, such as its limit.
#[derive(Debug)]
pub struct Wallet<L> {
    shared: Shared,
    cell_allocator: CellAllocator,
    session: u128,
    next_seq: u64,
    next_ticket: u64,
    keys: BTreeMap<Key, Entry<L>>,
    /// Each key's next deadline.
    timers: BTreeSet<(BootTime, Key)>,
    /// Keys with something to send.
    send_queue: VecDeque<Key>,
    /// The keys of lease requests in flight, by sequence number.
    in_flight_keys: BTreeMap<u64, Key>,
    replies: Replies,
    /// See [`Wallet::shrinking`].
    refill_speed: fn(&L) -> RefillSpeed,
    /// See [`Wallet::with_lag_tolerance`].
    limit_of: Option<fn(&L) -> &Limit>,
}

impl<L: Clone> Wallet<L> {
    /// An empty wallet. `session` must be random and never reused: request ids and sub-lease ids are derived from it.
    #[must_use]
    pub fn new(edge: EdgeId, session: u128, settings: Settings) -> Self {
        let shared = Shared {
            edge,
            settings,
            totals: Totals::default(),
            events: VecDeque::new(),
            round_trip: None,
            draining: false,
            has_lost_returns: false,
            rules_changed_at: None,
            allows_partial_charges: true,
            child_replies_to_cache: Vec::new(),
            sub_leases: 0,
            sub_lease_base: Key::from_u128(session).low,
        };
        Self {
            shared,
            cell_allocator: CellAllocator::new(),
            session,
            next_seq: 0,
            next_ticket: 0,
            keys: BTreeMap::new(),
            timers: BTreeSet::new(),
            send_queue: VecDeque::new(),
            in_flight_keys: BTreeMap::new(),
            replies: Replies::default(),
            refill_speed: |_| RefillSpeed::Fast,
            limit_of: None,
        }
    }

    /// Sizes leases by what their counter has left, also before any recall: always for [`RefillSpeed::Slow`], and for
    /// [`RefillSpeed::Medium`] while a key is so new that its demand may be a single burst.
    #[must_use]
    pub fn shrinking(self, refill_speed: fn(&L) -> RefillSpeed) -> Self {
        Self { refill_speed, ..self }
    }

    /// Keeps leases short beside their limit's [lag tolerance](Limit::lag_tolerance). Spent tokens refill
    /// only once they are reported, so with longer leases callers within the limit are refused.
    #[must_use]
    pub fn with_lag_tolerance(self, limit_of: fn(&L) -> &Limit) -> Self {
        Self { limit_of: Some(limit_of), ..self }
    }

    /// Denies a multi-token request that no lease covers, for a caller that then makes an exact check. By default the
    /// owner is asked to charge the tokens, which wastes them if only some are available.
    #[must_use]
    pub const fn without_partial_charges(mut self) -> Self {
        self.shared.allows_partial_charges = false;
        self
    }

    /// Handles a request that the key's cell could not serve. It may be queued until `deadline`. A cost of 0 only
    /// peeks. On [`CheckOutcome::NoRoom`], the caller must make an exact check instead.
    pub fn handle_check(
        &mut self,
        key: Key,
        limit: &L,
        cost: u64,
        deadline: BootTime,
        now: BootTime,
    ) -> CheckOutcome {
        if self.shared.draining || !self.ensure_entry(key, limit, now) {
            return CheckOutcome::NoRoom;
        }
        let ticket = Ticket(self.next_ticket);
        let settings = self.shared.settings;
        let shared = &mut self.shared;
        let entry = self.keys.get_mut(&key).expect("the key was opened");
        entry.count_demand_and_expire(shared, now);
        entry.demand.add(cost, now);
        entry.used_at = now;
        let check_outcome = if entry.spend(cost, now) {
            CheckOutcome::Answered(entry.admitted(TokenSource::Lease, now))
        } else if entry.has_cached_denial(now) && entry.leases.held(now) == 0 {
            CheckOutcome::Answered(entry.cached_denial(now))
        } else if entry.waiters.len() >= settings.waiters_max || (cost > 1 && !entry.is_leasable) {
            // Only a lease request shows whether the owner leases again.
            entry.wants_prefetch |= !entry.is_leasable;
            CheckOutcome::NoRoom
        } else {
            self.next_ticket += 1;
            shared.totals.waited += 1;
            entry.waiters.push(Waiter {
                requester: Requester::Request(ticket),
                need: cost,
                tokens_to_lease: 0,
                // The owner charges a single token at once. A larger cost waits for a lease, because a
                // partial charge would be wasted.
                charges_directly: cost <= 1,
                deadline,
                is_in_sent_request: false,
                recall: None,
            });
            CheckOutcome::Waiting(ticket)
        };
        self.run_due_work(key, now);
        check_outcome
    }

    /// Handles a cell that has fallen below its low-water mark.
    pub fn handle_low_water(&mut self, key: Key, now: BootTime) {
        self.run_due_work(key, now);
    }

    /// Cancels a queued request. Tokens that the owner charges for it go to another waiter, or are wasted.
    pub fn give_up(&mut self, key: Key, ticket: Ticket, now: BootTime) {
        if self.keys.get_mut(&key).is_some_and(|entry| entry.waiters.give_up(ticket)) {
            self.run_due_work(key, now);
        }
    }

    /// Puts back tokens that [`KeyCell::put_back`] rejected. Returns `false` if they may have been reported, and so
    /// stay spent. `from` identifies the filling of the cell that they were taken from.
    pub fn handle_put_back(&mut self, key: Key, units: u64, from: Generation, now: BootTime) -> bool {
        let back = self.keys.get_mut(&key).is_some_and(|entry| {
            entry.count_demand_and_expire(&mut self.shared, now);
            entry.empty_cell(now);
            entry.leases.put_back(units, from)
        });
        if !back {
            self.shared.totals.put_back_lost += units;
        }
        self.run_due_work(key, now);
        back
    }

    /// Records an owner's decision on a check that bypassed this wallet, so that the next may find a lease or a cached
    /// denial.
    pub fn handle_decided_elsewhere(
        &mut self,
        key: Key,
        limit: &L,
        cost: u64,
        decision: &Decision,
        now: BootTime,
    ) {
        if self.shared.draining || !self.ensure_entry(key, limit, now) {
            return;
        }
        let entry = self.keys.get_mut(&key).expect("the key was opened");
        entry.count_demand_and_expire(&mut self.shared, now);
        entry.decided_elsewhere(cost, decision, &mut self.shared, now);
        self.run_due_work(key, now);
    }

    /// Handles an owner's denial of a check that bypassed this wallet, whose own lease may have taken the missing
    /// tokens.
    ///
    /// Returns [`CheckOutcome::Answered`] if it holds tokens, so that a retry is worthwhile, [`CheckOutcome::Waiting`] if a lease
    /// request is in flight, and [`CheckOutcome::NoRoom`] otherwise.
    pub fn handle_refused_elsewhere(&mut self, key: Key, deadline: BootTime, now: BootTime) -> CheckOutcome {
        let waiters_max = self.shared.settings.waiters_max;
        let Some(entry) = self.keys.get_mut(&key) else { return CheckOutcome::NoRoom };
        entry.count_demand_and_expire(&mut self.shared, now);
        let check_outcome = if entry.leases.held(now) > 0 {
            CheckOutcome::Answered(entry.admitted(TokenSource::Lease, now))
        } else if entry.awaits_lease() && entry.waiters.len() < waiters_max {
            let ticket = Ticket(self.next_ticket);
            self.next_ticket += 1;
            self.shared.totals.waited += 1;
            entry.waiters.push(Waiter {
                requester: Requester::Request(ticket),
                need: 0,
                tokens_to_lease: 0,
                charges_directly: true,
                deadline,
                // It waits only for the request that is already in flight.
                is_in_sent_request: true,
                recall: None,
            });
            CheckOutcome::Waiting(ticket)
        } else {
            CheckOutcome::NoRoom
        };
        self.run_due_work(key, now);
        check_outcome
    }

    /// Handles the owner's response. Returns `false`, and ignores it, if the request is no longer in flight.
    pub fn handle_leased(&mut self, id: RequestId, leased: &LeaseReply, now: BootTime) -> bool {
        let Some(key) = self.in_flight_key(id) else { return false };
        let entry = self.keys.get_mut(&key).expect("a key with a request in flight has an entry");
        // A lease from so old a request would already have expired, so a new request replaces it.
        let Some(in_flight) = entry.in_flight.take_if(|in_flight| !in_flight.is_stale(now)) else {
            self.run_due_work(key, now);
            return false;
        };
        self.in_flight_keys.remove(&id.seq);
        entry.resend = false;
        entry.handle_response(key, &in_flight, leased, &mut self.shared, now);
        let answered = std::mem::take(&mut self.shared.child_replies_to_cache);
        for (id, leased) in answered {
            self.replies.remember(id, leased, self.shared.settings.child_replies_max, now);
        }
        self.run_due_work(key, now);
        true
    }

    /// Handles the permanent rejection of a lease request. Its waiters get no decision.
    pub fn handle_refused(&mut self, id: RequestId, now: BootTime) {
        let Some(key) = self.in_flight_key(id) else { return };
        self.in_flight_keys.remove(&id.seq);
        let entry = self.keys.get_mut(&key).expect("a key with a request in flight has an entry");
        entry.in_flight = None;
        entry.resend = false;
        entry.handle_rejection(&mut self.shared, now);
        self.run_due_work(key, now);
    }

    /// Resends a lease request immediately, because it was lost or must be rerouted.
    pub fn handle_lost(&mut self, id: RequestId, now: BootTime) {
        let Some(key) = self.in_flight_key(id) else { return };
        let entry = self.keys.get_mut(&key).expect("a key with a request in flight has an entry");
        if let Some(in_flight) = entry.in_flight.as_mut() {
            in_flight.retry_now(now);
        }
        self.run_due_work(key, now);
    }

    /// Resends all requests in flight, after a lost connection.
    pub fn handle_all_lost(&mut self, now: BootTime) {
        let ids: Vec<u64> = self.in_flight_keys.keys().copied().collect();
        for seq in ids {
            self.handle_lost(RequestId { session: self.session, seq }, now);
        }
    }

    /// Starts draining for shutdown: returns all tokens and takes no new leases. [`Wallet::is_empty`] says when that is
    /// done.
    pub fn return_all(&mut self, now: BootTime) {
        self.shared.draining = true;
        let keys: Vec<Key> = self.keys.keys().copied().collect();
        for key in keys {
            self.run_due_work(key, now);
        }
    }

    /// Whether there is no lease, unreported return or request in flight.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.in_flight_keys.is_empty()
            && self.keys.values().all(|entry| entry.leases.is_empty() && entry.waiters.is_empty())
    }

    /// Whether unused tokens have expired since [`Wallet::return_all`], before their owner confirmed the return.
    #[must_use]
    pub const fn has_lost_returns(&self) -> bool {
        self.shared.has_lost_returns
    }

    /// As a broker, handles a child's lease request. It may be queued until `deadline`.
    pub fn handle_child_request(
        &mut self,
        id: RequestId,
        ask: &LeaseRequest,
        limit: &L,
        deadline: BootTime,
        now: BootTime,
    ) -> SubLeaseOutcome {
        if let Some(leased) = self.replies.get(id) {
            return SubLeaseOutcome::Answered(leased);
        }
        if !self.ensure_entry(ask.key, limit, now) {
            return SubLeaseOutcome::NoRoom;
        }
        let outcome = self.sub_lease(id, ask, deadline, now);
        if let SubLeaseOutcome::Answered(leased) = outcome {
            self.replies.remember(id, leased, self.shared.settings.child_replies_max, now);
        }
        self.run_due_work(ask.key, now);
        outcome
    }

    /// As a broker, applies the usage reports of a child's request that somebody else answers.
    pub fn handle_child_report(&mut self, report: &LeaseRequest, now: BootTime) {
        let Some(entry) = self.keys.get_mut(&report.key) else { return };
        entry.apply_child_report(report, &mut self.shared, now);
        self.run_due_work(report.key, now);
    }

    fn sub_lease(
        &mut self,
        id: RequestId,
        ask: &LeaseRequest,
        deadline: BootTime,
        now: BootTime,
    ) -> SubLeaseOutcome {
        let settings = self.shared.settings;
        let shared = &mut self.shared;
        let entry = self.keys.get_mut(&ask.key).expect("the key was opened");
        if entry.waiters.has_child(id) {
            return SubLeaseOutcome::Waiting;
        }
        entry.apply_child_report(ask, shared, now);
        let (need, want) = (ask.need, ask.want.max(ask.need));
        if shared.draining && want > 0 {
            return SubLeaseOutcome::NoRoom;
        }
        if let Some(leased) = entry.answer_child(ask, shared, now) {
            return SubLeaseOutcome::Answered(leased);
        }
        if entry.waiters.len() >= settings.waiters_max {
            return SubLeaseOutcome::NoRoom;
        }
        let requester = Requester::Child { id, edge: ask.edge, lifetime: ask.lifetime };
        entry.waiters.push(Waiter {
            requester,
            need,
            tokens_to_lease: want - need,
            charges_directly: true,
            deadline,
            is_in_sent_request: false,
            recall: None,
        });
        SubLeaseOutcome::Waiting
    }

    /// Drops cached responses to a child's session below a sequence number, which it will not retry.
    pub fn handle_child_settled(&mut self, session: u128, below: u64) {
        self.replies.settle(session, below);
    }

    /// Runs the timers that are due at `now`.
    pub fn handle_timeout(&mut self, now: BootTime) {
        self.handle_first_timeouts(now, usize::MAX);
    }

    /// As [`Self::handle_timeout`], for at most `keys_max` keys. At the end of a window, all its cached denials are due.
    pub fn handle_first_timeouts(&mut self, now: BootTime, keys_max: usize) {
        for _ in 0..keys_max {
            let Some(&(_, key)) = self.timers.first().filter(|&&(due, _)| due <= now) else { break };
            self.run_due_work(key, now);
        }
        self.replies.drop_expired(now);
    }

    /// When to call [`Wallet::handle_timeout`] next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.timers.first().map(|&(due, _)| due)
    }

    /// The next lease request to send. Its lease's lifetime starts at `now`, so send it immediately or report it lost.
    pub fn poll_request(&mut self, now: BootTime) -> Option<Outgoing<L>> {
        while let Some(key) = self.send_queue.pop_front() {
            let Some(entry) = self.keys.get_mut(&key) else { continue };
            entry.is_in_send_queue = false;
            let limit = entry.limit.clone();
            let retry = entry.retry_request(&mut self.shared, now);
            let outgoing = retry
                .map(|(id, ask)| Outgoing { id, ask, limit: limit.clone(), again: true })
                .or_else(|| {
                    let id = RequestId { session: self.session, seq: self.next_seq };
                    let ask = entry.start_request(key, id, &mut self.shared, now)?;
                    self.next_seq += 1;
                    self.in_flight_keys.insert(id.seq, key);
                    Some(Outgoing { id, ask, limit, again: false })
                });
            self.run_due_work(key, now);
            if outgoing.is_some() {
                return outgoing;
            }
        }
        None
    }

    /// The next event for the caller to act on.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.shared.events.pop_front()
    }

    /// The session, and the lowest sequence number that may still be retried. Owners may drop cached replies below it.
    #[must_use]
    pub fn settled(&self) -> (u128, u64) {
        (self.session, self.in_flight_keys.first_key_value().map_or(self.next_seq, |(&seq, _)| seq))
    }

    /// The cells of all keys held, for others to spend from without this wallet's lock.
    #[must_use]
    pub const fn cells(&self) -> &Arc<Cells> {
        self.cell_allocator.cells()
    }

    /// The limit that a key's last check has named, unless that is outdated.
    #[must_use]
    pub fn limit(&self, key: Key) -> Option<&L> {
        self.keys.get(&key).filter(|entry| !entry.is_limit_outdated).map(|entry| &entry.limit)
    }

    /// A key's cell, if the key is held.
    #[must_use]
    pub fn cell(&self, key: Key) -> Option<KeyCell<'_>> {
        self.keys.get(&key).map(|entry| entry.leases.cell())
    }

    /// The key's spendable tokens, over all its leases.
    #[must_use]
    pub fn held(&self, key: Key, now: BootTime) -> u64 {
        self.keys.get(&key).map_or(0, |entry| entry.leases.held(now))
    }

    /// The accounting of each lease on a key, including spends from its cell. For tests.
    pub fn balances(&self, key: Key) -> impl Iterator<Item = LeaseBalance> {
        self.keys.get(&key).into_iter().flat_map(|entry| entry.leases.balances())
    }

    /// The lease that a live sub-lease was taken from.
    #[must_use]
    pub fn parent(&self, key: Key, sub_lease: LeaseId) -> Option<LeaseId> {
        self.keys.get(&key).and_then(|entry| entry.children.parent(sub_lease))
    }

    /// The holder of each sub-lease, with duplicates. Scans all keys.
    pub fn children(&self) -> impl Iterator<Item = EdgeId> {
        self.keys.values().flat_map(|entry| entry.children.holders())
    }

    /// The number of keys in the wallet.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Cumulative statistics.
    #[must_use]
    pub const fn totals(&self) -> Totals {
        self.shared.totals
    }

    /// Creates the key's entry, or updates its limit. Returns `false` if the wallet is full.
    fn ensure_entry(&mut self, key: Key, limit: &L, now: BootTime) -> bool {
        let refill_speed = (self.refill_speed)(limit);
        let refills_slowly = refill_speed == RefillSpeed::Slow;
        let lag = self.limit_of.map_or(Lag::HARMLESS, |limit_of| Lag::of(limit_of(limit)));
        if let Some(entry) = self.keys.get_mut(&key) {
            entry.limit = limit.clone();
            entry.is_limit_outdated = false;
            entry.refills_slowly = refills_slowly;
            entry.lag = lag;
            return true;
        }
        if self.keys.len() >= self.shared.settings.keys_max {
            return false;
        }
        let Some(held) = self.cell_allocator.allocate(key) else { return false };
        let mut entry = Entry::new(limit.clone(), held, now);
        entry.refills_slowly = refills_slowly;
        entry.lag = lag;
        if refill_speed == RefillSpeed::Medium {
            // For a while, size the new key's leases by what its counter has left.
            entry.expect_scarcity(now);
        }
        self.keys.insert(key, entry);
        true
    }

    fn in_flight_key(&self, id: RequestId) -> Option<Key> {
        self.in_flight_keys.get(&id.seq).filter(|_| id.session == self.session).copied()
    }

    /// Runs the key's due work, then updates its timer and the send queue.
    fn run_due_work(&mut self, key: Key, now: BootTime) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        let was = entry.in_flight.as_ref().map(|in_flight| in_flight.id.seq);
        let NextStep { ask, due, remove } = entry.run_due_work(&mut self.shared, now);
        // This comes first, because one run can both abandon the request and remove the key.
        if entry.in_flight.is_none()
            && let Some(seq) = was
        {
            self.in_flight_keys.remove(&seq);
        }
        if ask && !entry.is_in_send_queue {
            entry.is_in_send_queue = true;
            self.send_queue.push_back(key);
        }
        if let Some(timer) = entry.timer.take() {
            self.timers.remove(&(timer, key));
        }
        if remove {
            self.cell_allocator.release(entry.leases.cell_handle());
            self.keys.remove(&key);
            return;
        }
        entry.timer = due;
        if let Some(due) = due {
            self.timers.insert((due, key));
        }
    }
}
