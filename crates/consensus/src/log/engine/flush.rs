//! Takes staged changes through their write and sync to their acknowledgement.
//!
//! Invariant: writes are acknowledged in order, in whatever order their syncs end. A segment has synced all its writes
//! before the next one is started.

use std::sync::atomic::Ordering::Relaxed;

use leasehold_model::planted::{self, Bug};
use leasehold_model::{Nanos, Stamp};

use super::{Changes, Engine, Staged, complete, is_full};
use crate::clock;
use crate::log::WriteError;
use crate::log::index::Effect;
use crate::log::journal::Journal;
use crate::log::sync::{FinishedSync, PendingSync, SyncedIn};

/// The buffer of a write is used for the next, unless it has grown beyond this. Growing a new one for each write would leave
/// the allocator with megabytes of free blocks of every size.
const BUFFER_BYTES_MAX: usize = 256 << 10;
/// A disk is slow while the last [`SLOW_WRITES_MIN`] writes have taken this long to become durable.
const SLOW_WRITE: Nanos = Nanos::from_millis(2);
const SLOW_WRITES_MIN: u32 = 3;

/// A write that is not acknowledged yet.
pub(super) struct Written {
    pub(super) changes: Changes,
    began: Stamp,
    /// Its end in the active segment.
    end: u64,
    is_in_journal: bool,
}

impl Changes {
    /// Whether a planted bug skips their sync.
    fn skip_sync(&self) -> bool {
        let votes = || self.effects.iter().all(|(_, effect)| matches!(effect, Effect::Vote(_)));
        (planted::is(Bug::VoteNotSynced) && votes()) || (planted::is(Bug::AckBeforeSync) && !votes())
    }
}

impl Engine {
    /// Writes the staged changes, and blocks until the segment has synced everything.
    pub(super) fn flush(&mut self) {
        self.write_staged();
        if let Some(sync) = self.segment_sync() {
            self.acknowledge(sync.run());
        }
    }

    /// Writes the staged changes, and returns their sync.
    pub(super) fn begin_sync(&mut self) -> Option<PendingSync> {
        let len = self.write_staged()?;
        let (mut sync, active) = (self.segment_sync()?, self.active.as_ref()?);
        // A large write has not left its bytes in the buffer.
        if self.segment_syncs > 0 && self.buffer.len() == len && Journal::can_hold(active.synced..active.end)
        {
            sync.copy = self.idle_journals.pop().map(|journal| (journal, self.buffer.clone()));
        }
        self.segment_syncs += usize::from(sync.copy.is_none());
        Some(sync)
    }

    /// Ends a sync from [`Self::begin_sync`].
    pub(super) fn end_sync(&mut self, mut sync: FinishedSync) {
        match sync.journal.take() {
            Some(journal) => self.idle_journals.push(journal),
            None => self.segment_syncs -= 1,
        }
        self.acknowledge(sync);
    }

    /// Returns the length of the write, if there was one.
    fn write_staged(&mut self) -> Option<usize> {
        let Staged { batch, changes } = self.staged.take()?;
        let active = self.active.as_mut().expect("nothing is staged without a segment");
        let (began, len) = (clock::now(), batch.bytes().len());
        if let Err(error) = active.file.write_at(batch.bytes(), active.end) {
            let refusal = if is_full(&error) {
                // The write may have been partial, so nothing may follow it in this segment.
                (active.len, self.full) = (active.end, true);
                WriteError::Full
            } else {
                self.fail(&error);
                WriteError::Stopped
            };
            complete(changes.callbacks, &Err(refusal));
            return None;
        }
        active.end += batch.len();
        self.written.push_back(Written { changes, began, end: active.end, is_in_journal: false });
        self.buffer = Some(batch.into_buffer())
            .filter(|buffer| buffer.capacity() <= BUFFER_BYTES_MAX)
            .unwrap_or_default();
        Some(len)
    }

    /// A sync of the active segment, if it needs one.
    fn segment_sync(&self) -> Option<PendingSync> {
        let active = self.active.as_ref().filter(|active| active.synced < active.end)?;
        let is_skipped = self.written.back().is_some_and(|write| write.changes.skip_sync());
        let segment = (!is_skipped).then(|| active.syncer.clone());
        Some(PendingSync { position: (active.sequence, active.end), segment, copy: None })
    }

    /// Shows the writes that are now durable to readers, then runs their callbacks.
    fn acknowledge(&mut self, FinishedSync { position: (sequence, end), result, .. }: FinishedSync) {
        let synced_in = match result {
            Ok(synced_in) => synced_in,
            Err(error) => return self.fail(&error),
        };
        let Some(active) = self.active.as_mut().filter(|active| active.sequence == sequence) else { return };
        match synced_in {
            SyncedIn::Segment => active.synced = active.synced.max(end),
            SyncedIn::Journal => {
                self.written.iter_mut().for_each(|write| write.is_in_journal |= write.end == end)
            }
        }
        let synced = active.synced;
        while let Some(write) = self.written.pop_front_if(|write| write.is_in_journal || write.end <= synced)
        {
            self.last_end = write.end;
            if let Some(lost_writes) = self.lost_writes.as_ref().filter(|_| !write.changes.skip_sync()) {
                lost_writes.advance(self.position());
            }
            let took = clock::now().since(write.began);
            self.slow_writes = if took >= SLOW_WRITE { self.slow_writes.saturating_add(1) } else { 0 };
            self.overlap.is_disk_slow.store(self.slow_writes >= SLOW_WRITES_MIN, Relaxed);
            let mut index = self.index.lock();
            // The number of syncs, and their total nanoseconds.
            index.syncs = (index.syncs.0 + 1, index.syncs.1.saturating_add(took.0));
            for (group, effect) in write.changes.effects {
                index.apply(group, effect);
            }
            drop(index);
            complete(write.changes.callbacks, &Ok(()));
        }
    }
}
