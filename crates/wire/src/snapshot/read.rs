//! Decodes a snapshot from a stream, straight into a shard.
//!
//! Invariant: counters are never held twice. No shard is returned before the checksum has been verified, and a wrong
//! checksum is reported in place of whatever else the damage caused.
//!
//! The *envelope* has the format number and checksum. The *head* is everything in its body but counters and
//! replies.

use std::io::{self, BufReader, Read};

use leasehold_shard::{Bounds, Checksum, Loader, RestoreError, Shard};
use prost::Message as _;

use super::{BODY_KEY, BUFFER_BYTES, COUNTER_KEY, EnvelopeError, SnapshotError, counter, head, reply};
use crate::envelope;
use crate::proto::leasehold::storage::v1 as storage;

/// About what a counter takes in a snapshot: the shard's table is sized by it.
const COUNTER_BYTES: u64 = 40;
/// The longest varint.
const VARINT_BYTES_MAX: u32 = 10;

/// Why a snapshot could not be loaded. Fetch another copy; for [`EnvelopeError::Format`] upgrade first.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The stream failed, ended early or is not protobuf.
    #[error("not a snapshot: {0}")]
    Io(#[from] io::Error),
    /// This version cannot read the snapshot.
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
    /// It contradicts itself.
    #[error("{0}")]
    Restore(#[from] RestoreError),
}

/// The shard whose snapshot is the next `len` bytes of `from`, within `bounds` from now on.
///
/// # Errors
/// [`ReadError`] if the bytes are malformed or a field is invalid.
pub fn read_shard(from: &mut dyn Read, len: u64, bounds: Bounds) -> Result<Shard, ReadError> {
    let mut from = from.take(len);
    let mut loader = Loader::new(usize::try_from(len / COUNTER_BYTES).unwrap_or(0));
    let (mut envelope_fields, mut checksum, mut rest) = (Vec::new(), Checksum::default(), Ok(Vec::new()));
    while let Some(key) = read_key(&mut from)? {
        if key != u64::from(BODY_KEY) {
            copy_field(key, &mut from, &mut envelope_fields)?;
            continue;
        }
        let body_len = read_varint(&mut from)?;
        let body = Checksummed { from: from.by_ref().take(body_len), checksum: &mut checksum };
        let mut body = BufReader::with_capacity(BUFFER_BYTES, body);
        rest = load_counters(&mut body, &mut loader);
        io::copy(&mut body, &mut io::sink())?;
        if body.get_ref().from.limit() > 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
    storage::SnapshotEnvelope::decode(&*envelope_fields)
        .map_err(EnvelopeError::from)
        .and_then(|envelope_fields| envelope::verify(&envelope_fields, checksum.finish()))
        .map_err(SnapshotError::from)?;
    let bytes = rest?;
    let rest = storage::Snapshot::decode(&*bytes).map_err(SnapshotError::Body)?;
    let replication = crate::replication::decode_state(&bytes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(loader
        .finish(head::from_proto(&rest)?, reply::all_from_proto(rest.replies)?, bounds)?
        .with_replication(replication))
}

/// Passes the body's counters to `loader`, and returns its other fields as they were encoded.
fn load_counters(body: &mut impl Read, loader: &mut Loader) -> Result<Vec<u8>, ReadError> {
    let (mut rest, mut encoded, mut index) = (Vec::new(), Vec::new(), 0);
    while let Some(key) = read_key(body)? {
        if key != u64::from(COUNTER_KEY) {
            copy_field(key, body, &mut rest)?;
            continue;
        }
        encoded.clear();
        copy_bytes(read_varint(body)?, body, &mut encoded)?;
        let proto = storage::Counter::decode(&*encoded).map_err(SnapshotError::Body)?;
        loader.push(counter::from_proto(index, proto)?)?;
        index += 1;
    }
    Ok(rest)
}

/// Appends the field whose key was just read to `out`, key included.
fn copy_field(key: u64, from: &mut impl Read, out: &mut Vec<u8>) -> io::Result<()> {
    put_varint(key, out);
    match key & 7 {
        0 => read_varint(from).map(|value| put_varint(value, out)),
        1 => copy_bytes(8, from, out),
        2 => {
            let len = read_varint(from)?;
            put_varint(len, out);
            copy_bytes(len, from, out)
        }
        5 => copy_bytes(4, from, out),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "a field of an unknown wire type")),
    }
}

/// Takes memory only for bytes that are there, whatever `len` claims.
fn copy_bytes(len: u64, from: &mut impl Read, out: &mut Vec<u8>) -> io::Result<()> {
    let mut limited = from.take(len);
    limited.read_to_end(out)?;
    if limited.limit() == 0 { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// The next field's key; none at the end of the message.
fn read_key(from: &mut impl Read) -> io::Result<Option<u64>> {
    let mut first = [0];
    match from.read_exact(&mut first) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.and_then(|()| read_varint(&mut first.chain(from))).map(Some),
    }
}

fn read_varint(from: &mut impl Read) -> io::Result<u64> {
    let mut value = 0;
    for position in 0..VARINT_BYTES_MAX {
        let mut byte = [0];
        from.read_exact(&mut byte)?;
        value |= u64::from(byte[0] & 0x7f) << (7 * position);
        if byte[0] < 0x80 {
            return Ok(value);
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "a varint is too long"))
}

fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

struct Checksummed<'a, R> {
    from: R,
    checksum: &'a mut Checksum,
}

impl<R: Read> Read for Checksummed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        self.checksum.update(&buffer[..read]);
        Ok(read)
    }
}
