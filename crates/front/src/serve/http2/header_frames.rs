//! A header block's frames: HEADERS, and any CONTINUATION that follows it (RFC 9113, sections 6.2 and 6.10).

use std::borrow::Cow;

use super::{FRAME_HEADER_BYTES, Frame, pseudo_headers};

pub(super) const HEADERS: u8 = 1;
pub(super) const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The largest payload that the server accepts.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16_384;
/// Enough for the 96 KiB of headers that Envoy can be set to accept. A longer block is not repaired.
const FRAMES_MAX: usize = 8;

pub(super) enum Inspected {
    /// More bytes have to arrive.
    Incomplete,
    /// It needs no repair, or is for h2 to reject.
    Unchanged,
    /// `frames` replace the first `bytes`.
    Repaired { bytes: usize, frames: Vec<u8> },
}

/// Inspects the block whose HEADERS frame starts `bytes`.
pub(super) fn inspect(bytes: &[u8], first: &Frame) -> Inspected {
    let (mut block, mut rest) = (Cow::Borrowed(&[][..]), bytes);
    for number in 0..FRAMES_MAX {
        let Some(frame) = Frame::parse(rest) else { return Inspected::Incomplete };
        let continues = frame.kind == CONTINUATION && frame.stream == first.stream;
        if frame.payload_bytes > PAYLOAD_BYTES_MAX || (number > 0 && !continues) {
            break;
        }
        let Some(whole) = rest.split_off(..FRAME_HEADER_BYTES + frame.payload_bytes) else {
            return Inspected::Incomplete;
        };
        let payload = &whole[FRAME_HEADER_BYTES..];
        if number > 0 {
            block.to_mut().extend(payload);
        } else if let Some(fragment) = fragment(payload, frame.flags) {
            block = Cow::Borrowed(fragment);
        } else {
            break;
        }
        if frame.flags & END_HEADERS != 0 {
            let Some(block) = pseudo_headers::repair(&block).filter(|block| !block.is_empty()) else { break };
            return Inspected::Repaired { bytes: bytes.len() - rest.len(), frames: frames(first, &block) };
        }
    }
    Inspected::Unchanged
}

/// The payload of a HEADERS frame without padding and priority.
fn fragment(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    let padding = if flags & PADDED == 0 { 0 } else { *payload.split_off_first()? };
    let start = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    payload.get(start..payload.len().checked_sub(padding.into())?)
}

/// Leaves out padding and priority, which a server ignores.
fn frames(first: &Frame, block: &[u8]) -> Vec<u8> {
    let (mut frames, count) = (Vec::new(), block.len().div_ceil(PAYLOAD_BYTES_MAX));
    for (number, payload) in block.chunks(PAYLOAD_BYTES_MAX).enumerate() {
        let (kind, flags) = if number == 0 { (HEADERS, first.flags & END_STREAM) } else { (CONTINUATION, 0) };
        let [.., high, middle, low] = payload.len().to_be_bytes();
        frames.extend([
            high,
            middle,
            low,
            kind,
            if number + 1 == count { flags | END_HEADERS } else { flags },
        ]);
        frames.extend(first.stream);
        frames.extend(payload);
    }
    frames
}
