//! Runs the log writer as a task, which keeps simulations single-threaded and deterministic.
//!
//! Invariant: a batch is written with one sync, which takes simulated time, so that other changes and crashes can
//! overlap it.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::OnFatal;
use super::engine::{Engine, Request};

/// How long a write and its sync take.
const SYNC: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct WriterHandle(UnboundedSender<Vec<Request>>);

#[expect(clippy::unnecessary_wraps, reason = "matches the signature of `thread::start`")]
pub(super) fn start(engine: Engine, _on_fatal: OnFatal) -> io::Result<WriterHandle> {
    let (requests, receiver) = unbounded_channel();
    leasehold_task::spawn(run(engine, receiver));
    Ok(WriterHandle(requests))
}

impl WriterHandle {
    pub(super) fn send(&self, batch: Vec<Request>) {
        // If the task has ended, dropping the requests tells their callers.
        let _ = self.0.send(batch);
    }

    /// Returns immediately. The task exits after writing the accepted changes.
    pub(super) fn finish(self) {
        drop(self.0);
    }
}

async fn run(mut engine: Engine, mut requests: UnboundedReceiver<Vec<Request>>) {
    let (overlap, mut syncs) = (engine.overlap(), JoinSet::new());
    loop {
        let poll_interval = engine.free_space_poll_interval();
        tokio::select! {
            biased;
            Some(Ok(finished)) = syncs.join_next() => engine.finish(finished),
            batch = requests.recv(), if syncs.len() < overlap.syncs_max() => {
                let Some(batch) = batch else { return engine.close() };
                if let Some(sync) = engine.begin(batch) {
                    let duration = SYNC + engine.sync_delay();
                    // A sync at the end of its time would cover the writes that overlap it, which then need no journal.
                    let is_early = syncs.is_empty() && overlap.syncs_max() > 1;
                    syncs.spawn(async move {
                        if is_early {
                            return tokio::join!(async { sync.run() }, sleep(duration)).0;
                        }
                        sleep(duration).await;
                        sync.run()
                    });
                }
            }
            () = sleep(poll_interval.unwrap_or_default()), if poll_interval.is_some() => engine.probe(),
        }
    }
}
