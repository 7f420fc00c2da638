//! Records when the machine kept a run waiting for a CPU or for the disk.
//!
//! Invariant: nothing here depends on what the processes under test answer, so an idle or stuck one never looks starved.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::history::{Busy, Event};
use crate::recorder::HistoryRecorder;

const SAMPLE_EVERY_NS: u64 = 200_000_000;

/// A sample is busy if a thread, a timer or a disk sync waited this long: half of a request's default timeout.
const WAIT_NS_MAX: u64 = 50_000_000;

/// Samples the machine until it is dropped.
pub(crate) struct OverloadMonitor {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl OverloadMonitor {
    /// Watches this process and its descendants, and the disk that holds `folder`.
    pub(crate) fn start(recorder: HistoryRecorder, folder: &Path) -> io::Result<Self> {
        let (file, (stop, stopped)) = (tempfile::tempfile_in(folder)?, mpsc::channel());
        let thread = thread::Builder::new().spawn(move || sample(&recorder, &file, &stopped))?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for OverloadMonitor {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn sample(recorder: &HistoryRecorder, file: &File, stopped: &mpsc::Receiver<()>) {
    let (mut from, mut before) = (recorder.now_ns(), run_queue_waits_ns());
    while stopped.recv_timeout(Duration::from_nanos(SAMPLE_EVERY_NS)) == Err(RecvTimeoutError::Timeout) {
        // Only the time matters. A disk that fails shows in the nodes' logs.
        let _ = file.write_all_at(&[0], 0).and_then(|()| file.sync_data());
        let late_ns = recorder.now_ns().saturating_sub(from + SAMPLE_EVERY_NS);
        let after = run_queue_waits_ns();
        let waits =
            after.iter().map(|(thread, ns)| ns.saturating_sub(before.get(thread).copied().unwrap_or(0)));
        let (waited_ns, to) = (waits.fold(late_ns, u64::max), recorder.now_ns());
        if waited_ns >= WAIT_NS_MAX {
            // The kernel adds a wait when it ends, so it can have begun before this sample.
            recorder.write(&Event::Busy(Busy { from: from.min(to.saturating_sub(waited_ns)), to }));
        }
        (from, before) = (to, after);
    }
}

/// How long each thread has been runnable without a CPU. Empty where the system does not tell.
fn run_queue_waits_ns() -> BTreeMap<PathBuf, u64> {
    let (mut waits, mut processes) = (BTreeMap::new(), vec!["self".to_owned()]);
    while let Some(process) = processes.pop() {
        for thread in fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten() {
            let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            processes.extend(read("children").split_whitespace().map(str::to_owned));
            if let Some(Ok(waited_ns)) = read("schedstat").split(' ').nth(1).map(str::parse) {
                waits.insert(thread.path(), waited_ns);
            }
        }
    }
    waits
}
