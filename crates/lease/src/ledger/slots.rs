//! Numbers for edges: who holds a small one may spend a share of what owners keep back while no owner can be reached.
//!
//! Invariant: no number is an edge's while another may still act on it. An edge counts [`SLOT_LIFETIME`] from any ask that was
//! answered; the owner counts twice that from when it last wrote the edge down, and does so again before less than what
//! an edge counts is left. So most asks write nothing. An edge that moves to a smaller number may never hear of it: its
//! former one stays its own until its time is over.

use std::collections::BTreeMap;

use leasehold_model::Stamp;

use crate::{EdgeId, SLOT_LIFETIME, SlotAsk, owner_lifetime};

/// Edges with a number. The next one gets none, and has no share to fall back on, until a number's time has run out.
pub const SLOTS_MAX: u16 = 1_024;

/// One edge's number, and until when it is nobody else's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRecord {
    /// Whose.
    pub edge: EdgeId,
    /// The number.
    pub slot: u16,
    /// When it may be given to another.
    pub until: Stamp,
}

/// Numbers by edge.
#[derive(Clone, Debug, Default)]
pub(super) struct Slots {
    /// Until when. Of an edge's numbers only the smallest is told and renewed.
    held: BTreeMap<(EdgeId, u16), Stamp>,
}

/// What an edge has, before anything is written down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    /// It has a number, for long enough.
    Kept(u16),
    /// It is told of none.
    None,
    /// It needs to be written down.
    Due,
}

impl Slots {
    /// What `edge` has at `at`.
    pub(super) fn look(&self, edge: EdgeId, ask: SlotAsk, at: Stamp) -> Slot {
        match (self.of(edge), ask) {
            (_, SlotAsk::NONE) => Slot::None,
            (_, SlotAsk::Below(below)) if self.better(edge, below, at).is_some() => Slot::Due,
            (Some((slot, until)), SlotAsk::Below(_)) if until.since(at) >= owner_lifetime(SLOT_LIFETIME) => {
                Slot::Kept(slot)
            }
            (Some(_), _) => Slot::Due,
            (None, _) => Slot::None,
        }
    }

    /// Gives `edge` a number, keeps it in its own for longer, or frees what it releases.
    pub(super) fn take(&mut self, edge: EdgeId, ask: SlotAsk, at: Stamp) -> Option<u16> {
        match self.look(edge, ask, at) {
            Slot::Kept(slot) => return Some(slot),
            Slot::None => return None,
            Slot::Due => {}
        }
        let SlotAsk::Below(below) = ask else {
            self.held.retain(|&(holder, _), _| holder != edge);
            return None;
        };
        let slot = match self.better(edge, below, at) {
            Some(free) => {
                self.held.retain(|_, until| *until > at);
                free
            }
            None => self.of(edge)?.0,
        };
        self.held.insert((edge, slot), at.after(owner_lifetime(SLOT_LIFETIME)).after(SLOT_LIFETIME));
        Some(slot)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = SlotRecord> {
        self.held.iter().map(|(&(edge, slot), &until)| SlotRecord { edge, slot, until })
    }

    /// Takes over a record; `false` when its number is there already, or out of bounds.
    pub(super) fn restore(&mut self, SlotRecord { edge, slot, until }: SlotRecord) -> bool {
        let free = slot < SLOTS_MAX && self.held.keys().all(|&(_, taken)| taken != slot);
        free && self.held.insert((edge, slot), until).is_none()
    }

    /// An edge's number, and until when.
    fn of(&self, edge: EdgeId) -> Option<(u16, Stamp)> {
        self.held.range((edge, 0)..(edge, SLOTS_MAX)).next().map(|(&(_, slot), &until)| (slot, until))
    }

    /// The smallest free number below `below`, unless the edge has one there.
    fn better(&self, edge: EdgeId, below: u16, at: Stamp) -> Option<u16> {
        if self.of(edge).is_some_and(|(slot, _)| slot < below) {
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
    fn a_number_goes_to_another_edge_only_after_the_last_that_may_act_on_it() {
        let mut slots = Slots::default();
        for edge in 0..u128::from(SLOTS_MAX) {
            assert_eq!(slots.take(EdgeId(edge), SlotAsk::ANY, Stamp(5)), u16::try_from(edge).ok());
        }
        assert_eq!(slots.take(EdgeId(9_999), SlotAsk::ANY, Stamp(5)), None);
        // The last moment at which edge 7 is answered without being written down again.
        let last = Stamp(5).after(SLOT_LIFETIME);
        assert_eq!(slots.look(EdgeId(7), SlotAsk::ANY, last), Slot::Kept(7));
        assert_eq!(slots.look(EdgeId(7), SlotAsk::ANY, last.after(Nanos(1))), Slot::Due);
        let over = last.after(owner_lifetime(SLOT_LIFETIME));
        assert_eq!(slots.take(EdgeId(9_999), SlotAsk::ANY, over.before(Nanos(1))), None);
        assert_eq!(slots.take(EdgeId(9_999), SlotAsk::ANY, over), Some(0));
    }

    #[test]
    fn an_edge_keeps_its_number_as_long_as_it_asks() {
        let mut slots = Slots::default();
        slots.take(EdgeId(1), SlotAsk::ANY, Stamp(0));
        slots.take(EdgeId(2), SlotAsk::ANY, Stamp(0));
        for hours in 1..9 {
            assert_eq!(
                slots.take(EdgeId(2), SlotAsk::ANY, Stamp::ZERO.after(Nanos::from_secs(hours * 3_600))),
                Some(1)
            );
        }
    }

    #[test]
    fn whoever_has_no_use_for_a_number_takes_none() {
        let mut slots = Slots::default();
        assert_eq!(slots.take(EdgeId(1), SlotAsk::NONE, Stamp(0)), None);
        assert_eq!(slots.take(EdgeId(2), SlotAsk::Below(1), Stamp(0)), Some(0));
        assert_eq!(slots.take(EdgeId(3), SlotAsk::Below(1), Stamp(0)), None);
        assert_eq!(slots.take(EdgeId(2), SlotAsk::NONE, Stamp(0)), None, "nor is one renewed");
        assert_eq!(slots.iter().count(), 1);
    }

    #[test]
    fn an_edge_moves_down_to_a_released_number_and_its_former_stays_its_own_for_its_time() {
        let mut slots = Slots::default();
        slots.take(EdgeId(1), SlotAsk::ANY, Stamp(0));
        slots.take(EdgeId(2), SlotAsk::ANY, Stamp(0));
        assert_eq!(slots.look(EdgeId(2), SlotAsk::Below(1), Stamp(1)), Slot::Kept(1));
        assert_eq!(slots.take(EdgeId(1), SlotAsk::Release, Stamp(1)), None);
        assert_eq!(slots.take(EdgeId(2), SlotAsk::Below(1), Stamp(1)), Some(0));

        let mut restored = Slots::default();
        assert!(slots.iter().all(|record| restored.restore(record)));
        let over = Stamp(0).after(SLOT_LIFETIME).after(owner_lifetime(SLOT_LIFETIME));
        assert_eq!(restored.take(EdgeId(3), SlotAsk::Below(2), over.before(Nanos(1))), None);
        assert_eq!(restored.take(EdgeId(3), SlotAsk::Below(2), over), Some(1));
    }
}
