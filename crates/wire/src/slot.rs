//! Converts a request for a fallback slot to the two fields that both the stream and the log use.
//!
//! Invariant: without either field it is [`SlotAsk::ANY`], which is all that programs before feature level 3 know.

use leasehold_lease::SlotAsk;

/// `slot_below` and `slot_release`.
pub(crate) fn to_proto(ask: SlotAsk) -> (Option<u32>, bool) {
    match ask {
        SlotAsk::ANY => (None, false),
        SlotAsk::Below(below) => (Some(below.into()), false),
        SlotAsk::Release => (None, true),
    }
}

pub(crate) fn from_proto(below: Option<u32>, release: bool) -> SlotAsk {
    if release {
        return SlotAsk::Release;
    }
    below.and_then(|below| u16::try_from(below).ok()).map_or(SlotAsk::ANY, SlotAsk::Below)
}
