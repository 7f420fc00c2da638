//! The leader's side of a backup: it encodes a group's state and serves it in pieces.
//!
//! Invariant: an export is a consistent state, read under the leader's Raft lease. A node keeps at most [`EXPORTS_MAX`]
//! exports, and drops idle ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Incoming, Refusal};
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
}

/// Handles an `EXPORT` call.
pub(crate) async fn answer(backups: Arc<Backups>, call: Incoming) -> Result<Bytes, Refusal> {
    let request = ExportRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    let outcome = piece(&backups, call.group, request).await;
    let hint = backups.context.runner.leader(call.group).filter(|leader| *leader != backups.context.node);
    Ok(calls::leader_response(outcome, hint).encode())
}

/// Returns the requested piece. A request without an export id starts a new export.
pub(crate) async fn piece(
    backups: &Backups,
    group: GroupId,
    request: ExportRequest,
) -> Result<ExportChunk, AttemptError> {
    let export = match request.export {
        Some(export) => export,
        None => begin(backups, group).await?,
    };
    let (state, applied) = backups.exports.get(export).ok_or(AttemptError::NotLeader)?;
    let offset = usize::try_from(request.offset).unwrap_or(usize::MAX).min(state.len());
    let end = offset.saturating_add(PIECE_BYTES_MAX).min(state.len());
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
    backups.context.leaders.close_standing_lease(group).await;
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
        table.exports.insert(number, Export { state, applied, last_read: Instant::now() });
        Some(number)
    }

    fn get(&self, export: u64) -> Option<(Bytes, Option<u64>)> {
        let mut table = self.0.lock();
        let export = table.exports.get_mut(&export)?;
        export.last_read = Instant::now();
        Some((export.state.clone(), export.applied))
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
        assert!(exports.get(first).is_some());
        tokio::time::advance(IDLE_MAX / 2).await;
        assert!(exports.insert(None, Bytes::new()).is_some(), "the second has expired");
        assert!(exports.get(first).is_some(), "the first was asked for since");
        exports.end(first);
        assert!(exports.get(first).is_none());
    }
}
