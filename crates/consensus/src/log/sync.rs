//! One sync of the log. It runs apart from the engine, so that the next write can begin meanwhile.
//!
//! Invariant: a segment has one sync at a time, and none succeeds after one has failed. Linux reports a lost write to only
//! one caller.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use leasehold_model::Nanos;
use parking_lot::Mutex;

use super::is_full;
use super::journal::{JOURNALS, Journal};
use crate::disk::DiskFile;

/// CPU is scarce while ready tasks wait longer than this on average. Overlapping syncs would make that worse, because each
/// smaller batch costs its own wake-ups and messages.
const SCHEDULING_DELAY_MAX: Nanos = Nanos(400_000);
/// The average covers about this many batches.
const DELAY_SAMPLES: u64 = 32;
/// A longer delay counts as this, so that one stall does not look like scarce CPU.
const DELAY_SAMPLE_MAX: Nanos = Nanos::from_millis(2);

/// How many syncs may run at once. The engine, its writer and the batcher share it.
#[derive(Debug, Default)]
pub(super) struct Overlap {
    pub(super) is_enabled: AtomicBool,
    /// On a fast disk, a write loses little by waiting, and shares its sync with more others.
    pub(super) is_disk_slow: AtomicBool,
    /// A moving average, in nanoseconds.
    scheduling_delay: AtomicU64,
}

impl Overlap {
    /// The segment's sync, and one for each journal.
    pub(super) const SYNCS_MAX: usize = 1 + JOURNALS;

    pub(super) fn syncs_max(&self) -> usize {
        let overlaps =
            self.is_enabled.load(Relaxed) && self.is_disk_slow.load(Relaxed) && !self.is_cpu_scarce();
        if overlaps { Self::SYNCS_MAX } else { 1 }
    }

    pub(super) fn is_cpu_scarce(&self) -> bool {
        self.scheduling_delay.load(Relaxed) > SCHEDULING_DELAY_MAX.0
    }

    /// Notes how long a task that yielded has waited for its next turn.
    pub(super) fn note_scheduling_delay(&self, delay: Nanos) {
        let earlier = self.scheduling_delay.load(Relaxed) * (DELAY_SAMPLES - 1);
        self.scheduling_delay.store((earlier + delay.min(DELAY_SAMPLE_MAX).0) / DELAY_SAMPLES, Relaxed);
    }
}

/// Syncs one segment. Clones share state.
#[derive(Clone, Debug)]
pub(super) struct SegmentSyncer(Arc<Mutex<Option<Arc<dyn DiskFile>>>>);

impl SegmentSyncer {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Self {
        Self(Arc::new(Mutex::new(Some(file))))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let mut healthy = self.0.lock();
        let file = healthy.take().ok_or_else(|| io::Error::other("a sync of the log has failed"))?;
        file.sync_data()?;
        *healthy = Some(file);
        Ok(())
    }
}

/// The sync that makes a write durable.
#[derive(Debug)]
#[must_use = "the write is acknowledged only by `Engine::finish`"]
pub struct PendingSync {
    /// The segment's sequence, and the offset at which the write ends.
    pub(super) position: (u64, u64),
    /// `None` if a planted bug skips the sync.
    pub(super) segment: Option<SegmentSyncer>,
    /// A journal and the write's bytes, if the segment is busy.
    pub(super) copy: Option<(Journal, Vec<u8>)>,
}

/// The result of a [`PendingSync`].
#[derive(Debug)]
#[must_use = "the write is acknowledged only by `Engine::finish`"]
pub struct FinishedSync {
    pub(super) position: (u64, u64),
    pub(super) journal: Option<Journal>,
    pub(super) result: io::Result<SyncedIn>,
}

/// Where a write has become durable.
#[derive(Clone, Copy, Debug)]
pub(super) enum SyncedIn {
    /// With all earlier writes.
    Segment,
    Journal,
}

impl PendingSync {
    /// Blocks on the disk.
    pub fn run(self) -> FinishedSync {
        let Self { position, segment, mut copy } = self;
        let stored =
            copy.as_mut().map(|(journal, bytes)| journal.store(bytes, position.1 - bytes.len() as u64));
        // The segment's space is reserved, so it still syncs if the disk has no room for a journal.
        let result = match stored.filter(|stored| !stored.as_ref().is_err_and(is_full)) {
            Some(stored) => stored.map(|()| SyncedIn::Journal),
            None => segment.as_ref().map_or(Ok(()), SegmentSyncer::sync).map(|()| SyncedIn::Segment),
        };
        FinishedSync { position, journal: copy.map(|(journal, _)| journal), result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_stop_overlapping_while_tasks_keep_waiting_for_the_cpu() {
        let overlap = Overlap { is_enabled: true.into(), is_disk_slow: true.into(), ..Overlap::default() };
        let syncs_after = |batches, delay| {
            (0..batches).for_each(|_| overlap.note_scheduling_delay(delay));
            overlap.syncs_max()
        };
        assert_eq!(syncs_after(1, Nanos::from_secs(1)), Overlap::SYNCS_MAX);
        assert_eq!(syncs_after(20, Nanos::from_millis(1)), 1);
        assert_eq!(syncs_after(20, Nanos(100_000)), Overlap::SYNCS_MAX);
    }
}
