//! Triggers a reload of the rule files on file system events, on SIGHUP, and periodically.
//!
//! A trigger is only a hint: [`FileRules::reload`] compares the contents.

use std::sync::Arc;
use std::time::Duration;

use notify::event::{AccessKind, AccessMode, EventKind};
use notify::{RecommendedWatcher, RecursiveMode, Watcher};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::FileRules;
use super::files::Reload;

/// Editors write in several steps, so a reload waits until there has been no event for this long.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// The longest that further events can delay a reload.
const DEBOUNCE_MAX: Duration = Duration::from_secs(1);

/// Network file systems send no events, so the files are also polled.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// Create it before a port opens, because from then on SIGHUP must not end the process.
pub(crate) struct RuleFileWatcher {
    rules: Arc<FileRules>,
    changed: Arc<Notify>,
    sighups: Option<Signal>,
    /// They stop when they are dropped.
    _watchers: Vec<RecommendedWatcher>,
}

impl RuleFileWatcher {
    pub(crate) fn new(rules: Arc<FileRules>) -> Self {
        let changed = Arc::new(Notify::new());
        let watchers = watchers(&rules, &changed);
        Self { rules, changed, sighups: sighups(), _watchers: watchers }
    }

    /// Reloads at each hint until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut poll = interval_at(Instant::now() + POLL_EVERY, POLL_EVERY);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_sighup = tokio::select! {
                () = stop.cancelled() => break,
                () = self.changed.notified() => { debounce(&self.changed).await; false }
                _ = poll.tick() => false,
                () = next_sighup(&mut self.sighups) => true,
            };
            let outcome = reload(&self.rules).await;
            if is_sighup {
                tracing::info!(?outcome, "rules read again on SIGHUP");
            }
        }
    }
}

/// Reads the rules off the async threads.
pub(crate) async fn reload(rules: &Arc<FileRules>) -> Reload {
    let rules = Arc::clone(rules);
    match leasehold_task::spawn_blocking(move || rules.reload()).await {
        Ok(outcome) => outcome,
        // The task fails only if it panicked, which is logged, or the runtime is shutting down.
        Err(_) => Reload::Unchanged,
    }
}

/// Folders are watched, not files: an editor's rename-over and a swapped link change the folder and not the file.
fn watchers(rules: &FileRules, changed: &Arc<Notify>) -> Vec<RecommendedWatcher> {
    let folders = rules.source().folders();
    let watched = folders.iter().map(|folder| {
        let changed = Arc::clone(changed);
        let mut watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
            if event.map_or(true, |event| is_change(&event.kind)) {
                changed.notify_one();
            }
        })?;
        watcher.watch(folder, RecursiveMode::NonRecursive)?;
        Ok::<_, notify::Error>(watcher)
    });
    watched
        .filter_map(|watcher| {
            watcher.inspect_err(|error| tracing::warn!(%error, "rules are polled, not watched")).ok()
        })
        .collect()
}

/// Ignores read events, or each reload would trigger the next.
fn is_change(kind: &EventKind) -> bool {
    match kind {
        EventKind::Access(access) => matches!(access, AccessKind::Close(AccessMode::Write)),
        EventKind::Any
        | EventKind::Create(_)
        | EventKind::Modify(_)
        | EventKind::Remove(_)
        | EventKind::Other => true,
    }
}

async fn debounce(changed: &Notify) {
    let last = Instant::now() + DEBOUNCE_MAX;
    let settled = async { while timeout(DEBOUNCE, changed.notified()).await.is_ok() {} };
    // After the timeout, reload anyway. The next event reloads again.
    drop(timeout_at(last, settled).await);
}

fn sighups() -> Option<Signal> {
    signal(SignalKind::hangup())
        .inspect_err(|error| tracing::warn!(%error, "SIGHUP will not reload the rules"))
        .ok()
}

async fn next_sighup(sighups: &mut Option<Signal>) {
    match sighups {
        Some(sighups) => {
            sighups.recv().await;
        }
        None => std::future::pending().await,
    }
}
