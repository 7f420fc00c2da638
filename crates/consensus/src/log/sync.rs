//! One sync of the log. It runs apart from the engine, so that the next write can begin meanwhile.
//!
//! Invariant: a segment has one sync at a time, and none succeeds after one has failed. Linux reports a lost write to only
//! one caller.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use super::is_full;
use super::journal::{JOURNALS, Journal};
use crate::disk::DiskFile;

/// How many syncs may run at once. The engine, its writer and the batcher share it.
#[derive(Debug, Default)]
pub(super) struct Overlap {
    pub(super) is_enabled: AtomicBool,
    /// On a fast disk, a write loses little by waiting, and shares its sync with more others.
    pub(super) is_disk_slow: AtomicBool,
}

impl Overlap {
    /// The segment's sync, and one for each journal.
    pub(super) const SYNCS_MAX: usize = 1 + JOURNALS;

    pub(super) fn syncs_max(&self) -> usize {
        if self.is_enabled.load(Relaxed) && self.is_disk_slow.load(Relaxed) { Self::SYNCS_MAX } else { 1 }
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
