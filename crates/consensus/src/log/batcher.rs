//! Gathers the changes of all groups into batches for the writer: one wake-up of its thread, one sync, and one wake-up
//! back.
//!
//! Invariant: changes reach the writer in the order of [`Batcher::push`], even if a caller is cancelled.
//! Callers are woken by a task of their own runtime. If the writer's thread woke them one by one, their later
//! messages and writes would no longer be batched.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::engine::Request;
use super::sync::Overlap;
#[cfg(feature = "simulated")]
use super::task::WriterHandle;
#[cfg(not(feature = "simulated"))]
use super::thread::WriterHandle;
use super::{Change, Done, GroupId, WriteError};
use crate::clock;

/// Clones share the same queue.
#[derive(Clone, Debug)]
pub(super) struct Batcher(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// None once the log is closed.
    writer: Option<WriterHandle>,
    next: Option<Batch>,
    /// Whether a task is about to submit `next`.
    is_claimed: bool,
    /// Each has at most one batch at the writer.
    tasks: usize,
    overlap: Arc<Overlap>,
}

#[derive(Debug)]
struct Batch {
    requests: Vec<Request>,
    /// Each request holds a clone until it is done, so the channel closes when all are.
    pending: Arc<oneshot::Sender<()>>,
    all_done: oneshot::Receiver<()>,
    wake_callers: CancellationToken,
}

/// A task that submits batches while there are any.
struct Task {
    batcher: Batcher,
    finished: bool,
}

impl Batcher {
    pub(super) fn new(writer: WriterHandle, overlap: Arc<Overlap>) -> Self {
        let state = State { writer: Some(writer), next: None, is_claimed: false, tasks: 0, overlap };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Adds a change to the next batch. The caller must await the returned cancellation token first, and only
    /// then the result that `done` delivers.
    pub(super) fn push(
        &self,
        group: GroupId,
        change: Change,
        done: Done,
    ) -> Result<CancellationToken, WriteError> {
        let mut state = self.0.lock();
        if state.writer.is_none() {
            return Err(WriteError::Stopped);
        }
        let batch = state.next.get_or_insert_with(Batch::new);
        let (pending, wake_callers) = (Arc::clone(&batch.pending), batch.wake_callers.clone());
        let done = Box::new(move |result| {
            done(result);
            drop(pending);
        });
        batch.requests.push(Request { group, change, done });
        let needs_task = state.claim();
        drop(state);
        if needs_task {
            leasehold_task::spawn(Task { batcher: self.clone(), finished: false }.run());
        }
        Ok(wake_callers)
    }

    /// Blocks until the accepted changes are written and the writer has stopped.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.submit();
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.finish();
        }
    }
}

impl State {
    /// Counts a task for the next batch, if that needs one and another sync may begin.
    fn claim(&mut self) -> bool {
        let claims = self.next.is_some() && !self.is_claimed && self.tasks < self.overlap.syncs_max();
        self.is_claimed |= claims;
        self.tasks += usize::from(claims);
        claims
    }

    /// Passes the next batch to the writer. Its callers are released when the guard is dropped.
    fn submit(&mut self) -> Option<(oneshot::Receiver<()>, DropGuard)> {
        self.is_claimed = false;
        let Batch { requests, all_done, wake_callers, .. } = self.next.take()?;
        if let Some(writer) = &self.writer {
            writer.send(requests);
        }
        Some((all_done, wake_callers.drop_guard()))
    }
}

impl Batch {
    fn new() -> Self {
        let (pending, all_done) = oneshot::channel();
        Self {
            requests: Vec::new(),
            pending: Arc::new(pending),
            all_done,
            wake_callers: CancellationToken::new(),
        }
    }
}

impl Task {
    async fn run(mut self) {
        while !self.finished {
            // Yield, so that groups that are about to append join this batch.
            let yielded_at = clock::now();
            tokio::task::yield_now().await;
            let submitted = {
                let mut state = self.batcher.0.lock();
                state.overlap.note_scheduling_delay(clock::now().since(yielded_at));
                state.submit()
            };
            if let Some((all_done, _wake_on_drop)) = submitted {
                let _ = all_done.await;
            }
            let mut state = self.batcher.0.lock();
            state.tasks -= 1;
            self.finished = !state.claim();
        }
    }
}

/// The log may outlive the runtime of its task.
impl Drop for Task {
    fn drop(&mut self) {
        if !self.finished {
            let mut state = self.batcher.0.lock();
            state.submit();
            state.tasks -= 1;
        }
    }
}
