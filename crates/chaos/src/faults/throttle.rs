//! Nodes that are stopped for part of every 100 ms, as under a CPU quota.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::{ReportNote, node_indexes};
use crate::net::Host;
use crate::testbed::Testbed;

/// The default period of a cgroup's CPU quota.
const PERIOD: Duration = Duration::from_millis(100);

/// Throttled processes. Dropping this resumes them.
struct Throttled(Vec<Pid>);

/// Throttles the nodes until the task is aborted. A node that is restarted meanwhile runs freely.
pub(super) fn begin(testbed: &Testbed, targets: &[Host], stopped: Duration) -> (ReportNote, AbortHandle) {
    let pid = |node| Pid::from_raw(testbed.cluster.process_id(node)?.try_into().ok()?);
    let mut throttled = Throttled(node_indexes(targets).filter_map(pid).collect());
    let task = tokio::spawn(async move {
        while !throttled.0.is_empty() {
            throttled.signal(Signal::STOP);
            sleep(stopped).await;
            throttled.signal(Signal::CONT);
            sleep(PERIOD.saturating_sub(stopped)).await;
        }
    });
    (format!("stopped for {stopped:?} of every {PERIOD:?}"), task.abort_handle())
}

impl Throttled {
    /// Forgets processes that have exited, because their ids may be reused.
    fn signal(&mut self, signal: Signal) {
        self.0.retain(|pid| kill_process(*pid, signal).is_ok());
    }
}

impl Drop for Throttled {
    fn drop(&mut self) {
        self.signal(Signal::CONT);
    }
}
