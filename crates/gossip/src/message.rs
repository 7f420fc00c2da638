//! Validates encoded chitchat messages before chitchat decodes them, and truncates them to fit a datagram. A
//! *digest* lists the state versions that a node has, and a *delta* carries the newer values.
//!
//! A message is `magic 2 | version 1 | type 1`, then for a SYN a digest and a cluster's name, for a SYN-ACK a digest
//! and a delta, for an ACK a delta. A delta is a run of zstd blocks that hold operations: a node, then its values in
//! the order of their versions. Integers are little-endian. Pinned to the chitchat version in `Cargo.toml`.
//!
//! Invariant: a message that passes [`MessageValidator::check`] neither exceeds the decompression limit nor trips an assertion
//! in chitchat. A prefix of a delta that ends after a value is a valid delta, so truncation is safe.

mod bytes;

#[cfg(test)]
mod tests;

use crate::seal::OVERHEAD as ENCRYPTION_OVERHEAD;
use bytes::Bytes;

/// The maximum number of ids, one per node incarnation. Messages with more are dropped, and a node that accumulates
/// more restarts its gossip.
pub const IDS_MAX: usize = 256;

/// The maximum decompressed size of a delta in bytes, for both senders and receivers.
pub const DELTA_INFLATED_MAX: usize = 64 * 1024;

/// The longest value of one key, in bytes; what is longer is refused on both sides.
pub(crate) const VALUE_MAX: usize = 512;

/// The longest key, in bytes.
pub(crate) const KEY_MAX: usize = 32;

/// The longest id or cluster's name, in bytes.
const NAME_MAX: usize = 64;

/// Versions and heartbeats stay below this, so that incrementing them cannot overflow.
const VERSION_MAX: u64 = 1 << 60;

/// Datagrams are truncated to fit one Ethernet frame, unless the digest leaves too little space for a delta.
const DATAGRAM_BYTES_TARGET: usize = 1_400;

/// The space that a delta always gets, so that a large digest cannot starve updates. It fits a node id and the longest
/// value uncompressed.
const DELTA_BYTES_MIN: usize = 1_024;

/// Bytes of operations that go into one compressed block, as chitchat writes them.
const BLOCK_LEN: usize = 16_384;

const MAGIC: u16 = 45_139;
const VERSION: u8 = 0;

const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;
/// The reply to a SYN from another cluster.
const BAD_CLUSTER: u8 = 3;
const OP_NODE: u8 = 0;
const OP_VALUE: u8 = 1;
const OP_BARE_VERSION: u8 = 2;
const BLOCK_END: u8 = 0;
const BLOCK_COMPRESSED: u8 = 1;
const BLOCK_PLAIN: u8 = 2;

/// What is wrong with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(pub(crate) &'static str);

/// Validates and truncates messages, reusing its decompression buffer.
#[derive(Debug, Default)]
pub(crate) struct MessageValidator {
    /// The decompressed operations of the last delta.
    operations: Vec<u8>,
    /// Where in `operations` a prefix may end.
    truncation_points: Vec<usize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outgoing {
    Whole(Vec<u8>),
    Truncated(Vec<u8>),
}

impl MessageValidator {
    /// Checks everything that chitchat assumes without checking.
    ///
    /// # Errors
    /// [`Malformed`] with what is wrong: the message must be dropped.
    pub(crate) fn check(&mut self, message: &[u8]) -> Result<(), Malformed> {
        self.delta_at(message).map(|_| ())
    }

    /// Truncates the delta of `message` to fit a datagram. The rest follows in the next exchange.
    ///
    /// # Errors
    /// [`Malformed`]: receivers would drop it.
    pub(crate) fn truncate_to_datagram(&mut self, message: Vec<u8>) -> Result<Outgoing, Malformed> {
        let Some(delta_at) = self.delta_at(&message)? else { return Ok(Outgoing::Whole(message)) };
        let target = (DATAGRAM_BYTES_TARGET - ENCRYPTION_OVERHEAD).max(delta_at + DELTA_BYTES_MIN);
        if message.len() <= target {
            return Ok(Outgoing::Whole(message));
        }
        let room = target - delta_at;
        let fitting = self
            .truncation_points
            .partition_point(|end| compress_blocks(&self.operations[..*end]).len() <= room);
        let end = fitting.checked_sub(1).map_or(0, |last| self.truncation_points[last]);
        let mut cut = message;
        cut.truncate(delta_at);
        cut.extend(compress_blocks(&self.operations[..end]));
        Ok(Outgoing::Truncated(cut))
    }

    /// Validates the message and returns the offset of its delta, if any.
    fn delta_at(&mut self, message: &[u8]) -> Result<Option<usize>, Malformed> {
        let mut rest = Bytes::new(message);
        if rest.u16()? != MAGIC || rest.u8()? != VERSION {
            return Err(Malformed("not a message of this version"));
        }
        let kind = rest.u8()?;
        match kind {
            SYN => {
                check_digest(&mut rest)?;
                rest.text(NAME_MAX)?;
            }
            SYN_ACK => check_digest(&mut rest)?,
            ACK | BAD_CLUSTER => {}
            _ => return Err(Malformed("unknown type of message")),
        }
        if kind == SYN || kind == BAD_CLUSTER {
            return rest.end().map(|()| None);
        }
        let delta_at = message.len() - rest.len();
        self.inflate(&mut rest)?;
        rest.end()?;
        self.check_operations()?;
        Ok(Some(delta_at))
    }

    fn inflate(&mut self, rest: &mut Bytes<'_>) -> Result<(), Malformed> {
        self.operations.clear();
        loop {
            match rest.u8()? {
                BLOCK_END => return Ok(()),
                BLOCK_COMPRESSED => {
                    let len = usize::from(rest.u16()?);
                    self.inflate_block(rest.take(len)?)?;
                }
                BLOCK_PLAIN => {
                    let len = usize::from(rest.u16()?);
                    self.operations.extend(rest.take(len)?);
                }
                _ => return Err(Malformed("unknown type of block")),
            }
            if self.operations.len() > DELTA_INFLATED_MAX {
                return Err(Malformed("a delta inflates beyond the bound"));
            }
        }
    }

    fn inflate_block(&mut self, block: &[u8]) -> Result<(), Malformed> {
        let start = self.operations.len();
        self.operations.resize(DELTA_INFLATED_MAX + 1, 0);
        let inflated = zstd::bulk::decompress_to_buffer(block, &mut self.operations[start..])
            .map_err(|_| Malformed("a block does not inflate within the bound"))?;
        self.operations.truncate(start + inflated);
        Ok(())
    }

    fn check_operations(&mut self) -> Result<(), Malformed> {
        self.truncation_points.clear();
        let mut rest = Bytes::new(&self.operations);
        let mut ids = 0;
        let mut values = Values::NoNode;
        while rest.len() > 0 {
            match rest.u8()? {
                OP_NODE => {
                    ids += 1;
                    check_id(&mut rest)?;
                    check_version(rest.u64()?)?;
                    check_version(rest.u64()?)?;
                    values = Values::UpTo(0);
                }
                OP_VALUE => {
                    values = values.after_value(check_value(&mut rest)?)?;
                    self.truncation_points.push(self.operations.len() - rest.len());
                }
                OP_BARE_VERSION => {
                    values = values.after_bare_version(rest.u64()?)?;
                    self.truncation_points.push(self.operations.len() - rest.len());
                }
                _ => return Err(Malformed("unknown operation")),
            }
        }
        if ids > IDS_MAX {
            return Err(Malformed("more ids than the bound"));
        }
        Ok(())
    }
}

/// The parser's state for the current node of a delta: its last version, or `Closed` after a version without values.
enum Values {
    NoNode,
    UpTo(u64),
    Closed,
}

impl Values {
    fn after_value(self, version: u64) -> Result<Self, Malformed> {
        match self {
            Self::UpTo(last) if version > last => Ok(Self::UpTo(version)),
            Self::NoNode | Self::UpTo(_) | Self::Closed => Err(Malformed("a value out of order")),
        }
    }

    fn after_bare_version(self, version: u64) -> Result<Self, Malformed> {
        check_version(version)?;
        match self {
            Self::UpTo(0) => Ok(Self::Closed),
            Self::NoNode | Self::UpTo(_) | Self::Closed => Err(Malformed("a bare version beside values")),
        }
    }
}

fn check_digest(rest: &mut Bytes<'_>) -> Result<(), Malformed> {
    let ids = usize::from(rest.u16()?);
    if ids > IDS_MAX {
        return Err(Malformed("more ids than the bound"));
    }
    for _ in 0..ids {
        check_id(rest)?;
        for _ in ["heartbeat", "last collected version", "last version"] {
            check_version(rest.u64()?)?;
        }
    }
    Ok(())
}

fn check_id(rest: &mut Bytes<'_>) -> Result<(), Malformed> {
    rest.text(NAME_MAX)?;
    rest.u64()?;
    let address_len = match rest.u8()? {
        4 => 4,
        6 => 16,
        _ => return Err(Malformed("an address of an unknown kind")),
    };
    rest.take(address_len)?;
    rest.u16().map(|_port| ())
}

fn check_value(rest: &mut Bytes<'_>) -> Result<u64, Malformed> {
    rest.text(KEY_MAX)?;
    rest.text(VALUE_MAX)?;
    let version = rest.u64()?;
    check_version(version)?;
    if rest.u8()? > 2 {
        return Err(Malformed("unknown status of a value"));
    }
    Ok(version)
}

const fn check_version(version: u64) -> Result<(), Malformed> {
    if version >= VERSION_MAX { Err(Malformed("a version beyond the bound")) } else { Ok(()) }
}

/// Encodes operations as compressed blocks.
fn compress_blocks(operations: &[u8]) -> Vec<u8> {
    let mut written = Vec::with_capacity(operations.len() / 2);
    for block in operations.chunks(BLOCK_LEN) {
        let mut buffer = vec![0; block.len()];
        let (kind, body) = match zstd::bulk::compress_to_buffer(block, &mut buffer, 0) {
            Ok(len) => (BLOCK_COMPRESSED, &buffer[..len]),
            Err(_) => (BLOCK_PLAIN, block),
        };
        let len = u16::try_from(body.len()).expect("a block is no longer than its operations, 16 KiB");
        written.push(kind);
        written.extend(len.to_le_bytes());
        written.extend(body);
    }
    written.push(BLOCK_END);
    written
}
