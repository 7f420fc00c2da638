//! The log's writer as a thread of its own.
//!
//! Invariant: a batch is written with one sync; the writer ends when nobody can ask any more.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};

use super::OnFatal;
use super::engine::{Engine, Request};

/// A writer at work.
#[derive(Debug)]
pub(super) struct Running {
    requests: Sender<Vec<Request>>,
    thread: JoinHandle<()>,
}

/// Starts the writer.
pub(super) fn start(engine: Engine, on_fatal: OnFatal) -> io::Result<Running> {
    let (requests, receiver) = channel();
    let thread = Builder::new().name("raft-log".to_owned()).spawn(move || {
        let _guard = FatalOnPanic(on_fatal);
        run(engine, &receiver);
    })?;
    Ok(Running { requests, thread })
}

impl Running {
    pub(super) fn send(&self, batch: Vec<Request>) {
        // If the thread has ended, dropping the requests tells their callers.
        let _ = self.requests.send(batch);
    }

    /// Waits for what was accepted. Blocks.
    pub(super) fn finish(self) {
        drop(self.requests);
        // A panic there was told by its guard.
        let _ = self.thread.join();
    }
}

fn run(mut engine: Engine, requests: &Receiver<Vec<Request>>) {
    loop {
        match next(&engine, requests) {
            Ok(batch) => engine.process(batch),
            Err(RecvTimeoutError::Timeout) => engine.probe(),
            Err(RecvTimeoutError::Disconnected) => return engine.close(),
        }
    }
}

fn next(engine: &Engine, requests: &Receiver<Vec<Request>>) -> Result<Vec<Request>, RecvTimeoutError> {
    match engine.patience() {
        Some(patience) => requests.recv_timeout(patience),
        None => requests.recv().map_err(|_| RecvTimeoutError::Disconnected),
    }
}

/// A writer that panicked has stopped as one whose disk failed has.
struct FatalOnPanic(OnFatal);

impl Drop for FatalOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.0)(&io::Error::other("the log's writer panicked"));
        }
    }
}
