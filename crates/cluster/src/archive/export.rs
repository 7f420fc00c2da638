//! States on their way out of their leaders, piece by piece.
//!
//! Invariant: what is told is a group's state at one moment, read under a leader's lease. A leader keeps at most
//! [`EXPORTS_MAX`] of them, and lets go of one whose asker is gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Incoming, Refusal};
use leasehold_consensus::types::GroupId;
use leasehold_router::AttemptError;
use leasehold_task::spawn_blocking;
use leasehold_wire::peer::{ExportPiece, ExportRequest};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::file::PIECE_BYTES_MAX;
use crate::context::Context;
use crate::peers::calls;

/// States kept at once, encoded: one that is read, and one whose asker may have gone. At the bound further askers are told to
/// come later.
const EXPORTS_MAX: usize = 2;
/// An export that nobody asked a piece of for so long is let go.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// This node's part in saving archives.
#[derive(Debug)]
pub(crate) struct Backups {
    pub(super) context: Arc<Context>,
    exports: Exports,
    /// One archive at a time is put together here: each holds a state in its leader's memory.
    pub(super) saving: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, exports: Exports::default(), saving: Arc::new(Semaphore::new(1)) }
    }
}

/// The states that this node is telling.
#[derive(Debug, Default)]
struct Exports(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    next: u64,
    exports: BTreeMap<u64, Export>,
}

#[derive(Debug)]
struct Export {
    state: Bytes,
    applied: Option<u64>,
    asked: Instant,
}

/// Answers another node.
pub(crate) async fn answer(backups: Arc<Backups>, call: Incoming) -> Result<Bytes, Refusal> {
    let request = ExportRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    let outcome = piece(&backups, call.group, request).await;
    let hint = backups.context.runner.leader(call.group).filter(|leader| *leader != backups.context.node);
    Ok(calls::answered(outcome, hint).encode())
}

/// A piece of a state that this node tells.
pub(crate) async fn piece(
    backups: &Backups,
    group: GroupId,
    request: ExportRequest,
) -> Result<ExportPiece, AttemptError> {
    let export = match request.export {
        Some(export) => export,
        None => begin(backups, group).await?,
    };
    let (state, applied) = backups.exports.look(export).ok_or(AttemptError::NotLeader)?;
    let offset = usize::try_from(request.offset).unwrap_or(usize::MAX).min(state.len());
    let end = offset.saturating_add(PIECE_BYTES_MAX).min(state.len());
    if end == state.len() {
        backups.exports.end(export);
    }
    let bytes = u64::try_from(state.len()).unwrap_or(u64::MAX);
    Ok(ExportPiece { export, node: backups.context.node, applied, bytes, piece: state.slice(offset..end) })
}

/// Encoding takes as long as the state is large: not on a thread that others wait for.
async fn begin(backups: &Backups, group: GroupId) -> Result<u64, AttemptError> {
    if !backups.context.runner.is_leader(group) {
        return Err(AttemptError::NotLeader);
    }
    if backups.exports.is_full() {
        return Err(AttemptError::Overloaded);
    }
    // An archive holds no standing lease, so everything that was admitted must be in the state.
    backups.context.leaders.close(group).await;
    let runner = backups.context.runner.clone();
    let taken = spawn_blocking(move || runner.snapshot(group)).await;
    let (applied, state) = taken.ok().flatten().ok_or(AttemptError::NotLeader)?;
    // The lease has to hold after the reading: before it, the process may have been stopped in between.
    if !backups.context.runner.is_leader(group) {
        return Err(AttemptError::NotLeader);
    }
    backups.exports.keep(applied, state.into()).ok_or(AttemptError::Overloaded)
}

impl Exports {
    fn is_full(&self) -> bool {
        let mut kept = self.0.lock();
        kept.let_go();
        kept.exports.len() >= EXPORTS_MAX
    }

    fn keep(&self, applied: Option<u64>, state: Bytes) -> Option<u64> {
        let mut kept = self.0.lock();
        kept.let_go();
        if kept.exports.len() >= EXPORTS_MAX {
            return None;
        }
        kept.next += 1;
        let number = kept.next;
        kept.exports.insert(number, Export { state, applied, asked: Instant::now() });
        Some(number)
    }

    fn look(&self, export: u64) -> Option<(Bytes, Option<u64>)> {
        let mut kept = self.0.lock();
        let export = kept.exports.get_mut(&export)?;
        export.asked = Instant::now();
        Some((export.state.clone(), export.applied))
    }

    fn end(&self, export: u64) {
        self.0.lock().exports.remove(&export);
    }
}

impl Kept {
    fn let_go(&mut self) {
        self.exports.retain(|_, export| export.asked.elapsed() < IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn at_most_two_states_are_kept_and_one_that_nobody_reads_is_let_go() {
        let exports = Exports::default();
        let first = exports.keep(None, Bytes::from_static(b"a")).unwrap();
        assert!(exports.keep(None, Bytes::new()).is_some());
        assert_eq!(exports.keep(None, Bytes::new()), None);
        tokio::time::advance(IDLE_MAX / 2).await;
        assert!(exports.look(first).is_some());
        tokio::time::advance(IDLE_MAX / 2).await;
        assert!(exports.keep(None, Bytes::new()).is_some(), "the second was let go");
        assert!(exports.look(first).is_some(), "the first was asked for since");
        exports.end(first);
        assert!(exports.look(first).is_none());
    }
}
