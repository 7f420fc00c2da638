//! Applies the usage events of the shard's peers in other regions.
//!
//! Invariant: each event is applied once and in its sender's order, even if that makes debt or exceeds the key bounds. Its
//! sender enforced both.
//!
//! A *link* is the state of the streams with one peer. A region's *version* counts its log entries that had events. A *guard*
//! is this region's record of a strict counter's claims and unacknowledged events.

use std::slice;
use std::sync::Arc;

use leasehold_limit::{Algorithm, Limit, Operation, Outstanding, State, TokenRequest};
use leasehold_model::{Key, Nanos, Stamp};

use super::dated_credit::Usage;
use super::event::{Change, Charge, Event};
use super::lowest_usage::rounded_refill;
use super::{Exchange, Frame, Replication, peer_reply_id};
use crate::evaluate::TouchedCounter;
use crate::refusal_id;
use crate::{LimitSpec, RefundItem, Shard};

/// A charge that is older than this was delayed by a fault.
const DELAYED: Nanos = Nanos::from_secs(2);
/// The longest that a healthy region holds a charge back, to send it with others.
const BATCHING_DELAY_MAX: Nanos = Nanos::from_millis(250);

/// Peers' replies are kept while a tenant uses less than one in this many of its reply slots.
const REPLIES_DIVISOR: u32 = 2;

impl Shard {
    /// Restarts replication if the entry changes the regions, or the keys that this shard replicates.
    pub(crate) fn set_topology(&mut self, exchange: &Exchange) {
        if let Some(topology) = exchange.topology.filter(|&topology| self.replication.accepts(topology)) {
            self.replication = self.replication.restarted(topology);
        }
    }

    pub(crate) fn apply_exchange(&mut self, exchange: &Exchange, at: Stamp) {
        let at = self.time.advance(at);
        for frame in &exchange.frames {
            self.apply_frame(frame, at);
        }
        if !exchange.frames.is_empty() {
            self.replication.guards_to_update.extend(&self.replication.waiting_guards);
        }
        for (&key, request) in &exchange.claim_requests {
            self.note_claim_request(key, request, at);
        }
    }

    fn apply_frame(&mut self, frame: &Frame, at: Stamp) {
        if !self.replication.is_from_peer(frame) {
            return;
        }
        let Some(repeated) =
            self.replication.links[frame.from_region].received_count.checked_sub(frame.first_position)
        else {
            return;
        };
        for event in frame.events.iter().skip(usize::try_from(repeated).unwrap_or(usize::MAX)) {
            self.replication.links[frame.from_region].received_count += 1;
            self.correct_own_lockouts(event, at);
            if self.undo_peer_conversion(event, at) {
                self.record_in_guard(frame.from_region, event);
            } else if event.has_expired(at) {
                // The settlement that removed an expired hold may still count.
                self.undo_duplicate_settlement(frame.from_region, event, at);
                self.adopt_newer_limit(event, at);
            } else {
                self.apply_event(frame.from_region, event, at);
            }
            let regions = (frame.from_region, self.replication.own_region());
            if let Some(guard) = self.replication.guards.get_mut(&event.key)
                && guard.follow_member(regions, event.version, at)
            {
                self.replication.guards_to_update.insert(event.key);
            }
        }
        let (own, links) = (self.replication.own_region(), &mut self.replication.links);
        // Only now, because a reset is compared with the events that its sender had not seen.
        links[frame.from_region].acknowledge(frame.received_count);
        for (known, &version) in
            links[frame.from_region].applied_versions.iter_mut().zip(frame.applied_versions.iter().flatten())
        {
            *known = version.max(*known);
        }
        links[own].applied_versions[frame.from_region] =
            links[frame.from_region].applied_versions[frame.from_region];
    }

    /// Returns whether `event` rolls back a charge that converted its counter, which is then restored.
    fn undo_peer_conversion(&mut self, event: &Event, at: Stamp) -> bool {
        let Change::Rollback { units: cost, charged_at } = event.change else { return false };
        let is_settlement = event.spec.limit.operation().hold().is_some();
        !is_settlement && self.undo_conversion(RefundItem { key: event.key, cost, charged_at }, at).is_some()
    }

    /// Carries a counter over as the sender did. Later rules would otherwise find usage here that the sender's have dropped.
    fn adopt_newer_limit(&mut self, event @ Event { key, spec, change, .. }: &Event, at: Stamp) {
        let stored = self.table.get(*key).map(|counter| self.limits.get(counter.limit).spec.version);
        if stored.is_none_or(|version| spec.version <= version) {
            return;
        }
        let adopt = |shard: &mut Self| shard.change_counter(*key, spec, at, |_, _, _| ());
        if let Change::Charge { charge } = change {
            self.store_reversibly(
                RefundItem { key: *key, cost: charge.units, charged_at: event.at },
                spec,
                at,
                adopt,
            );
        } else if matches!(change, Change::Credit { .. } | Change::Rollback { .. }) {
            adopt(self);
        }
    }

    pub(super) fn apply_event(&mut self, from: usize, event: &Event, at: Stamp) {
        let kept = self.higher_burst_to_keep(event, at);
        let (key, spec) = (event.key, kept.as_ref().unwrap_or(&event.spec));
        self.record_in_guard(from, event);
        match &event.change {
            &Change::Charge { charge } => {
                let item = RefundItem { key, cost: charge.units, charged_at: event.at };
                let excess = self.store_reversibly(item, spec, at, |shard| {
                    shard.change_counter(key, spec, at, |limit, state, out| {
                        let charge = without_repaid_debt(limit, charge, event.at, at);
                        record_peer_charge(limit, state, out, (charge, event.at), at)
                    })
                });
                self.overshoot =
                    self.overshoot.saturating_add(if spec.limit.is_strict() { 0 } else { excess });
                // A refund may have arrived before this charge, whose tokens were spent at `since` or later.
                let usage = Usage { at: event.at, units: charge.units };
                self.apply_pending_credits(key, spec, usage, charge.since, at);
                self.observe_import(key, spec, usage, at);
            }
            &Change::Credit { units, reserved_at, made_after } => {
                self.undo_duplicate_settlement(from, event, at);
                self.import_credit(key, spec, &[Usage { at: event.at, units }], made_after, at);
                self.observe_credit(key, spec, units, reserved_at, at);
            }
            // A shaper takes no credit, and only a shadow rule has concurrent charges.
            Change::Reset { .. } if matches!(spec.limit.algorithm(), Algorithm::Shaper { .. }) => {
                self.change_counter(key, spec, at, |limit, state, out| {
                    *state = limit.fresh_with_leases(at, out)
                });
            }
            Change::Reset { .. } => self.import_reset(from, event, at),
            // After concurrent resets, a peer reports usage of its own that only the other resets removed.
            &Change::ResetCorrection { id, units, .. } => self.add_correction(from, event, (id, units), at),
            // The sender of the latest reset has added up those reports: all resets together removed `total`.
            &Change::ResetTotal { total } => self.raise_reset_total(from, event, total, at),
            &Change::Rollback { units, charged_at } => {
                self.forget_duplicate_hold(key, from);
                self.defer_rollback(&RefundItem { key, cost: units, charged_at }, spec, at);
                self.change_counter(key, spec, at, |limit, state, out| {
                    // A bucket credits less the longer it held the charge. A strict one assumes the longest that it can have been.
                    let keeps_senders_interval = limit.refill_in(Nanos::ZERO).is_some() && !limit.is_strict();
                    let charged_at = if keeps_senders_interval {
                        at.before(event.at.since(charged_at))
                    } else {
                        charged_at
                    };
                    limit.roll_back(state, at, units, charged_at, out);
                })
            }
            Change::Lockout { shortfall: 0 } if self.has_later_lockout(from, event) => {}
            Change::LockoutEnd if self.lockout_origin(key) != Some(from) => {}
            Change::Lockout { shortfall: 0 } | Change::LockoutEnd => self.end_lockout(key, at),
            &Change::Lockout { shortfall } => {
                // Of concurrent lockouts, every region keeps the last.
                let started = event.at.min(at);
                if self.locked_for(key, Nanos::MAX, started) < spec.limit.block_for() {
                    self.lock_out(key, spec, shortfall, started);
                }
            }
            // The origin has counted the charge or credit itself.
            Change::LockoutCorrection { .. } if self.is_own_lockout(key) => {}
            Change::LockoutCorrection { .. } if self.lockout_start(key) > Some(event.at) => {}
            &Change::LockoutCorrection { before, after } => {
                self.correct_lockout(key, (before, after), at);
            }
            Change::Claim { .. } => {}
            // A peer's reply is cached for retries that come here. `effects` are its charges and refunds.
            Change::Reply { reply, effects } if at.since(event.at) < self.bounds.retry_window => {
                self.undo_duplicate(from, reply, effects, at);
                if self.replies.slots_used_by(reply.tenant)
                    < self.bounds.replies_per_tenant_max / REPLIES_DIVISOR
                {
                    self.remember_peer_reply(reply, at);
                    for check in [reply.id, refusal_id(reply.id)] {
                        self.undo_refund_if_refused(from, check, at);
                    }
                }
            }
            Change::Reply { .. } => {}
            // The peer has rolled that request back, so its cached reply no longer holds.
            &Change::Revoke { id, charged_at } => {
                self.replies.revoke(peer_reply_id(id), charged_at);
                self.undo_refund_if_refused(from, id, at);
            }
        }
        self.replies.expire(at, self.bounds.retry_window, 2);
        self.sweep_after_charge(at);
    }

    /// The stored limit of a bucket, if a caller has given it a higher burst than that of `event`, whose sender did not mean to
    /// lower it. The event then counts as the earlier one, and clips nothing.
    fn higher_burst_to_keep(&self, event: &Event, at: Stamp) -> Option<Arc<LimitSpec>> {
        let (counter, sent) = (self.table.get(event.key)?, &event.spec.limit);
        let (stored, state) = (&self.limits.get(counter.limit).spec, counter.state.get());
        let State::Bucket(bucket) = state else { return None };
        if stored.version != event.spec.version || sent.cap() >= stored.limit.cap() {
            return None;
        }
        // A sender that had seen this usage would have clipped it, and have refilled little since.
        let is_concurrent = |charge: Charge| {
            let seen = rounded_refill(sent, charge.refilled_after).saturating_sub(charge.units);
            event.at.since(bucket.at) < DELAYED
                && sent.cap() < stored.limit.charged(state, at, 0)
                && seen.saturating_add(rounded_refill(sent, DELAYED)) < sent.cap()
        };
        let is_kept = matches!(event.change, Change::Rollback { .. })
            || matches!(event.change, Change::Charge { charge } if is_concurrent(charge));
        (is_kept && matches!(sent.fresh(), State::Bucket(_))).then(|| Arc::new(stored.clone()))
    }

    /// Changes a counter under its effective limit, and stores it.
    pub(super) fn change_counter<R>(
        &mut self,
        key: Key,
        spec: &LimitSpec,
        at: Stamp,
        change: impl FnOnce(&Limit, &mut State, Outstanding<'_>) -> R,
    ) -> R {
        let (limits, (mut touched, mut state)) = (slice::from_ref(spec), self.load_owned(key, spec, at));
        let result =
            change(self.limit_of(touched.limit_ref, limits), &mut state, self.ledger.outstanding(key, at));
        touched.state = Some(state);
        self.store_touched(limits, touched, at);
        result
    }

    /// A clone of a counter's state, and its effective limit.
    pub(super) fn read_counter<'a>(&'a self, key: Key, spec: &'a LimitSpec, at: Stamp) -> (&'a Limit, State) {
        let (touched, state) = self.load_owned(key, spec, at);
        (self.limit_of(touched.limit_ref, slice::from_ref(spec)), state)
    }

    fn load_owned(&self, key: Key, spec: &LimitSpec, at: Stamp) -> (TouchedCounter, State) {
        let mut touched = self.load(key, 0, spec, at);
        let stored = || self.table.get(key).expect("a counter without a copy is stored").state.into_owned();
        let state = touched.state.take().unwrap_or_else(stored);
        (touched, state)
    }
}

impl Replication {
    pub(super) fn is_from_peer(&self, frame: &Frame) -> bool {
        self.topology.is_some_and(|topology| topology.epoch == frame.epoch)
            && self.peers().any(|peer| peer == frame.from_region)
    }
}

/// Whether several regions admit from this bucket without leaving room for each other.
fn is_eventual_bucket(limit: &Limit) -> bool {
    limit.is_multi_writer() && !limit.is_strict() && limit.refill_in(Nanos::ZERO).is_some()
}

/// Empties the copy of a single owner's bucket if a charge has emptied the bucket, and its `delay` refills much of another. A flood
/// has taken that refill too, and a copy that showed it would let every late check fail open.
fn mirror_empty_bucket(limit: &Limit, state: &mut State, charge: Charge, delay: Nanos, at: Stamp) {
    let (full_at, fill_time) = (at.after(charge.refilled_after), limit.refill_time(limit.cap()));
    if (Nanos(limit.refill_time(charge.units).0 / 2)..DELAYED).contains(&delay)
        && charge.refilled_after > limit.refill_time(limit.cap().saturating_sub(1))
        && limit.fresh_at(state) < full_at
        && charge.refilled_after <= fill_time
    {
        *state = limit.fresh();
        limit.charge(state, full_at.before(fill_time), limit.cap());
    }
}

/// Whether a fault has delayed this charge of a strict bucket, which counts it from its arrival.
pub(super) fn is_delayed(limit: &Limit, charge: Charge, at: Stamp) -> bool {
    limit.is_strict()
        && limit.refill_in(Nanos::ZERO).is_some()
        && !charge.undoes_credit()
        && at.since(charge.since) > DELAYED
}

/// Treats delayed reports that their sender's bucket has refilled like checks, which make no debt.
fn without_repaid_debt(limit: &Limit, charge: Charge, charged_at: Stamp, at: Stamp) -> Charge {
    if !is_delayed(limit, charge, at) {
        return charge;
    }
    let at_sender = limit.refill_in(charged_at.after(charge.refilled_after).since(at)).unwrap_or(u64::MAX);
    Charge { had_to_fit: charge.units.saturating_sub(at_sender).max(charge.had_to_fit), ..charge }
}

/// Records a peer's charge, and returns how many of the units that had to fit did not.
pub(super) fn record_peer_charge(
    limit: &Limit,
    state: &mut State,
    out: Outstanding<'_>,
    (charge, charged_at): (Charge, Stamp),
    at: Stamp,
) -> u64 {
    let left = limit.decide_with_leases(state, at, TokenRequest::PEEK, out).remaining;
    let (mut units, mut counted_from) = (charge.units, charged_at);
    if let Some(refilled) = limit.refill_in(at.since(charged_at)) {
        // A bucket does not know how much of its refill since then went to other charges, so it counts this one from now.
        if limit.is_strict() || refilled >= units {
            counted_from = at;
        }
        // After a partition that would turn hours of legal usage into debt.
        let delay = at.since(if limit.is_strict() { charge.since } else { charged_at });
        if delay > DELAYED {
            if is_eventual_bucket(limit) {
                // The sender's bucket has refilled earlier charges first, so it tells how much of this one still counts.
                let at_sender =
                    limit.refill_in(Nanos(charge.refilled_after.0.saturating_sub(delay.0))).unwrap_or(0);
                if at_sender >= units.saturating_sub(refilled) {
                    (units, counted_from) = (units.min(at_sender), at);
                }
            }
            let excess = charge.had_to_fit.min(units).saturating_sub(left);
            let forgiven = excess.min(limit.refill_in(delay).unwrap_or(0));
            if forgiven > 0 {
                // This stops at an empty bucket, to the last part of a unit.
                limit.charge_with_leases(state, at, left.saturating_add(forgiven), out.units());
                limit.record_past(state, at, units - left - forgiven, at, out.units());
                return excess - forgiven;
            }
        }
    }
    limit.record_past(state, at, units, counted_from, out.units());
    if limit.has_owner_region() && out.units() == 0 {
        mirror_empty_bucket(limit, state, charge, at.since(charged_at), at);
    }
    let excess = charge.had_to_fit.min(units).saturating_sub(left.saturating_add(out.units()));
    // An empty bucket's copy lags by the delay of its charges, which is no overshoot.
    if excess == 0 || limit.refill_in(Nanos::ZERO).is_none() {
        return excess;
    }
    let caught_up = at.after(at.since(charged_at)).after(BATCHING_DELAY_MAX);
    let usage = limit.perform(
        Operation::Inspect,
        &mut state.clone(),
        caught_up,
        TokenRequest::PEEK,
        Outstanding::NONE,
    );
    excess.min(limit.held(usage.remaining).saturating_sub(limit.cap()))
}
