//! Metrics of a node's request path.

use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_limit::Operation;
use leasehold_shard::{Batch, Command, Demand};

use crate::is_query;

/// A metric that counts events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// Entries with commands or usage that shards led here have committed.
    Entries,
    /// Commands in those entries.
    Commands,
    /// Commands answered without waiting for an entry.
    Unlogged,
    /// Messages with commands that were forwarded to other nodes.
    Forwards,
    /// Commands in those messages.
    Forwarded,
    /// Messages to leaders of shards in other regions, previews included.
    Far,
    /// Attempts after the first.
    Retries,
    /// Attempts with an unknown outcome, which were retried under the same id or abandoned.
    Unknown,
    /// Requests refused because a queue was full.
    Overloaded,
    /// Requests whose limits lie on several shards.
    Spread,
    /// Rollbacks of one shard's charge, after a multi-shard request was refused or got no reply.
    Returns,
    /// Rollbacks that were abandoned, or whose charge was never determined. Their tokens are
    /// wasted.
    Stranded,
}

impl Count {
    /// The number of variants.
    pub const VARIANT_COUNT: usize = Self::Stranded as usize + 1;
}

/// The total of each [`Count`] since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts([u64; Count::VARIANT_COUNT]);

impl Counts {
    /// The total of one metric.
    #[must_use]
    pub const fn of(&self, count: Count) -> u64 {
        self.0[count as usize]
    }
}

/// What a node has replicated between regions since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicationCounts {
    /// Messages sent.
    pub frames: u64,
    /// Their payload.
    pub bytes: u64,
    /// Units that other regions admitted and that no longer fitted when they arrived at a shard led here.
    pub overshoot: u64,
}

/// The atomic counters behind [`Counts`] and [`ReplicationCounts`].
#[derive(Debug, Default)]
pub struct Meters {
    counts: [AtomicU64; Count::VARIANT_COUNT],
    cross_region_checks: AtomicU64,
    frames: AtomicU64,
    frame_bytes: AtomicU64,
    overshoot: AtomicU64,
}

impl Meters {
    /// Adds one to a metric.
    pub fn count(&self, count: Count) {
        self.count_all(count, 1);
    }

    /// Adds `many` to a metric.
    pub fn count_all(&self, count: Count, many: usize) {
        self.counts[count as usize].fetch_add(u64::try_from(many).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Counts the checks in a batch that another region has answered. Queries, reports, transfers and background leases
    /// are no checks.
    pub fn count_cross_region_checks(&self, batch: &Batch) {
        let is_awaited = |command: &&Command| match command {
            Command::Acquire(acquire) => {
                use Operation::{Check, CheckWithin, Count, Overdraw};
                let is_check = |demand: &Demand| {
                    matches!(demand.operation(&batch.limits), Check | CheckWithin(_) | Overdraw | Count)
                };
                !is_query(command) && acquire.demands.iter().any(is_check)
            }
            // `need` is the tokens that requests are waiting for.
            Command::Lease(lease) => lease.ask.need > 0,
            Command::Refund(_) | Command::Reset(_) => false,
        };
        self.cross_region_checks
            .fetch_add(batch.commands.iter().filter(is_awaited).count() as u64, Ordering::Relaxed);
    }

    /// The total of [`Self::count_cross_region_checks`].
    #[must_use]
    pub fn cross_region_checks(&self) -> u64 {
        self.cross_region_checks.load(Ordering::Relaxed)
    }

    /// Counts a replication frame that was sent.
    pub fn count_frame(&self, bytes: usize) {
        self.frames.fetch_add(1, Ordering::Relaxed);
        self.frame_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_overshoot(&self, units: u64) {
        self.overshoot.fetch_add(units, Ordering::Relaxed);
    }

    /// The totals of replication so far.
    #[must_use]
    pub fn replication(&self) -> ReplicationCounts {
        let [frames, bytes, overshoot] =
            [&self.frames, &self.frame_bytes, &self.overshoot].map(|meter| meter.load(Ordering::Relaxed));
        ReplicationCounts { frames, bytes, overshoot }
    }

    /// The totals so far.
    #[must_use]
    pub fn read(&self) -> Counts {
        Counts(self.counts.each_ref().map(|meter| meter.load(Ordering::Relaxed)))
    }
}
