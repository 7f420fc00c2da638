//! Runs the log writer on a dedicated thread.
//!
//! Invariant: a batch is written with one sync. The thread exits when its channel closes.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};

use super::OnFatal;
use super::engine::{Engine, Request};

#[derive(Debug)]
pub(super) struct WriterHandle {
    requests: Sender<Vec<Request>>,
    thread: JoinHandle<()>,
}

pub(super) fn start(engine: Engine, on_fatal: OnFatal) -> io::Result<WriterHandle> {
    let (requests, receiver) = channel();
    let thread = Builder::new().name("raft-log".to_owned()).spawn(move || {
        let _guard = FatalOnPanic(on_fatal);
        run(engine, &receiver);
    })?;
    Ok(WriterHandle { requests, thread })
}

impl WriterHandle {
    pub(super) fn send(&self, batch: Vec<Request>) {
        // If the thread has ended, dropping the requests tells their callers.
        let _ = self.requests.send(batch);
    }

    /// Blocks until the accepted changes are written.
    pub(super) fn finish(self) {
        drop(self.requests);
        // `FatalOnPanic` has already reported any panic.
        let _ = self.thread.join();
    }
}

fn run(mut engine: Engine, requests: &Receiver<Vec<Request>>) {
    loop {
        match next(&engine, requests) {
            Ok(batch) => engine.process(batch),
            // The disk was full: check for free space.
            Err(RecvTimeoutError::Timeout) => engine.probe(),
            Err(RecvTimeoutError::Disconnected) => return engine.close(),
        }
    }
}

fn next(engine: &Engine, requests: &Receiver<Vec<Request>>) -> Result<Vec<Request>, RecvTimeoutError> {
    match engine.free_space_poll_interval() {
        Some(interval) => requests.recv_timeout(interval),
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
