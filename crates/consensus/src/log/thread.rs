//! Runs the log writer on dedicated threads, one for each sync that may be in progress.
//!
//! Invariant: batches begin in the order in which they were sent, because only the thread that holds the receiver begins
//! any. It keeps the receiver while syncs may not overlap, so the other threads sleep. They exit when the channel closes.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::OnFatal;
use super::engine::{Engine, Request};
use super::sync::Overlap;

#[derive(Debug)]
pub(super) struct WriterHandle {
    requests: Sender<Vec<Request>>,
    threads: Vec<JoinHandle<()>>,
}

struct Writer {
    requests: Mutex<Receiver<Vec<Request>>>,
    overlap: Arc<Overlap>,
    engine: Mutex<Engine>,
}

pub(super) fn start(engine: Engine, on_fatal: OnFatal) -> io::Result<WriterHandle> {
    let (requests, receiver) = channel();
    let writer =
        Writer { requests: Mutex::new(receiver), overlap: engine.overlap(), engine: Mutex::new(engine) };
    let spawn = |(writer, on_fatal): (Arc<Writer>, OnFatal)| {
        Builder::new().name("raft-log".to_owned()).spawn(move || {
            let _guard = FatalOnPanic(on_fatal);
            writer.run();
            if let Some(last) = Arc::into_inner(writer) {
                last.engine.into_inner().close();
            }
        })
    };
    let threads = std::iter::repeat_n((Arc::new(writer), on_fatal), Overlap::SYNCS_MAX).map(spawn);
    Ok(WriterHandle { requests, threads: threads.collect::<io::Result<_>>()? })
}

impl WriterHandle {
    pub(super) fn send(&self, batch: Vec<Request>) {
        // If the threads have ended, dropping the requests tells their callers.
        let _ = self.requests.send(batch);
    }

    /// Blocks until the accepted changes are written.
    pub(super) fn finish(self) {
        drop(self.requests);
        for thread in self.threads {
            // `FatalOnPanic` has already reported any panic.
            let _ = thread.join();
        }
    }
}

impl Writer {
    fn run(&self) {
        let mut held = None;
        loop {
            let requests = held.get_or_insert_with(|| self.requests.lock());
            let poll_interval = self.engine.lock().free_space_poll_interval();
            match next(requests, poll_interval) {
                Ok(batch) => {
                    let Some(sync) = self.engine.lock().begin(batch) else { continue };
                    if self.overlap.syncs_max() > 1 {
                        held = None;
                    }
                    let finished = sync.run();
                    self.engine.lock().finish(finished);
                }
                Err(RecvTimeoutError::Timeout) => self.engine.lock().probe(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }
}

fn next(
    requests: &Receiver<Vec<Request>>,
    timeout: Option<Duration>,
) -> Result<Vec<Request>, RecvTimeoutError> {
    match timeout {
        Some(timeout) => requests.recv_timeout(timeout),
        None => requests.recv().map_err(|_| RecvTimeoutError::Disconnected),
    }
}

/// Reports a panic of the writer like a disk failure.
struct FatalOnPanic(OnFatal);

impl Drop for FatalOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.0)(&io::Error::other("the log's writer panicked"));
        }
    }
}
