//! The log's writer in a simulation: a task, so that there is one thread and its order is the seed's.
//!
//! Invariant: as the thread's, and a sync takes time: what comes meanwhile is written after it, and a machine that
//! dies in it keeps what its disk kept.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::OnFatal;
use super::engine::{Engine, Request};

/// How long a write and its sync take.
const SYNC: Duration = Duration::from_millis(1);

/// A writer at work.
#[derive(Debug)]
pub(super) struct Running(UnboundedSender<Vec<Request>>);

/// Starts the writer.
#[expect(clippy::unnecessary_wraps, reason = "a thread may not start, and this stands in for one")]
pub(super) fn start(engine: Engine, _on_fatal: OnFatal) -> io::Result<Running> {
    let (requests, receiver) = unbounded_channel();
    leasehold_task::spawn(run(engine, receiver));
    Ok(Running(requests))
}

impl Running {
    pub(super) fn send(&self, batch: Vec<Request>) {
        // If the task has ended, dropping the requests tells their callers.
        let _ = self.0.send(batch);
    }

    /// Nothing is awaited: the task ends after what was accepted.
    pub(super) fn finish(self) {
        drop(self.0);
    }
}

async fn run(mut engine: Engine, mut requests: UnboundedReceiver<Vec<Request>>) {
    loop {
        let next = match engine.patience() {
            Some(patience) => timeout(patience, requests.recv()).await,
            None => Ok(requests.recv().await),
        };
        match next {
            Ok(Some(batch)) => {
                sleep(SYNC).await;
                engine.process(batch);
            }
            Ok(None) => return engine.close(),
            Err(_) => engine.probe(),
        }
    }
}
