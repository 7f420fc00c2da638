//! Reconciles calls under one request id that reach several regions.
//!
//! Invariant: a region undoes only its own call, and at most once. What a peer had not seen when it sent an event is
//! still in the link's `send_window`.

use std::sync::Arc;

use leasehold_limit::Operation;
use leasehold_model::{Key, RequestId, Stamp, TenantId};

use super::dated_credit::{Usage, take_newest, total_units};
use super::event::{Change, Effect, Event};
use super::export::may_retry_in_other_region;
use super::{Replication, hold_key};
use crate::command::ONLY_COPIES_OF_ONE_REGION;
use crate::request_ids::refund_ids;
use crate::{Acquire, CachedReply, LimitSpec, Refund, RefundItem, Reply, Shard};

impl Shard {
    /// Undoes a request that a peer has applied too, before either knew of the other. The higher index undoes what both did.
    pub(super) fn undo_duplicate(
        &mut self,
        from: usize,
        theirs: &CachedReply,
        effects: &[Effect],
        at: Stamp,
    ) {
        let Some(own) = self.cached_reply(theirs.id).filter(|own| own.fingerprint == theirs.fingerprint)
        else {
            return;
        };
        let (Reply::Acquired(own), Reply::Acquired(other)) = (&own.reply, &theirs.reply) else { return };
        let (charged_at, has_same_verdict) = (own.at, own.admitted == other.admitted);
        let own_refunds = effects
            .iter()
            .any(Effect::is_refund)
            .then(|| self.unacknowledged_effects(from, theirs.id))
            .flatten();
        self.undo_waiting_refunds(from, (theirs, effects), own_refunds.as_deref(), charged_at, at);
        if from > self.replication.own_region() {
            let is_hold =
                |effect: &&Effect| effect.units > 0 && effect.spec.limit.operation() == Operation::Hold;
            for hold in effects.iter().filter(is_hold).filter(|_| has_same_verdict) {
                self.mark_undone(duplicate_hold_id(hold.key, from), theirs.tenant, at);
            }
            return;
        }
        // A rollback leaves the unconditional effects, so each kind can have its twin in another region.
        for (is_unconditional, marked_id) in [(false, Refund::rollback_id(theirs.id)), (true, theirs.id)] {
            let twins = effects.iter().enumerate().filter(|(_, effect)| {
                effect.units > 0 && effect.spec.limit.operation().is_unconditional() == is_unconditional
            });
            let is_applied_twice = has_same_verdict
                || twins.clone().all(|(_, effect)| effect.spec.limit.operation().is_report_or_refund());
            if twins.clone().count() == 0
                || !is_applied_twice
                || !self.mark_undone(marked_id, theirs.tenant, at)
            {
                continue;
            }
            for (index, effect @ Effect { key, spec, units, .. }) in twins {
                if effect.is_refund() {
                    // Only what both regions credited was credited twice.
                    let own = own_refunds.as_ref().and_then(|own| own.get(index)).unwrap_or(effect);
                    let twice = take_newest(&mut own.credited.clone(), own.units.min(*units), at);
                    self.undo_credit(*key, spec, &twice, at);
                } else {
                    self.undo_charge(&RefundItem { key: *key, cost: *units, charged_at }, spec, at);
                }
            }
        }
    }

    /// The units of a hold that peers are about to roll back as duplicates. They must not let it be settled a second time.
    pub(super) fn duplicate_holds(&self, hold: Key, at: Stamp) -> u64 {
        let marker = |peer| undone_marker_id(duplicate_hold_id(hold, peer));
        let is_marked =
            |&peer: &usize| self.replies.unexpired(marker(peer), at, self.bounds.retry_window).is_some();
        self.replication.peers().filter(is_marked).count() as u64
    }

    /// Call it when a rollback of `key` arrives from `peer`.
    pub(super) fn forget_duplicate_hold(&mut self, key: Key, peer: usize) {
        let RequestId { session, seq } = undone_marker_id(duplicate_hold_id(key, peer));
        self.replies.settle(session, seq + 1);
    }

    /// Rolls back this region's charge for a call that a peer has charged too.
    fn undo_charge(&mut self, item: &RefundItem, spec: &LimitSpec, at: Stamp) {
        if self.is_cleared_by_reset(item.key, item.charged_at) {
            return;
        }
        if self.table.get(item.key).is_some() {
            self.roll_back_charge(item, at);
        } else {
            // A credit that overtook its own charge may have emptied this copy, while the others still count both.
            let spec = Arc::new(LimitSpec { limit: spec.limit.stored(), ..*spec });
            self.defer_rollback(item, &spec, at);
            self.export(
                item.key,
                &spec,
                at,
                Change::Rollback { units: item.cost, charged_at: item.charged_at },
            );
        }
    }

    /// Takes the charges that are being rolled back out of the queued replies to `id`. A peer that has yet to get the reply
    /// then keeps its own attempt.
    pub(crate) fn withdraw_queued_charges(&mut self, id: RequestId) {
        let Some(replied_at) = self.cached_reply(id).map(|reply| reply.at) else { return };
        let Replication { links, staged_events, .. } = &mut self.replication;
        // The search ends at the reply, or at the first event that was queued before it.
        let ends_search =
            |event: &&mut Event| event.reply_id() == Some(id) || event.was_queued_before(replied_at);
        let queued = links.iter_mut().filter_map(|link| link.send_window.iter_mut().rfind(ends_search));
        let found = queued.chain(staged_events.iter_mut().rfind(ends_search));
        for event in found.filter(|event| event.reply_id() == Some(id)) {
            let Change::Reply { effects, .. } = &mut event.change else { continue };
            for effect in
                effects.iter_mut().filter(|effect| !effect.spec.limit.operation().is_unconditional())
            {
                effect.units = 0;
            }
        }
    }

    /// What this region's request `id` did. `None` if the stream to `peer` lacks its reply.
    fn unacknowledged_effects(&self, peer: usize, id: RequestId) -> Option<Vec<Effect>> {
        let own = self.replication.links[peer].send_window.iter().rfind(|own| own.reply_id() == Some(id))?;
        Some(own.effects().to_vec())
    }

    /// Of two regions that made the same refund, the one that found less usage stops waiting for the rest, and undoes what it
    /// has credited of that. At a tie it is the earlier one, whose wait ends first.
    fn undo_waiting_refunds(
        &mut self,
        from: usize,
        (reply, theirs): (&CachedReply, &[Effect]),
        own: Option<&[Effect]>,
        refunded_at: Stamp,
        at: Stamp,
    ) {
        let own_region = self.replication.own_region();
        for (index, (own, theirs)) in own.unwrap_or(theirs).iter().zip(theirs).enumerate() {
            if (own.units, refunded_at, from) < (theirs.units, reply.at, own_region) {
                self.undo_waiting_part(from, reply, (index, own), refunded_at, at);
            }
        }
    }

    /// Ends the wait of effect `index` of this region's refund, and undoes what it has credited while it waited.
    fn undo_waiting_part(
        &mut self,
        peer: usize,
        &CachedReply { id, tenant, .. }: &CachedReply,
        (index, Effect { key, spec, uncredited_units, .. }): (usize, &Effect),
        refunded_at: Stamp,
        at: Stamp,
    ) {
        if *uncredited_units > 0 && self.mark_undone(waiting_part_id(id, index), tenant, at) {
            let left = self.cancel_pending_credit(*key, refunded_at).unwrap_or(0);
            let mut credited = self.credited_after_waiting(peer, id, *key);
            let units = total_units(&credited).min(uncredited_units.saturating_sub(left));
            self.undo_credit(*key, spec, &take_newest(&mut credited, units, at), at);
        }
    }

    /// The pending credits of a counter that were exported to `peer` since the reply to `id`.
    fn credited_after_waiting(&self, peer: usize, id: RequestId, key: Key) -> Vec<Usage> {
        let link = &self.replication.links[peer];
        let since = link.send_window.iter().skip_while(|own| own.reply_id() != Some(id));
        // They have the limit of the charge that they offset, unlike a refund that credits at once.
        let has_waited = |own: &&Event| {
            matches!(own.change, Change::Credit { reserved_at: None, .. })
                && own.spec.limit.operation() != Operation::Refund
        };
        since
            .chain(link.merged_backlog.get(key).into_iter().flatten())
            .chain(&self.replication.staged_events)
            .filter(|own| own.key == key)
            .filter(has_waited)
            .filter_map(Event::credited_usage)
            .collect()
    }

    /// Undoes a settlement in the same way as a request, if `credit` removes a hold that this region has removed too.
    pub(super) fn undo_duplicate_settlement(&mut self, from: usize, credit: &Event, at: Stamp) -> Option<()> {
        let may_be_hold = credit.may_remove_hold() && from < self.replication.own_region();
        let unseen = may_be_hold.then(|| self.replication.links[from].send_window.iter())?;
        let own = unseen.skip_while(|own| own.key != credit.key).find(|own| {
            matches!(own.spec.limit.operation(), Operation::Settle { hold, .. } if hold_key(own.key, hold) == credit.key)
        });
        let credited = own?.credited_usage();
        let Event { key, spec, change, at: settled_at, .. } = own?.clone();
        let id = RequestId { session: credit.key.high.into(), seq: settled_at.0 };
        self.mark_undone(id, spec.tenant, at).then_some(())?;
        if let Change::Charge { charge } = change {
            self.undo_charge(&RefundItem { key, cost: charge.units, charged_at: settled_at }, &spec, at);
        } else if let Some(usage) = credited {
            self.undo_credit(key, &spec, &[usage], at);
        }
        Some(())
    }

    /// Undoes the refund under the id of a check that a peer turns out to have refused.
    pub(super) fn undo_refund_if_refused(&mut self, from: usize, check: RequestId, at: Stamp) -> Option<()> {
        let id = refund_ids(check).into_iter().find(|&id| self.cached_reply(id).is_some())?;
        let mut unseen = self
            .is_refused_and_unreported(check, at)
            .then(|| self.replication.links[from].send_window.iter())?;
        let own = unseen.find(|own| own.reply_id() == Some(id))?.clone();
        let Change::Reply { reply, effects } = own.change else { return None };
        // A duplicate in another region may have undone either part already.
        for effect in effects.iter().enumerate() {
            self.undo_waiting_part(from, &reply, effect, own.at, at);
        }
        self.mark_undone(id, reply.tenant, at).then_some(())?;
        for Effect { key, spec, credited, .. } in effects {
            self.undo_credit(key, &spec, &credited, at);
        }
        Some(())
    }

    /// Returns false if the call was undone before.
    fn mark_undone(&mut self, id: RequestId, tenant: TenantId, at: Stamp) -> bool {
        let id = undone_marker_id(id);
        let is_new = self.cached_reply(id).is_none();
        if is_new {
            self.replies.remember(CachedReply { id, at, fingerprint: 0, tenant, reply: Reply::Reset(0) });
        }
        is_new
    }

    /// Keeps a peer's reply for retries, unless an earlier one says more. A denial says most, because this region or its sender
    /// may have rolled back other shards for it.
    pub(super) fn remember_peer_reply(&mut self, theirs: &CachedReply, at: Stamp) {
        let rank = |reply: &Reply| {
            let Reply::Acquired(part) = reply else { return None };
            (!part.is_denied_elsewhere()).then_some(!part.admitted)
        };
        let id = peer_reply_id(theirs.id);
        let known = self.replies.cached_reply(id, theirs.fingerprint, at, self.bounds.retry_window);
        if known.as_ref().and_then(rank) <= rank(&theirs.reply) {
            self.replies.remember(CachedReply { id, at, ..theirs.clone() });
        }
    }

    /// The reply that a peer gave to this acquire.
    pub(crate) fn peer_reply(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        fingerprint: u64,
        at: Stamp,
    ) -> Option<Reply> {
        let id = acquire.id.filter(|_| may_retry_in_other_region(limits, acquire))?;
        let reply =
            self.replies.cached_reply(peer_reply_id(id), fingerprint, at, self.bounds.retry_window)?;
        // The reply may be to another part of this request, or to this part beside another region's regional counters.
        let last = acquire.demands.last()?;
        let may_differ = matches!(last.operation(limits), Operation::Bind | Operation::BindRefused)
            && last.key.high & ONLY_COPIES_OF_ONE_REGION == 0;
        let Reply::Acquired(theirs) = &reply else { return (!may_differ).then_some(reply) };
        (!(acquire.is_decided_anew(limits) && theirs.is_denied_elsewhere())).then_some(reply)
    }

    /// Whether the charge of the acquire `id` is another region's to roll back.
    pub(crate) fn is_charged_in_other_region(&self, id: RequestId) -> bool {
        self.cached_reply(undone_marker_id(Refund::rollback_id(id))).is_some()
            || (self.cached_reply(peer_reply_id(id)).is_some() && self.cached_reply(id).is_none())
    }
}

/// The id under which a peer's duplicate of a hold is noted. It has a session of its own.
const fn duplicate_hold_id(hold: Key, peer: usize) -> RequestId {
    let session = ((peer as u128) << u64::BITS) | hold.high as u128;
    RequestId { session: session ^ u128::from_be_bytes(*b"hold-of-the-peer"), seq: 0 }
}

/// The id under which a peer's reply is kept.
pub(crate) const fn peer_reply_id(id: RequestId) -> RequestId {
    RequestId { session: id.session ^ u128::from_be_bytes(*b"reply-of-a-peer."), ..id }
}

/// The id under which the part of a refund's effect `index` that waited for its charge is undone.
const fn waiting_part_id(id: RequestId, index: usize) -> RequestId {
    RequestId { session: id.session ^ u128::from_be_bytes(*b"rest-of-a-refund") ^ index as u128, ..id }
}

/// The id that marks a request as undone in favour of a peer's copy.
const fn undone_marker_id(id: RequestId) -> RequestId {
    RequestId { session: id.session ^ u128::from_be_bytes(*b"duplicate-undone"), ..id }
}
