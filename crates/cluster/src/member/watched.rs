//! Looks at what becomes a trouble slowly: the room on the disk, and how far nodes' clocks are apart.
//!
//! Invariant: it is a look from outside; nothing waits for it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_model::WallTime;
use leasehold_task::spawn_blocking;
use leasehold_wire::peer::ClockReply;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{Cluster, Inner};
use crate::peers::calls::CLOCK;
use crate::peers::survey::{Heard, Survey, others};
use crate::router::READING_MAX;
use crate::warnings::{ClockOffset, Clocks, Disk};

/// Time between two looks at the disk.
const DISK_EVERY: Duration = Duration::from_secs(10);
/// Time between two looks at clocks: operators see the last one, of a node that has just come too. It is a short message to
/// each node.
const CLOCKS_EVERY: Duration = Duration::from_secs(2);

/// Looks at the disk until the node stops.
pub(super) async fn disk(inner: Arc<Inner>) {
    let mut tick = interval(DISK_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let path = inner.config.data.clone();
        match spawn_blocking(move || room(&path)).await {
            Ok(Ok(disk)) => inner.warnings.saw_disk(disk, inner.config.disk_free_min_bytes),
            Ok(Err(error)) => tracing::debug!(%error, "the disk can't be looked at"),
            Err(_) => return,
        }
    }
}

fn room(path: &Path) -> io::Result<Disk> {
    let told = rustix::fs::statvfs(path)?;
    Ok(Disk {
        free_bytes: told.f_bavail.saturating_mul(told.f_frsize),
        size_bytes: told.f_blocks.saturating_mul(told.f_frsize),
    })
}

/// Reads the other nodes' clocks until the node stops.
pub(super) async fn clocks(inner: Arc<Inner>) {
    let mut tick = interval(CLOCKS_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let clocks = look(&inner).await;
        inner.warnings.saw_clocks(clocks, inner.config.clock_offset_max);
    }
}

/// What time it is at the others, beside this node's clock.
async fn look(inner: &Inner) -> Clocks {
    let names = others(&inner.control.borrow(), inner.data.node());
    let (wall, began) = (inner.clock.wall(), Instant::now());
    let survey = Survey { kind: CLOCK, payload: Bytes::new(), within: READING_MAX };
    let heard = survey.ask(&inner.transport, names.keys().copied()).await;
    let majority = inner.part.get().map(|part| &part.router.catch_up().clock);
    // After a restart the members are unknown until the control group has been replayed.
    if let Some(majority) = majority.filter(|_| !names.is_empty()) {
        majority.retain(|node| names.contains_key(node));
    }
    let offset = |Heard { node, answer, asked_at, took }| {
        let theirs = ClockReply::decode(answer?).ok()?.wall;
        if let Some(majority) = majority {
            let since_reply = u64::try_from(asked_at.elapsed().saturating_sub(took).as_nanos()).ok()?;
            majority.note(node, WallTime(theirs.0.saturating_add(since_reply)));
        }
        let since = u64::try_from(asked_at.saturating_duration_since(began).as_nanos()).ok()?;
        let asked = WallTime(wall.0.saturating_add(since));
        Some((node, (Arc::clone(names.get(&node)?), ClockOffset::between(asked, took, theirs))))
    };
    heard.into_iter().filter_map(offset).collect()
}

impl Cluster {
    /// The disk that this node's data is on, as it was last looked at.
    #[must_use]
    pub fn disk(&self) -> Option<Disk> {
        self.0.warnings.disk()
    }

    /// How far the other nodes' clocks are from this one's, as far as they answered when they were last asked.
    #[must_use]
    pub fn clocks(&self) -> Clocks {
        self.0.warnings.clocks()
    }
}
