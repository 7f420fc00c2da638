//! Monitors free disk space and the clock offsets between nodes.
//!
//! Invariant: no check waits for these measurements.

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
use crate::peers::fan_out::{FanOut, PeerReply, other_member_names};
use crate::router::CLOCK_READ_TIMEOUT;
use crate::warnings::{ClockOffset, Clocks, Disk};

const DISK_EVERY: Duration = Duration::from_secs(10);
/// Short, so that operators soon see the offset of a new node. Each round costs one small message per node.
const CLOCKS_EVERY: Duration = Duration::from_secs(2);

/// Samples free disk space until the node stops.
pub(super) async fn disk(inner: Arc<Inner>) {
    let mut tick = interval(DISK_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let path = inner.config.data.clone();
        match spawn_blocking(move || disk_space(&path)).await {
            Ok(Ok(disk)) => inner.warnings.record_disk(disk, inner.config.disk_free_min_bytes),
            Ok(Err(error)) => tracing::debug!(%error, "could not read free disk space"),
            Err(_) => return,
        }
    }
}

fn disk_space(path: &Path) -> io::Result<Disk> {
    let stats = rustix::fs::statvfs(path)?;
    Ok(Disk {
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        size_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
    })
}

/// Reads the other nodes' clocks until the node stops.
pub(super) async fn clock_offsets(inner: Arc<Inner>) {
    let mut tick = interval(CLOCKS_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let clocks = measure_offsets(&inner).await;
        inner.warnings.record_clocks(clocks, inner.config.clock_offset_max);
    }
}

/// Measures each peer's wall clock against this node's.
async fn measure_offsets(inner: &Inner) -> Clocks {
    let names = other_member_names(&inner.control.borrow(), inner.data.node());
    let (wall, began) = (inner.clock.wall(), Instant::now());
    let fan_out = FanOut { kind: CLOCK, payload: Bytes::new(), within: CLOCK_READ_TIMEOUT };
    let replies = fan_out.call(&inner.transport, names.keys().copied()).await;
    // The clock that tracks the wall time which a majority of nodes have reached.
    let majority = inner.services.get().map(|services| &services.router.clock_catch_up().clock);
    // After a restart the members are unknown until the control group has been replayed.
    if let Some(majority) = majority.filter(|_| !names.is_empty()) {
        majority.retain(|node| names.contains_key(node));
    }
    let offset = |PeerReply { node, answer, asked_at, took }| {
        let theirs = ClockReply::decode(answer?).ok()?.wall;
        if let Some(majority) = majority {
            let since_reply = u64::try_from(asked_at.elapsed().saturating_sub(took).as_nanos()).ok()?;
            majority.record_peer_time(node, WallTime(theirs.0.saturating_add(since_reply)));
        }
        let since = u64::try_from(asked_at.saturating_duration_since(began).as_nanos()).ok()?;
        let asked = WallTime(wall.0.saturating_add(since));
        Some((node, (Arc::clone(names.get(&node)?), ClockOffset::between(asked, took, theirs))))
    };
    replies.into_iter().filter_map(offset).collect()
}

impl Cluster {
    /// The latest measurement of the data directory's disk.
    #[must_use]
    pub fn disk(&self) -> Option<Disk> {
        self.0.warnings.disk()
    }

    /// The clock offsets of the peers that replied in the latest round.
    #[must_use]
    pub fn clocks(&self) -> Clocks {
        self.0.warnings.clocks()
    }
}
