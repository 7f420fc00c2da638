//! Overwrites an `:authority` that is not a host name, because h2 would reset the call and the proxy would fail open.
//!
//! Envoy sends its cluster's name, such as Istio's `outbound|8081||ratelimit`, and gRPC clients send the path of a Unix
//! socket. Invariant: the replacement has the same length, encoded and decoded, so the frame and both sides' HPACK tables
//! (RFC 7541) keep their sizes, and later references to the entry get the replacement too.

use std::borrow::Cow;

use httlib_huffman::DecoderSpeed;
use http::uri::Authority;

const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
const NAME: &[u8] = b":authority";
const NAME_HUFFMAN: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];
const STATIC_INDEX: usize = 1;

/// A string in a header block.
struct Literal<'a> {
    bytes: &'a mut [u8],
    is_huffman: bool,
}

/// Repairs the payload of a HEADERS frame. Whatever is malformed is left as it is.
pub(super) fn repair(payload: &mut [u8], flags: u8) {
    if let Some(value) = header_block(payload, flags).and_then(find)
        && let Some(replacement) = replacement(&value)
    {
        value.bytes.copy_from_slice(&replacement);
    }
}

fn header_block(mut payload: &mut [u8], flags: u8) -> Option<&mut [u8]> {
    let padding = if flags & PADDED == 0 { 0 } else { *payload.split_off_first_mut()? };
    let start = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    let end = payload.len().checked_sub(padding.into())?;
    payload.get_mut(start..end)
}

/// The value of `:authority`, if the block spells it out.
fn find(mut block: &mut [u8]) -> Option<Literal<'_>> {
    loop {
        let (prefix_mask, has_value) = match *block.first()? {
            // An indexed field, a literal to be indexed, a table size, any other literal.
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = integer(&mut block, prefix_mask)?;
        if !has_value {
            continue;
        }
        let is_authority = if index == 0 {
            let name = literal(&mut block)?;
            name.bytes == if name.is_huffman { NAME_HUFFMAN } else { NAME }
        } else {
            index == STATIC_INDEX
        };
        let value = literal(&mut block)?;
        if is_authority {
            return Some(value);
        }
    }
}

fn integer(block: &mut &mut [u8], prefix_mask: u8) -> Option<usize> {
    let mut value = usize::from(*block.split_off_first_mut()? & prefix_mask);
    if value < prefix_mask.into() {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first_mut()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn literal<'a>(block: &mut &'a mut [u8]) -> Option<Literal<'a>> {
    let is_huffman = *block.first()? >= 0x80;
    let length = integer(block, 0x7f)?;
    Some(Literal { bytes: block.split_off_mut(..length)?, is_huffman })
}

/// The bytes to put in the place of an invalid value.
fn replacement(value: &Literal<'_>) -> Option<Vec<u8>> {
    let mut decoded = Cow::Borrowed(&*value.bytes);
    if value.is_huffman {
        decoded = Cow::Owned(Vec::new());
        httlib_huffman::decode(value.bytes, decoded.to_mut(), DecoderSpeed::FourBits).ok()?;
    }
    if Authority::try_from(&*decoded).is_ok() {
        return None;
    }
    let mut host = vec![b'a'; decoded.len()];
    if !value.is_huffman {
        return Some(host);
    }
    // `a` has the shortest code, 5 bits, and that of `~` is exactly one byte longer.
    let spare_bytes = value.bytes.len().checked_sub((host.len() * 5).div_ceil(8))?;
    host.get_mut(..spare_bytes)?.fill(b'~');
    let mut encoded = Vec::new();
    httlib_huffman::encode(&host, &mut encoded).ok()?;
    (encoded.len() == value.bytes.len()).then_some(encoded)
}
