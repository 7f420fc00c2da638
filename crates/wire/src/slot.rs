//! Converts a request for a fallback slot to the two fields that both the stream and the log use.
//!
//! Invariant: without either field it is [`FallbackSlotRequest::ANY`], which is all that programs before feature level 3 know.

use leasehold_lease::FallbackSlotRequest;

/// `slot_below`, which requests a slot with a lower index, and `slot_release`, which gives the slot up.
pub(crate) fn to_proto(ask: FallbackSlotRequest) -> (Option<u32>, bool) {
    match ask {
        FallbackSlotRequest::ANY => (None, false),
        FallbackSlotRequest::Below(below) => (Some(below.into()), false),
        FallbackSlotRequest::Release => (None, true),
    }
}

pub(crate) fn from_proto(below: Option<u32>, release: bool) -> FallbackSlotRequest {
    if release {
        return FallbackSlotRequest::Release;
    }
    below
        .and_then(|below| u16::try_from(below).ok())
        .map_or(FallbackSlotRequest::ANY, FallbackSlotRequest::Below)
}
