//! The leader's side of a backup: it encodes a group's state and serves it in pieces.
//!
//! Invariant: an export is a consistent state, read under the leader's Raft lease. A node keeps at most [`EXPORTS_MAX`]
//! exports, and drops idle ones. A piece for another node occupies the link only briefly, because the replies to that node's
//! checks and heartbeats wait behind it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Incoming, Refusal, next_piece_size};
use leasehold_consensus::types::GroupId;
use leasehold_router::AttemptError;
use leasehold_task::spawn_blocking;
use leasehold_wire::peer::{ExportChunk, ExportRequest};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::file::PIECE_BYTES_MAX;
use crate::context::Context;
use crate::peers::calls;

/// Allows one active export and one that its reader may have abandoned. Further requests are refused as overloaded.
const EXPORTS_MAX: usize = 2;
/// The first piece for another node. Later ones follow the speed of the link.
const FIRST_PIECE_BYTES: usize = 32 << 10;
/// An export expires if it is not read for this long.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The state of the backups that this node serves or collects.
#[derive(Debug)]
pub(crate) struct Backups {
    pub(super) context: Arc<Context>,
    exports: Exports,
    /// Limits this node to one archive at a time, because each holds an encoded state in a leader's memory.
    pub(super) save_permit: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, exports: Exports::default(), save_permit: Arc::new(Semaphore::new(1)) }
    }
}

/// The exports in progress.
#[derive(Debug, Default)]
struct Exports(Mutex<ExportTable>);

#[derive(Debug, Default)]
struct ExportTable {
    last_id: u64,
    exports: BTreeMap<u64, Export>,
}

#[derive(Debug)]
struct Export {
    state: Bytes,
    applied: Option<u64>,
    last_read: Instant,
    /// The size of the last piece.
    piece_bytes: Option<usize>,
}

/// Handles an `EXPORT` call.
pub(crate) async fn answer(backups: Arc<Backups>, call: Incoming) -> Result<Bytes, Refusal> {
    let request = ExportRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    let round_trip = call.from.and_then(|node| backups.context.transport.round_trip(node));
    let outcome = piece(&backups, call.group, request, Some(round_trip.unwrap_or_default())).await;
    let hint = backups.context.runner.leader(call.group).filter(|leader| *leader != backups.context.node);
    Ok(calls::leader_response(outcome, hint).encode())
}

/// Returns the requested piece. A request without an export id starts a new export. `round_trip` is that to the reader, unless
/// it is this node.
pub(crate) async fn piece(
    backups: &Backups,
    group: GroupId,
    request: ExportRequest,
    round_trip: Option<Duration>,
) -> Result<ExportChunk, AttemptError> {
    let export = match request.export {
        Some(export) => export,
        None => begin(backups, group).await?,
    };
    let (state, applied, piece_bytes) =
        backups.exports.read(export, round_trip).ok_or(AttemptError::NotLeader)?;
    let offset = usize::try_from(request.offset).unwrap_or(usize::MAX).min(state.len());
    let end = offset.saturating_add(piece_bytes).min(state.len());
    if end == state.len() {
        backups.exports.end(export);
    }
    let bytes = u64::try_from(state.len()).unwrap_or(u64::MAX);
    Ok(ExportChunk { export, node: backups.context.node, applied, bytes, piece: state.slice(offset..end) })
}

/// Starts an export. Encoding is linear in the size of the state, so it runs on a blocking thread.
async fn begin(backups: &Backups, group: GroupId) -> Result<u64, AttemptError> {
    if !backups.context.runner.is_leader(group) {
        return Err(AttemptError::NotLeader);
    }
    if backups.exports.is_full() {
        return Err(AttemptError::Overloaded);
    }
    // An archive holds no standing lease, so usage that was admitted from memory must be committed first.
    backups.context.leaders.pause_standing_lease(group).await;
    let runner = backups.context.runner.clone();
    let taken = spawn_blocking(move || runner.snapshot(group)).await;
    let (applied, state) = taken.ok().flatten().ok_or(AttemptError::NotLeader)?;
    // Check the Raft lease again: the process may have been paused since the first check.
    if !backups.context.runner.is_leader(group) {
        return Err(AttemptError::NotLeader);
    }
    backups.exports.insert(applied, state.into()).ok_or(AttemptError::Overloaded)
}

impl Exports {
    fn is_full(&self) -> bool {
        let mut table = self.0.lock();
        table.expire_idle();
        table.exports.len() >= EXPORTS_MAX
    }

    fn insert(&self, applied: Option<u64>, state: Bytes) -> Option<u64> {
        let mut table = self.0.lock();
        table.expire_idle();
        if table.exports.len() >= EXPORTS_MAX {
            return None;
        }
        table.last_id += 1;
        let number = table.last_id;
        table.exports.insert(number, Export { state, applied, last_read: Instant::now(), piece_bytes: None });
        Some(number)
    }

    /// The state, its last applied index, and the size of the next piece.
    fn read(&self, export: u64, round_trip: Option<Duration>) -> Option<(Bytes, Option<u64>, usize)> {
        let mut table = self.0.lock();
        let export = table.exports.get_mut(&export)?;
        let piece_bytes = match (round_trip, export.piece_bytes) {
            (None, _) => PIECE_BYTES_MAX,
            (Some(_), None) => FIRST_PIECE_BYTES,
            (Some(round_trip), Some(last)) => {
                next_piece_size(last, last, export.last_read.elapsed(), round_trip).min(PIECE_BYTES_MAX)
            }
        };
        (export.last_read, export.piece_bytes) = (Instant::now(), Some(piece_bytes));
        Some((export.state.clone(), export.applied, piece_bytes))
    }

    fn end(&self, export: u64) {
        self.0.lock().exports.remove(&export);
    }
}

impl ExportTable {
    fn expire_idle(&mut self) {
        self.exports.retain(|_, export| export.last_read.elapsed() < IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn at_most_two_exports_are_kept_and_idle_ones_expire() {
        let exports = Exports::default();
        let first = exports.insert(None, Bytes::from_static(b"a")).unwrap();
        assert!(exports.insert(None, Bytes::new()).is_some());
        assert_eq!(exports.insert(None, Bytes::new()), None);
        tokio::time::advance(IDLE_MAX / 2).await;
        assert!(exports.read(first, None).is_some());
        tokio::time::advance(IDLE_MAX / 2).await;
        assert!(exports.insert(None, Bytes::new()).is_some(), "the second has expired");
        assert!(exports.read(first, None).is_some(), "the first was asked for since");
        exports.end(first);
        assert!(exports.read(first, None).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_piece_occupies_a_slow_link_briefly_and_is_large_on_a_fast_one() {
        let round_trip = Duration::from_millis(40);
        for (bytes_per_ms, sizes) in
            [(1_250, 16 << 10..=64 << 10), (125_000, PIECE_BYTES_MAX..=PIECE_BYTES_MAX)]
        {
            let exports = Exports::default();
            let export = exports.insert(None, Bytes::new()).unwrap();
            for piece in 0..50 {
                let (_, _, bytes) = exports.read(export, Some(round_trip)).unwrap();
                assert!(
                    bytes <= *sizes.end() && (piece < 10 || sizes.contains(&bytes)),
                    "piece {piece}: {bytes}"
                );
                tokio::time::advance(round_trip + Duration::from_millis(bytes as u64 / bytes_per_ms)).await;
            }
        }
    }
}
