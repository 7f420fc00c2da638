//! Corrects and ends lockouts across regions. A lockout's *origin* is the region whose refusal started it.
//!
//! A peer sends a correction only if it already has the lockout, so it sends none for a credit that crosses it. The origin
//! therefore counts the peers' charges and credits themselves. Only it knows which of them its refusal had not seen.
//!
//! Invariant: a region counts either a peer's credit or the correction for it, never both.

use leasehold_model::{Key, Stamp};

use super::event::{Change, Event};
use super::streams::BEHIND_MAX;
use crate::Shard;
use crate::lockout::{lockable_keys, lockout_key};

impl Shard {
    /// Applies a peer's charge or credit to the shortfall of the lockouts that started here. Every charge counts,
    /// so that its credit returns no tokens that the refusal had not seen.
    pub(super) fn correct_own_lockouts(
        &mut self,
        Event { key, spec, change, at: date, .. }: &Event,
        at: Stamp,
    ) {
        // The event's limit cannot tell: that of a rollback or an expired lease lacks `block_for`.
        if !self.limits.may_have_lockouts() {
            return;
        }
        let (before, after, charged_at, applies_from) = match *change {
            Change::Charge { charge } => (0, charge.units, *date, Stamp::ZERO),
            Change::Rollback { units, charged_at }
            | Change::Credit { units, reserved_at: Some(charged_at), .. } => {
                (units, 0, charged_at, Stamp::ZERO)
            }
            // A refund ends no lockout, but would have prevented one that began after it.
            Change::Credit { units, reserved_at: None, made_after } => {
                (units, 0, *date, date.after(made_after))
            }
            Change::Reset { .. }
            | Change::ResetCorrection { .. }
            | Change::ResetTotal { .. }
            | Change::Lockout { .. }
            | Change::LockoutCorrection { .. }
            | Change::LockoutEnd
            | Change::Claim { .. }
            | Change::Reply { .. }
            | Change::Revoke { .. } => return,
        };
        if before > 0 && self.was_reset_since(*key, charged_at) {
            return;
        }
        for key in lockable_keys(*key) {
            if let Some(began) = self.lockout_start(key)
                && self.is_own_lockout(key)
                && (applies_from..spec.limit.charge_expiry(before.max(after), charged_at)).contains(&began)
            {
                let weighted = |units| spec.limit.weighted(units, charged_at, began);
                self.correct_lockout(key, (weighted(before), weighted(after)), at);
            }
        }
    }

    /// Ends a lockout here, whatever its origin. A peer may get this region's own lockout after the event that ends it here,
    /// so that one's end is sent behind it.
    pub(crate) fn end_lockout(&mut self, key: Key, at: Stamp) {
        self.export_if_locked(key, at, Change::LockoutEnd);
        self.unlock(key);
    }

    pub(crate) fn is_own_lockout(&self, key: Key) -> bool {
        self.lockout_origin(key) == Some(self.replication.own_region())
    }

    /// Whether the lockout began after a peer's `unlock`, and so rests on newer usage. Where the peer's clock may only be behind,
    /// the origin also requires that the peer has not acknowledged the lockout.
    pub(super) fn has_later_lockout(&self, from: usize, unlock: &Event) -> bool {
        let was_seen = self.is_own_lockout(unlock.key) && !self.has_unacknowledged_lockout(from, unlock);
        self.lockout_start(unlock.key) > Some(if was_seen { unlock.at.after(BEHIND_MAX) } else { unlock.at })
    }

    /// A lockout keeps the region of the copy that refused.
    pub(super) fn lockout_origin(&self, key: Key) -> Option<usize> {
        let lockout = self.table.get(lockout_key(key))?;
        Some(self.limits.get(lockout.limit).spec.limit.region_copy()?.region().into())
    }
}
