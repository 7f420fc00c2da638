//! Resets of replicated counters, and their races with what other regions did before they heard of them.
//!
//! Invariant: a reset removes the usage that its region knew of, once, and leaves concurrent charges.

use std::sync::Arc;

use leasehold_model::{Key, Stamp};

use super::codec::codec;
use super::credit::PendingCredit;
use super::event::{Change, Event};
use crate::Shard;
use crate::lockout::lockout_key;

/// The units that all resets of a counter have removed. Concurrent resets remove the same ones, so totals merge by maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ResetTotal {
    pub(super) units: u128,
    /// When those units would have stopped counting anyway.
    pub(super) until: Stamp,
    /// The latest reset. Reservations from before it have nothing left to credit.
    pub(super) at: Stamp,
}

codec!(ResetTotal { units, until, at });

/// What this region did to a counter that a peer's reset had not seen.
#[derive(Debug, Default)]
struct Unseen {
    /// Credits of earlier usage, which that reset removes a second time.
    credited: u64,
    /// Charges that a reset here has removed, and that the peer's total therefore lacks.
    cleared: u64,
    has_reset: bool,
    has_lockout: bool,
}

impl Shard {
    /// Call it before the counter is reset.
    pub(crate) fn export_reset(&mut self, key: Key, at: Stamp) {
        if !self.replication.has_feature_level_10() {
            return;
        }
        self.expire_leases_of(key, at);
        if let Some(spec) = self.spec_of(key) {
            let units = self.refundable_usage(key, &spec, at);
            let cleared = ResetTotal {
                units: self.cleared(key, at).saturating_add(units.into()),
                until: spec.limit.charge_expiry(units, at),
                at,
            };
            self.note_reset(key, cleared, at);
            // Holders have spent an unknown part of their leases, and report it when they are recalled.
            self.defer_credit(key, PendingCredit::local(self.ledger.outstanding(key, at).units(), at), 0, at);
            self.record_in_guard(
                self.replication.own_region(),
                &Event { key, spec: Arc::clone(&spec), version: 0, at, change: Change::Credit { units } },
            );
            let received = self.replication.links.iter().map(|link| link.received).collect();
            self.export(
                key,
                &spec,
                at,
                Change::Reset { cleared, received, is_first: cleared.units == u128::from(units) },
            );
        }
        self.export_unlock(key, at);
    }

    fn export_unlock(&mut self, key: Key, at: Stamp) {
        if let Some(spec) = self.spec_if_replicated(lockout_key(key)) {
            self.export(key, &spec, at, Change::Lockout { is_locked: false });
        }
    }

    /// Merges a peer's reset with those known here, and returns the units to credit.
    pub(super) fn import_reset(&mut self, from: usize, event: &Event, at: Stamp) -> u64 {
        let &Event { key, ref spec, change: Change::Reset { mut cleared, ref received, is_first }, .. } =
            event
        else {
            return 0;
        };
        let unseen = self.unseen(
            event,
            from,
            received.get(self.replication.own_region()).copied().unwrap_or(u64::MAX),
        );
        // A total of several resets may have this region's charges from a third.
        let added = if is_first { unseen.cleared } else { 0 };
        cleared.units = cleared.units.saturating_add(added.into());
        let units = self.note_reset(key, cleared, event.at);
        self.undo_credit(key, spec, units.min(unseen.credited), at);
        if units > 0 && added > 0 {
            let (cleared, mut received) = (self.replication.resets[&key], received.clone());
            if let Some(position) = received.get_mut(from) {
                *position = self.replication.links[from].received;
            }
            self.export(key, spec, cleared.at, Change::Reset { cleared, received, is_first: false });
        }
        // The usage that started it is gone.
        if units > 0 && unseen.has_lockout && !unseen.has_reset {
            self.export_unlock(key, at);
            self.unlock(key);
        }
        units
    }

    /// Sums up this region's stream to `peer`, from `position` on.
    fn unseen(&self, &Event { key, at, .. }: &Event, peer: usize, position: u64) -> Unseen {
        let link = &self.replication.links[peer];
        let seen = usize::try_from(position.saturating_sub(link.acknowledged)).unwrap_or(usize::MAX);
        let events = link
            .send_window
            .iter()
            .skip(seen)
            .chain(link.merged_backlog.get(&key).into_iter().flatten())
            .chain(&self.replication.staged);
        let (mut unseen, mut charged) = (Unseen::default(), 0_u64);
        for event in events.filter(|event| event.key == key && !event.has_expired(at)) {
            match event.change {
                Change::Charge { charge } if charge.undoes_credit() => {
                    unseen.credited = unseen.credited.saturating_sub(charge.units)
                }
                Change::Charge { charge } => charged = charged.saturating_add(charge.units),
                Change::Credit { units } | Change::Rollback { units, .. } => {
                    unseen.credited = unseen.credited.saturating_add(units.saturating_sub(charged));
                    charged = charged.saturating_sub(units);
                }
                Change::Reset { cleared, is_first: true, .. } => {
                    // A bucket may have refilled some of those charges.
                    let sum = unseen.cleared.saturating_add(std::mem::take(&mut charged));
                    (unseen.cleared, unseen.has_reset) =
                        (sum.min(cleared.units.try_into().unwrap_or(u64::MAX)), true);
                }
                Change::Lockout { is_locked } => unseen.has_lockout = is_locked,
                Change::Reset { .. } => unseen.has_reset = true,
                Change::Claim { .. } | Change::Reply { .. } | Change::Revoke { .. } => {}
            }
        }
        unseen
    }

    /// What the resets of a counter had cleared at `at`.
    fn cleared(&self, key: Key, at: Stamp) -> u128 {
        self.replication
            .resets
            .get(&key)
            .filter(|cleared| at < cleared.until)
            .map_or(0, |cleared| cleared.units)
    }

    /// Notes a reset at `at`, and returns the units that it clears beyond those known here.
    fn note_reset(&mut self, key: Key, mut cleared: ResetTotal, at: Stamp) -> u64 {
        let known = self.cleared(key, at);
        cleared.units = cleared.units.max(known);
        let old = self.replication.resets.get(&key).copied().unwrap_or(ResetTotal { at, ..cleared });
        (cleared.until, cleared.at) = (old.until.max(cleared.until), old.at.max(at));
        self.replication.resets.insert(key, cleared);
        u64::try_from(cleared.units - known).unwrap_or(u64::MAX)
    }
}
