//! Assigns fallback slots. A rule's reserve is divided into `edges` shares, and a holder whose slot index is
//! below that may spend one during an outage.
//!
//! Invariant: a slot is never reassigned while its previous holder may still use it. A holder uses it for
//! [`SLOT_LIFETIME`] after any answered request. The owner reserves it for twice that, and renews it only when less
//! than one lifetime remains, so most requests need no write. A holder that is moved to a lower slot may miss the
//! response, so its old slot stays reserved until it expires. [`owner_lifetime`] adds a margin for clock drift.
//!
//! A holder asks for a slot `Below` some index. `ANY` accepts every slot, and `NONE` neither requests nor renews
//! one.

use std::collections::BTreeMap;

use leasehold_model::Stamp;

use crate::{EdgeId, FallbackSlotRequest, SLOT_LIFETIME, owner_lifetime};

/// Fallback slots per shard. Further holders get no share until a slot is free.
pub const SLOTS_MAX: u16 = 1_024;

/// A fallback slot's assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRecord {
    /// The holder.
    pub edge: EdgeId,
    /// The slot's index.
    pub slot: u16,
    /// When the slot may be reassigned.
    pub until: Stamp,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Slots {
    /// Expiry times. Only a holder's lowest slot is reported and renewed.
    held: BTreeMap<(EdgeId, u16), Stamp>,
}

/// The result of a read-only lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    /// The holder's slot needs no renewal yet.
    Unchanged(u16),
    /// The holder gets no slot.
    None,
    /// A slot must be assigned, renewed or released.
    NeedsWrite,
}

impl Slots {
    pub(super) fn peek(&self, edge: EdgeId, ask: FallbackSlotRequest, at: Stamp) -> Slot {
        match (self.lowest_slot_of(edge), ask) {
            (_, FallbackSlotRequest::NONE) => Slot::None,
            (_, FallbackSlotRequest::Below(below)) if self.lower_free_slot(edge, below, at).is_some() => {
                Slot::NeedsWrite
            }
            (Some((slot, until)), FallbackSlotRequest::Below(_))
                if until.since(at) >= owner_lifetime(SLOT_LIFETIME) =>
            {
                Slot::Unchanged(slot)
            }
            (Some(_), _) => Slot::NeedsWrite,
            (None, _) => Slot::None,
        }
    }

    /// Assigns, renews or releases the holder's slot.
    pub(super) fn update(&mut self, edge: EdgeId, ask: FallbackSlotRequest, at: Stamp) -> Option<u16> {
        match self.peek(edge, ask, at) {
            Slot::Unchanged(slot) => return Some(slot),
            Slot::None => return None,
            Slot::NeedsWrite => {}
        }
        let FallbackSlotRequest::Below(below) = ask else {
            self.held.retain(|&(holder, _), _| holder != edge);
            return None;
        };
        let slot = match self.lower_free_slot(edge, below, at) {
            Some(free) => {
                self.held.retain(|_, until| *until > at);
                free
            }
            None => self.lowest_slot_of(edge)?.0,
        };
        self.held.insert((edge, slot), at.after(owner_lifetime(SLOT_LIFETIME)).after(SLOT_LIFETIME));
        Some(slot)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = SlotRecord> {
        self.held.iter().map(|(&(edge, slot), &until)| SlotRecord { edge, slot, until })
    }

    /// Returns `false` if the slot is taken or out of range.
    pub(super) fn restore(&mut self, SlotRecord { edge, slot, until }: SlotRecord) -> bool {
        let free = slot < SLOTS_MAX && self.held.keys().all(|&(_, taken)| taken != slot);
        free && self.held.insert((edge, slot), until).is_none()
    }

    /// The holder's lowest slot and its expiry.
    fn lowest_slot_of(&self, edge: EdgeId) -> Option<(u16, Stamp)> {
        self.held.range((edge, 0)..(edge, SLOTS_MAX)).next().map(|(&(_, slot), &until)| (slot, until))
    }

    /// The lowest free slot below `below`, unless the holder already has one in that range.
    fn lower_free_slot(&self, edge: EdgeId, below: u16, at: Stamp) -> Option<u16> {
        if self.lowest_slot_of(edge).is_some_and(|(slot, _)| slot < below) {
            return None;
        }
        let mut taken = [false; SLOTS_MAX as usize];
        for record in self.iter() {
            taken[usize::from(record.slot)] = record.until > at;
        }
        (0..below.min(SLOTS_MAX)).find(|&slot| !taken[usize::from(slot)])
    }
}

#[cfg(test)]
mod tests {
    use leasehold_model::Nanos;

    use super::*;

    #[test]
    fn a_slot_is_reassigned_only_after_its_holder_must_have_stopped_using_it() {
        let mut slots = Slots::default();
        for edge in 0..u128::from(SLOTS_MAX) {
            assert_eq!(
                slots.update(EdgeId(edge), FallbackSlotRequest::ANY, Stamp(5)),
                u16::try_from(edge).ok()
            );
        }
        assert_eq!(slots.update(EdgeId(9_999), FallbackSlotRequest::ANY, Stamp(5)), None);
        // The last moment at which holder 7 needs no renewal.
        let last = Stamp(5).after(SLOT_LIFETIME);
        assert_eq!(slots.peek(EdgeId(7), FallbackSlotRequest::ANY, last), Slot::Unchanged(7));
        assert_eq!(slots.peek(EdgeId(7), FallbackSlotRequest::ANY, last.after(Nanos(1))), Slot::NeedsWrite);
        let over = last.after(owner_lifetime(SLOT_LIFETIME));
        assert_eq!(slots.update(EdgeId(9_999), FallbackSlotRequest::ANY, over.before(Nanos(1))), None);
        assert_eq!(slots.update(EdgeId(9_999), FallbackSlotRequest::ANY, over), Some(0));
    }

    #[test]
    fn a_holder_keeps_its_slot_while_it_sends_requests() {
        let mut slots = Slots::default();
        slots.update(EdgeId(1), FallbackSlotRequest::ANY, Stamp(0));
        slots.update(EdgeId(2), FallbackSlotRequest::ANY, Stamp(0));
        for hours in 1..9 {
            assert_eq!(
                slots.update(
                    EdgeId(2),
                    FallbackSlotRequest::ANY,
                    Stamp::ZERO.after(Nanos::from_secs(hours * 3_600))
                ),
                Some(1)
            );
        }
    }

    #[test]
    fn a_holder_gets_no_slot_that_it_cannot_use() {
        let mut slots = Slots::default();
        assert_eq!(slots.update(EdgeId(1), FallbackSlotRequest::NONE, Stamp(0)), None);
        assert_eq!(slots.update(EdgeId(2), FallbackSlotRequest::Below(1), Stamp(0)), Some(0));
        assert_eq!(slots.update(EdgeId(3), FallbackSlotRequest::Below(1), Stamp(0)), None);
        assert_eq!(slots.update(EdgeId(2), FallbackSlotRequest::NONE, Stamp(0)), None, "nor is one renewed");
        assert_eq!(slots.iter().count(), 1);
    }

    #[test]
    fn a_holder_moves_to_a_released_slot_and_its_old_one_stays_reserved() {
        let mut slots = Slots::default();
        slots.update(EdgeId(1), FallbackSlotRequest::ANY, Stamp(0));
        slots.update(EdgeId(2), FallbackSlotRequest::ANY, Stamp(0));
        assert_eq!(slots.peek(EdgeId(2), FallbackSlotRequest::Below(1), Stamp(1)), Slot::Unchanged(1));
        assert_eq!(slots.update(EdgeId(1), FallbackSlotRequest::Release, Stamp(1)), None);
        assert_eq!(slots.update(EdgeId(2), FallbackSlotRequest::Below(1), Stamp(1)), Some(0));

        let mut restored = Slots::default();
        assert!(slots.iter().all(|record| restored.restore(record)));
        let over = Stamp(0).after(SLOT_LIFETIME).after(owner_lifetime(SLOT_LIFETIME));
        assert_eq!(restored.update(EdgeId(3), FallbackSlotRequest::Below(2), over.before(Nanos(1))), None);
        assert_eq!(restored.update(EdgeId(3), FallbackSlotRequest::Below(2), over), Some(1));
    }
}
