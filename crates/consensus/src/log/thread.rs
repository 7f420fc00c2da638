//! Runs the log writer on dedicated threads, one for each sync that may be in progress.
//!
//! Invariant: batches begin in the order in which they were sent, because only the thread that holds the receiver begins
//! any. It keeps the receiver while syncs may not overlap, so the other threads sleep. They exit when the channel closes.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use super::OnFatal;
use super::engine::{Engine, Request};
use super::sync::{Overlap, PendingSync};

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
            if let Some(engine) = Arc::into_inner(writer).and_then(|last| last.engine.into_inner().ok()) {
                engine.close();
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
    /// `None`: another thread has panicked, and may have left the engine half changed.
    fn run(&self) -> Option<()> {
        let (engine, mut held) = (|| self.engine.lock().ok(), None);
        loop {
            let requests = held.take().or_else(|| self.requests.lock().ok())?;
            let poll_interval = engine()?.free_space_poll_interval();
            let sync = match next(&requests, poll_interval) {
                Ok(batch) => engine()?.begin(batch),
                Err(RecvTimeoutError::Timeout) => {
                    engine()?.probe();
                    None
                }
                Err(RecvTimeoutError::Disconnected) => return Some(()),
            };
            held = Some(requests).filter(|_| sync.is_none() || self.overlap.syncs_max() == 1);
            if let Some(finished) = sync.map(PendingSync::run) {
                engine()?.finish(finished);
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
