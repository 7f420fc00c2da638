//! Replaces an `:authority` or a [`:path`](crate::serve::target) that h2 would reject, because the proxy would then fail open.
//!
//! Envoy sends its cluster's name as the authority, such as Istio's `outbound|8081||ratelimit`, and gRPC clients send the path of a Unix
//! socket. `ext_authz` passes its client's on.
//!
//! Invariant: the replacement has the same decoded length, so both sides' HPACK tables (RFC 7541) keep their sizes, and later
//! references to the entry get the replacement too.

use std::borrow::Cow;

use httlib_huffman::DecoderSpeed;
use http::uri::Authority;
use leasehold_limit::address::host_name;

use crate::serve::target;

const AUTHORITY_HUFFMAN: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];
const PATH_HUFFMAN: &[u8] = &[0xb9, 0x58, 0xd3, 0x3f];
/// `/v1/`, which spares decoding the path of every gRPC call.
const VERSION_HUFFMAN: &[u8] = &[0x63, 0xb8, 0x58];
/// The first entry of the static table.
const EMPTY_AUTHORITY: u8 = 0x81;
const HUFFMAN: u8 = 0x80;
const LENGTH_MASK: u8 = 0x7f;

#[derive(Clone, Copy)]
enum Name {
    Authority,
    Path,
    Other,
}

/// A string in a header block.
struct Literal<'a> {
    bytes: &'a [u8],
    is_huffman: bool,
}

/// One field of a header block.
struct Field<'a> {
    name: Name,
    /// The field up to its value.
    start: &'a [u8],
    /// `None` if it is in a table.
    value: Option<Literal<'a>>,
}

/// The header block with its replacements, or `None` if it needs none. Whatever is malformed is left as it is.
pub(super) fn repair(block: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut repaired, mut copied) = (block, None::<Vec<u8>>, 0);
    while let (at, Some(field)) = (block.len() - rest.len(), Field::read(&mut rest)) {
        let replacement =
            field.value.as_ref().and_then(|value| Some((replacement(field.name, value)?, value.is_huffman)));
        if replacement.is_none() && !field.is_empty_authority() {
            continue;
        }
        let repaired = repaired.get_or_insert_default();
        repaired.extend(&block[copied..at]);
        copied = block.len() - rest.len();
        if let Some((value, is_huffman)) = replacement {
            repaired.extend(field.start);
            write_literal(repaired, &value, is_huffman)?;
        }
    }
    repaired.map(|start| [&start, &block[copied..]].concat())
}

impl<'a> Field<'a> {
    /// A change of the table's size counts as a field too.
    fn read(block: &mut &'a [u8]) -> Option<Self> {
        let whole = *block;
        let (prefix_mask, has_value) = match *block.first()? {
            // An indexed field, a literal to be indexed, a table size, any other literal.
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        // Apart from 0, these are indices of the static table.
        let name = match integer(block, prefix_mask)? {
            _ if !has_value => Name::Other,
            0 => match literal(block)? {
                Literal { bytes: b":authority", is_huffman: false }
                | Literal { bytes: AUTHORITY_HUFFMAN, is_huffman: true } => Name::Authority,
                Literal { bytes: b":path", is_huffman: false }
                | Literal { bytes: PATH_HUFFMAN, is_huffman: true } => Name::Path,
                Literal { .. } => Name::Other,
            },
            1 => Name::Authority,
            4 | 5 => Name::Path,
            _ => Name::Other,
        };
        let start = &whole[..whole.len() - block.len()];
        Some(Self { name, start, value: if has_value { Some(literal(block)?) } else { None } })
    }

    /// Such a field is left out, unless it adds a table entry. Encoders need none, because the static table has it.
    fn is_empty_authority(&self) -> bool {
        let is_empty = self.value.as_ref().is_some_and(|value| value.bytes.is_empty());
        self.start == [EMPTY_AUTHORITY]
            || (matches!((self.name, self.start), (Name::Authority, [0..0x20, ..])) && is_empty)
    }
}

fn integer(block: &mut &[u8], prefix_mask: u8) -> Option<usize> {
    let mut value = usize::from(*block.split_off_first()? & prefix_mask);
    if value < prefix_mask.into() {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn literal<'a>(block: &mut &'a [u8]) -> Option<Literal<'a>> {
    let is_huffman = *block.first()? & HUFFMAN != 0;
    let length = integer(block, LENGTH_MASK)?;
    Some(Literal { bytes: block.split_off(..length)?, is_huffman })
}

impl Literal<'_> {
    fn decode(&self) -> Option<Cow<'_, [u8]>> {
        if !self.is_huffman {
            return Some(Cow::Borrowed(self.bytes));
        }
        let mut decoded = Vec::with_capacity(self.bytes.len() * 2);
        httlib_huffman::decode(self.bytes, &mut decoded, DecoderSpeed::FourBits).ok()?;
        Some(Cow::Owned(decoded))
    }
}

/// The value to put in the place of an invalid one.
fn replacement(name: Name, value: &Literal<'_>) -> Option<Vec<u8>> {
    match name {
        Name::Authority if !value.bytes.is_empty() => {
            let authority = value.decode()?;
            Authority::try_from(&*authority).is_err().then(|| valid_authority(&authority))
        }
        Name::Path if !value.is_huffman || value.bytes.starts_with(VERSION_HUFFMAN) => {
            let mut path = value.decode().filter(|path| target::needs_repair(path))?.into_owned();
            target::repair(&mut path);
            Some(path)
        }
        Name::Authority | Name::Path | Name::Other => None,
    }
}

/// Keeps as much of the host as it can, because rules may name it, and fills the rest with a port.
fn valid_authority(invalid: &[u8]) -> Vec<u8> {
    let mut authority = host_name(invalid).unwrap_or_default();
    if Authority::try_from(&*authority).is_err() {
        authority
            .iter_mut()
            .filter(|byte| !byte.is_ascii_alphanumeric() && !b".-".contains(byte))
            .for_each(|byte| *byte = b'_');
    }
    authority.push(if authority.is_empty() { b'_' } else { b':' });
    authority.resize(invalid.len(), b'0');
    authority
}

pub(super) fn write_literal(block: &mut Vec<u8>, value: &[u8], is_huffman: bool) -> Option<()> {
    let mut encoded = Cow::Borrowed(value);
    if is_huffman {
        encoded = Cow::Owned(Vec::new());
        httlib_huffman::encode(value, encoded.to_mut()).ok()?;
    }
    let prefix = u8::try_from(encoded.len()).unwrap_or(u8::MAX).min(LENGTH_MASK);
    block.push(if is_huffman { HUFFMAN | prefix } else { prefix });
    if prefix == LENGTH_MASK {
        let mut rest = encoded.len() - usize::from(prefix);
        while rest >= 0x80 {
            block.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        block.push(rest.to_le_bytes()[0]);
    }
    block.extend(&*encoded);
    Some(())
}
