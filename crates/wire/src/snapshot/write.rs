//! Encodes a snapshot through a small buffer.
//!
//! Invariant: the bytes depend on the state alone. Concatenated protobuf fields form a valid
//! message, so the body is never held in memory whole.
//!
//! The *head* is everything but counters and replies: the latest timestamp (`last`), the sweep's `cursor`,
//! the limits, the ledger, and the standing and refill leases (`standing`). A `*_KEY` is a protobuf field
//! key.

use std::borrow::Borrow;
use std::io::{self, Write};

use leasehold_shard::{CachedReply, Checksum, Head, Snapshot, SnapshotCounter, View};
use prost::Message;

use super::{
    BODY_KEY, BUFFER_BYTES, COUNTER_KEY, HOLDER_KEY, LEASE_KEY, REPLY_KEY, counter, head, ledger, reply,
};
use crate::envelope::{self, SNAPSHOT_FORMAT};
use crate::proto::leasehold::storage::v1 as storage;

/// Encoded bytes between two pauses: about 0.2 ms of work, or 500 buckets.
const PAUSE_EVERY_BYTES: usize = 24 << 10;

/// Writes a point-in-time `view` of a shard. The envelope has the body's checksum and length in front of it, so
/// the body is encoded twice instead of being kept.
///
/// # Errors
/// Those of `out`.
pub fn write_shard(view: &View, out: &mut dyn Write) -> io::Result<()> {
    write_shard_paced(view, out, || {})
}

/// The same, calling `pause` after every few hundred counters, or fewer large ones.
///
/// # Errors
/// Those of `out`.
pub fn write_shard_paced(view: &View, out: &mut dyn Write, pause: fn()) -> io::Result<()> {
    let (mut checksum, mut len) = (Checksum::default(), 0);
    encode_body(view.head(), view.counters(), view.replies(), pause, &mut |piece| {
        checksum.update(piece);
        len += piece.len();
        Ok(())
    })?;
    let replication = crate::replication::encode(view.replication().encode());
    checksum.update(&replication);
    len += replication.len();
    let envelope = storage::SnapshotEnvelope {
        format: SNAPSHOT_FORMAT,
        checksum: checksum.finish(),
        ..Default::default()
    };
    let mut envelope_bytes = envelope.encode_to_vec();
    envelope_bytes.push(BODY_KEY);
    prost::encode_length_delimiter(len, &mut envelope_bytes)?;
    out.write_all(&envelope_bytes)?;
    encode_body(view.head(), view.counters(), view.replies(), pause, &mut |piece| out.write_all(piece))?;
    out.write_all(&replication)
}

/// Encodes a snapshot.
#[must_use]
pub fn encode_snapshot(snapshot: &Snapshot) -> Vec<u8> {
    let Snapshot { last, cursor, limits, counters, replies, ledger } = snapshot;
    let head = Head {
        last: *last,
        cursor: *cursor,
        limits: limits.clone(),
        ledger: ledger.clone(),
        standing: Default::default(),
    };
    let mut body = Vec::new();
    encode_body(&head, counters.iter(), replies.iter(), || {}, &mut |piece| body.write_all(piece))
        .expect("a vector has room for everything");
    envelope::seal(body)
}

fn encode_body<'a>(
    head: &Head,
    counters: impl Iterator<Item = impl Borrow<SnapshotCounter>>,
    replies: impl Iterator<Item = &'a CachedReply>,
    pause: fn(),
    emit: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut body = Body { buffer: head::to_proto(head).encode_to_vec(), pause, emit };
    body.list(COUNTER_KEY, counters.map(|counter| counter::to_proto(counter.borrow())))?;
    body.list(REPLY_KEY, replies.map(reply::to_proto))?;
    body.list(LEASE_KEY, head.ledger.leases.iter().map(ledger::lease_to_proto))?;
    body.list(HOLDER_KEY, head.ledger.holders.iter().map(ledger::holder_to_proto))?;
    (body.emit)(&body.buffer)
}

struct Body<'a> {
    buffer: Vec<u8>,
    pause: fn(),
    emit: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
}

impl Body<'_> {
    fn list(&mut self, key: u8, elements: impl Iterator<Item = impl Message>) -> io::Result<()> {
        let mut since_pause = 0;
        for element in elements {
            let start = self.buffer.len();
            self.buffer.push(key);
            element.encode_length_delimited(&mut self.buffer)?;
            since_pause += self.buffer.len() - start;
            if self.buffer.len() >= BUFFER_BYTES {
                (self.emit)(&self.buffer)?;
                self.buffer.clear();
            }
            if since_pause >= PAUSE_EVERY_BYTES {
                since_pause = 0;
                (self.pause)();
            }
        }
        Ok(())
    }
}
