//! The log's synchronous write path: validates changes, appends them to segment files, syncs and compacts. Threads
//! or tasks drive it.
//!
//! Invariant: a change is checked before a byte of it is written, written and synced before it is seen by readers, and
//! seen by readers before it is acknowledged. After a failed write or sync nothing is acknowledged any more.
//!
//! Changes are *staged* in memory until the next write. A `Run` is consecutive entries in one record. Each write starts
//! with a sync *marker*, which says how far the segment was synced. A group's *tail* is its cached newest entries.

mod compaction;
mod flush;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use self::flush::Written;
use super::index::{Effect, Index, Run, SegmentFile};
use super::journal::{JOURNALS, Journal};
use super::read::Reader;
use super::record::{self, Kind, Location, MARKER_BYTES, RecordBatch};
use super::recover;
use super::rollback::LostWrites;
use super::segment::{self, Segment};
use super::sync::{FinishedSync, Overlap, PendingSync};
use super::{Change, Entry, EntryId, GroupId, LogConfig, OnFatal, OpenError, RECORD_BYTES_MAX, WriteError};
use crate::disk::Disk;

/// A batch is flushed at this size even if more changes are queued, which bounds memory and latency.
const FLUSH_BYTES: u64 = 4 << 20;
/// How often to check a full disk for free space.
const PROBE_EVERY: Duration = Duration::from_millis(250);
/// An upper bound on the size of any record without entries.
const SMALL_BYTES: u64 = 96;

/// Called when a change is durable or has failed. It runs on a writer thread, so it must be quick.
pub type Done = Box<dyn FnOnce(Result<(), WriteError>) + Send>;

/// A change and its completion callback.
pub struct Request {
    /// The group.
    pub group: GroupId,
    /// What to change.
    pub change: Change,
    /// Receives the result.
    pub done: Done,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("group", &self.group).field("change", &self.change).finish()
    }
}

/// The synchronous log writer.
pub struct Engine {
    disk: Arc<dyn Disk>,
    config: LogConfig,
    on_fatal: OnFatal,
    index: Arc<Mutex<Index>>,
    /// None when a segment is needed and the disk is full.
    active: Option<Segment>,
    last_sequence: u64,
    last_end: u64,
    staged: Option<Staged>,
    /// Oldest first.
    written: VecDeque<Written>,
    /// The syncs of segments that have begun and are not finished.
    segment_syncs: usize,
    idle_journals: Vec<Journal>,
    /// How many of the last writes in a row were slow.
    slow_writes: u32,
    overlap: Arc<Overlap>,
    buffer: Vec<u8>,
    /// The segment that is being emptied, and the group and index before which it has no live entries.
    moved_until: Option<(u64, (GroupId, u64))>,
    full: bool,
    /// Publishes `full` after each batch or probe.
    full_sender: watch::Sender<bool>,
    stopped: bool,
    /// Stores the last synced position, so that the next start notices if the disk has lost synced writes.
    lost_writes: Option<Arc<LostWrites>>,
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("active", &self.active).field("full", &self.full).finish()
    }
}

/// The next write.
struct Staged {
    batch: RecordBatch,
    changes: Changes,
}

/// The changes of one write.
#[derive(Default)]
struct Changes {
    /// The changes to make to the index once the write is durable.
    effects: Vec<(GroupId, Effect)>,
    callbacks: Vec<Done>,
    /// The last entry of each affected group after the write.
    last_entries: BTreeMap<GroupId, Option<EntryId>>,
}

impl Engine {
    /// Opens and replays the log, discarding a torn write at its end. On a full disk the log is still readable, and
    /// changes fail with [`WriteError::Full`].
    ///
    /// # Errors
    /// When an acknowledged record can't be read back, or the disk fails.
    pub fn open(disk: Arc<dyn Disk>, config: LogConfig, on_fatal: OnFatal) -> Result<Self, OpenError> {
        Self::open_checked(disk, config, on_fatal, None)
    }

    /// As [`Self::open`], and records each synced position in `lost_writes`.
    pub(super) fn open_checked(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        on_fatal: OnFatal,
        lost_writes: Option<Arc<LostWrites>>,
    ) -> Result<Self, OpenError> {
        let recovered = recover::recover(disk.as_ref())?;
        if let Some(lost_writes) = &lost_writes {
            lost_writes.check((recovered.last_sequence, recovered.last_end))?;
        }
        let mut index = recovered.index;
        index.cache_bytes_max = config.tail_bytes_max;
        let mut engine = Self {
            idle_journals: Journal::all(&disk),
            disk,
            config,
            on_fatal,
            index: Arc::new(Mutex::new(index)),
            active: None,
            last_sequence: recovered.last_sequence,
            last_end: recovered.last_end,
            staged: None,
            written: VecDeque::new(),
            segment_syncs: 0,
            slow_writes: 0,
            overlap: Arc::default(),
            buffer: Vec::new(),
            moved_until: None,
            full: false,
            full_sender: watch::Sender::new(false),
            stopped: false,
            lost_writes,
        };
        // Always start a new segment, so that the remains of a torn write never follow a valid record.
        match engine.start_segment(0) {
            Err(error) if is_full(&error) => engine.full = true,
            other => other?,
        }
        engine.prune()?;
        engine.publish_full();
        Ok(engine)
    }

    /// A reader that can run concurrently with the writer.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.index))
    }

    /// Whether the log has run out of disk space.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.full
    }

    /// Subscribes to [`Self::is_full`].
    pub(super) fn full(&self) -> watch::Receiver<bool> {
        self.full_sender.subscribe()
    }

    pub(super) fn overlap(&self) -> Arc<Overlap> {
        Arc::clone(&self.overlap)
    }

    #[cfg(feature = "simulated")]
    pub(super) fn sync_delay(&self) -> Duration {
        self.disk.sync_delay()
    }

    /// How long to wait for changes before calling [`Self::probe`]; `None` means indefinitely.
    pub(super) const fn free_space_poll_interval(&self) -> Option<Duration> {
        // A sync in progress may find the disk full.
        let is_syncing = self.segment_syncs > 0 || self.idle_journals.len() < JOURNALS;
        if self.full || is_syncing { Some(PROBE_EVERY) } else { None }
    }

    /// Whether a write or a sync failed.
    #[must_use]
    pub const fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Sequence of the newest segment and where its records end.
    #[must_use]
    pub const fn position(&self) -> (u64, u64) {
        (self.last_sequence, self.last_end)
    }

    /// Writes these changes in order, with as few syncs as possible. Every callback has run when it returns.
    pub fn process(&mut self, requests: impl IntoIterator<Item = Request>) {
        if let Some(sync) = self.begin(requests) {
            self.finish(sync.run());
        }
    }

    /// Writes these changes in order, and returns the sync that they still need. Run it, and pass its result to [`Self::finish`].
    ///
    /// Further changes may begin meanwhile. Releases without feature level 10 cannot open the log after that.
    pub fn begin(&mut self, requests: impl IntoIterator<Item = Request>) -> Option<PendingSync> {
        for request in requests {
            let Request { group, change, done } = request;
            match self.stage(group, change) {
                Ok(()) => match self.staged.as_mut() {
                    Some(staged) => staged.changes.callbacks.push(done),
                    None => done(Ok(())),
                },
                Err(error) => done(Err(error)),
            }
            if self.staged.as_ref().is_some_and(|staged| staged.batch.len() >= FLUSH_BYTES) {
                self.flush();
            }
        }
        if let Err(error) = self.stage_move() {
            self.fail(&error);
        }
        let sync = self.begin_sync();
        if sync.is_none() {
            self.prune_or_fail();
        }
        self.publish_full();
        sync
    }

    /// Acknowledges the writes that have become durable.
    pub fn finish(&mut self, sync: FinishedSync) {
        self.end_sync(sync);
        self.prune_or_fail();
        self.publish_full();
    }

    /// Retries creating a segment if the disk was full.
    pub fn probe(&mut self) {
        if self.full {
            self.flush();
        }
        if self.full && !self.stopped {
            match self.start_segment(0) {
                Err(error) if is_full(&error) => {}
                Err(error) => self.fail(&error),
                Ok(()) => self.prune_or_fail(),
            }
            self.publish_full();
        }
    }

    fn publish_full(&self) {
        self.full_sender.send_if_modified(|published| std::mem::replace(published, self.full) != self.full);
    }

    /// Writes a final sync marker, so that recovery does not mistake corruption of the last write for a torn write.
    pub fn close(mut self) {
        self.flush();
        if let Some(active) = self.active.as_ref().filter(|_| !self.stopped) {
            let mut batch = RecordBatch::new(active.sequence, active.end);
            batch.marker(active.synced);
            if active.end + batch.len() <= active.len {
                let written = active.file.write_at(batch.bytes(), active.end);
                // Everything acknowledged is already synced, so a failure loses nothing.
                let _ = written.and_then(|()| active.syncer.sync());
            }
        }
    }

    /// Validates a change, reserves space and adds its records to the pending write.
    fn stage(&mut self, group: GroupId, change: Change) -> Result<(), WriteError> {
        // A change is checked against the index and the staged changes only.
        if self.written.iter().any(|write| write.changes.last_entries.contains_key(&group)) {
            self.flush();
        }
        if self.stopped {
            return Err(WriteError::Stopped);
        }
        match change {
            Change::Append(entries) => self.stage_append(group, entries),
            Change::Vote(vote) => self.stage_small(group, Effect::Vote(vote)),
            Change::Truncate(from) => {
                self.flush_before_removal(group);
                let last = self.index.lock().groups.get(&group).and_then(|log| log.last_below(from));
                self.stage_removal(group, Effect::Truncate { from, last }, last)
            }
            Change::Purge(upto) => {
                self.flush_before_removal(group);
                let last = self.index.lock().groups.get(&group).and_then(|log| log.last());
                let last = last.filter(|last| last.index > upto.index).unwrap_or(upto);
                self.stage_removal(group, Effect::Purge(upto), Some(last))
            }
            Change::Clear => {
                self.flush_before_removal(group);
                self.stage_removal(group, Effect::Clear, None)
            }
        }
    }

    /// The result of a truncation, purge or clear is computed from the index, so the group's staged changes must be
    /// flushed first.
    fn flush_before_removal(&mut self, group: GroupId) {
        if self.staged.as_ref().is_some_and(|staged| staged.changes.last_entries.contains_key(&group)) {
            self.flush();
        }
    }

    fn stage_append(&mut self, group: GroupId, entries: Vec<Entry>) -> Result<(), WriteError> {
        let bytes = record::entries_bytes(&entries);
        if bytes > RECORD_BYTES_MAX {
            return Err(WriteError::TooLarge { bytes });
        }
        let Some(last) = entries.last().map(|entry| entry.id) else { return Ok(()) };
        self.ensure_space(bytes, true)?;
        // Checked after `ensure_space`, whose flush can fail earlier entries of the same group.
        self.check_contiguous(group, &entries)?;
        let staged = self.staged()?;
        for run in entries.chunk_by(|a, b| (a.id.term, a.id.node) == (b.id.term, b.id.node)) {
            let location = staged.batch.entries(group, Kind::Entries, run);
            let effect = Effect::Append { run: run_at(run, location), entries: run.to_vec() };
            staged.changes.effects.push((group, effect));
        }
        staged.changes.last_entries.insert(group, Some(last));
        Ok(())
    }

    fn stage_small(&mut self, group: GroupId, effect: Effect) -> Result<(), WriteError> {
        self.ensure_space(SMALL_BYTES, false)?;
        let staged = self.staged()?;
        match &effect {
            Effect::Vote(vote) => staged.batch.vote(group, *vote),
            Effect::Truncate { from, last } => staged.batch.truncate(group, *from, *last),
            Effect::Purge(upto) => staged.batch.purge(group, *upto),
            Effect::Clear => staged.batch.clear(group),
            Effect::Append { .. } | Effect::Moved(_) => unreachable!("entries are staged with their bytes"),
        }
        staged.changes.effects.push((group, effect));
        Ok(())
    }

    /// `last` is the group's last entry afterwards.
    fn stage_removal(
        &mut self,
        group: GroupId,
        effect: Effect,
        last: Option<EntryId>,
    ) -> Result<(), WriteError> {
        self.stage_small(group, effect)?;
        self.staged()?.changes.last_entries.insert(group, last);
        Ok(())
    }

    fn check_contiguous(&self, group: GroupId, entries: &[Entry]) -> Result<(), WriteError> {
        let staged = self.staged.as_ref().and_then(|staged| staged.changes.last_entries.get(&group));
        let last = match staged {
            Some(last) => *last,
            None => self.index.lock().groups.get(&group).and_then(|log| log.last()),
        };
        let mut next = last.map_or(0, |last| last.index.saturating_add(1));
        for entry in entries {
            if entry.id.index != next {
                return Err(WriteError::Gap { group, index: entry.id.index, last });
            }
            next = next.saturating_add(1);
        }
        Ok(())
    }

    /// Starts a new segment if the active one lacks space. If the disk is full, records other than entries may use the
    /// last `reserve_bytes` of the segment, which are kept free for them.
    fn ensure_space(&mut self, bytes: u64, entries: bool) -> Result<(), WriteError> {
        if self.fits(bytes, self.config.reserve_bytes) {
            return Ok(());
        }
        self.flush();
        if self.stopped {
            return Err(WriteError::Stopped);
        }
        match self.start_segment(bytes) {
            Ok(()) => Ok(()),
            Err(error) if is_full(&error) => {
                self.full = true;
                if !entries && self.fits(bytes, 0) { Ok(()) } else { Err(WriteError::Full) }
            }
            Err(error) => {
                self.fail(&error);
                Err(WriteError::Stopped)
            }
        }
    }

    fn fits(&self, bytes: u64, reserve: u64) -> bool {
        let staged = self.staged.as_ref().map_or(MARKER_BYTES as u64, |staged| staged.batch.len());
        let Some(active) = &self.active else { return false };
        active.end.saturating_add(staged).saturating_add(bytes).saturating_add(reserve) <= active.len
    }

    fn staged(&mut self) -> Result<&mut Staged, WriteError> {
        let active = self.active.as_ref().ok_or(WriteError::Full)?;
        Ok(self.staged.get_or_insert_with(|| {
            let mut batch =
                RecordBatch::in_buffer(std::mem::take(&mut self.buffer), active.sequence, active.end);
            batch.marker(active.synced);
            Staged { batch, changes: Changes::default() }
        }))
    }

    /// Starts the next segment. Flush first.
    fn start_segment(&mut self, bytes: u64) -> io::Result<()> {
        let free_bytes = bytes + self.config.reserve_bytes + MARKER_BYTES as u64;
        let sequence = self.last_sequence + 1;
        let head = segment::head(sequence, self.last_end, &self.index.lock().groups);
        let created = segment::create(self.disk.as_ref(), &head, self.config.segment_bytes, free_bytes);
        let created = match created {
            Ok(created) => created,
            Err(error) => {
                if is_full(&error) {
                    segment::remove_unfinished(self.disk.as_ref())?;
                }
                return Err(error);
            }
        };
        let mut index = self.index.lock();
        index.files.insert(sequence, SegmentFile { file: Arc::clone(&created.file), len: created.len });
        drop(index);
        (self.last_sequence, self.last_end) = (sequence, created.end);
        self.active = Some(created);
        self.full = false;
        Ok(())
    }

    fn fail(&mut self, error: &io::Error) {
        // Stop writing, so that no later record overwrites the failed one.
        self.active = None;
        if !self.stopped {
            self.stopped = true;
            (self.on_fatal)(error);
        }
        let written = self.written.drain(..).map(|write| write.changes);
        for changes in written.chain(self.staged.take().map(|staged| staged.changes)) {
            complete(changes.callbacks, &Err(WriteError::Stopped));
        }
    }
}

fn run_at(entries: &[Entry], location: Location) -> Run {
    let (first, last) = (entries[0].id, entries[entries.len() - 1].id);
    Run { term: first.term, node: first.node, low: first.index, high: last.index, location: Some(location) }
}

fn complete(callbacks: Vec<Done>, result: &Result<(), WriteError>) {
    for done in callbacks {
        done(result.clone());
    }
}

/// Whether the error means that the disk or quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
